"""A Safe and an EIP-7702 account as owners, and the documented gas, on anvil."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from keeper.common.abi import calldata
from keeper.devnet.contract_harness import ContractHarness
from keeper.guard.orders import calls, reads
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.orders.model import UNLIMITED, SignedProtectOrder
from keeper.guard.orders.typed_data import typed_data
from tests.support.guard.order_chain import CHAIN, KEEPER, OWNER, with_terms
from tests.support.guard.orders import delegate_to_metamask, sign
from tests.support.protocols.lending import ETHER, USD, fetched
from tests.support.protocols.safe import deploy_safe, safe_signature

pytestmark = pytest.mark.anvil
PAGE = Path(__file__).parents[3] / "docs/reference/protection-orders.md"
AMOUNT = 10_000 * USD


@pytest.fixture
async def harness(anvil_binary, deployment):
    async with deployment.saved.loaded(anvil_binary) as anvil:
        await anvil.rpc.call("evm_setNextBlockTimestamp", [deployment.time + 3_600])
        yield ContractHarness(anvil)


async def send(harness, call, sender):
    return await harness.send("0x" + call.to.hex(), "0x" + call.data.hex(), sender)


async def problem(harness, signed):
    read = reads.standing_read(signed)
    request = {"to": "0x" + read.to.hex(), "data": "0x" + read.data.hex()}
    output = await harness.anvil.rpc.call("eth_call", [request, "latest"])
    return reads.standing(signed, bytes.fromhex(output[2:]), 0).problem


def repayment(signed):
    return calls.protect_call(signed, AMOUNT, deadline=UNLIMITED, fee=USD)


async def test_a_safe_signs_or_presigns(harness, deployment):
    with fetched():
        safe = await deploy_safe(harness, [5, 6])
    order = with_terms(deployment.protection(), owner=safe.raw)
    mint = calldata("mint(address,uint256)", safe.raw, 3 * AMOUNT)
    await harness.send("0x" + order.token.hex(), "0x" + mint.hex())
    await send(harness, calls.approval_call(order, 3 * AMOUNT), safe.address)
    for owners, expected in (([5], OrderProblem.BAD_SIGNATURE), ([5, 6], None)):
        signed = SignedProtectOrder(order, safe_signature(safe, owners, typed_data(order)))
        assert await problem(harness, signed) == expected
    await send(harness, repayment(signed), harness.accounts[KEEPER])
    assert await problem(harness, SignedProtectOrder(order)) == OrderProblem.BAD_SIGNATURE
    await send(harness, calls.presign_call(order), safe.address)
    assert await problem(harness, SignedProtectOrder(order)) is None


async def test_an_eip_7702_account_signs_with_its_key(harness, deployment):
    with fetched():
        await delegate_to_metamask(harness, OWNER)
    order = deployment.protection()
    forged = sign(order, deployment.keys[KEEPER])
    assert await problem(harness, forged) == OrderProblem.BAD_SIGNATURE
    await send(harness, repayment(sign(order, deployment.keys[OWNER])), harness.accounts[KEEPER])


async def test_the_documented_gas_is_measured(harness, deployment):
    key, keeper = deployment.keys[OWNER], deployment.accounts[KEEPER]

    def repay(*names):
        return repayment(sign(deployment.protection(*names), key))

    def swap(*names):
        return calls.protect_call(
            sign(deployment.protection(*names), key), AMOUNT, deadline=UNLIMITED, fee=USD,
            max_spend=56 * ETHER // 10, swaps=deployment.uniswap(keeper),
        )  # fmt: skip

    def bridge(*names):
        signed = sign(deployment.bridging(*names), key)
        return calls.bridge_call(
            signed, AMOUNT, count=0, deadline=UNLIMITED, bridge_fee=USD, fee=USD, fill_window_s=600
        )

    order, deploy = deployment.protection(), calls.deploy_call(CHAIN)
    transactions = {
        "Repay at Aave from the wallet": repay("usdc"),
        "Repay at Aave from an aToken": repay("a_usdc"),
        "Repay at Aave from a vault": repay("vault"),
        "Repay at Morpho from the wallet": repay("usdc", "morpho"),
        "Repay at Aave with another token": swap("weth"),
        "Sell collateral at Aave": swap("collateral"),
        "Sell collateral at Morpho": swap("collateral", "morpho"),
        "Bridge over Across from the wallet": bridge("across"),
        "Bridge over Across from a vault": bridge("across", "vault"),
        "`publish`": calls.publish_call(sign(order, key)),
        "`cancel` one order": calls.cancel_call(order),
        "`revoke`": calls.revoke_call(CHAIN),
        "Deploy the contract": replace(deploy, data=b"\x01" * 32 + deploy.data[32:]),
    }
    measured = {}
    for name, call in transactions.items():
        snapshot = await harness.anvil.rpc.call("evm_snapshot")
        # Interest must be due, whatever the real time is.
        await harness.anvil.rpc.call("evm_setNextBlockTimestamp", [deployment.time + 3_600])
        measured[name] = (await send(harness, call, harness.accounts[KEEPER]))["gasUsed"]
        await harness.anvil.rpc.call("evm_revert", [snapshot])
    rows = re.findall(r"^\| (.*) \| ([\d,]+) \|$", PAGE.read_text(), re.MULTILINE)
    documented = {name: int(gas.replace(",", "")) for name, gas in rows}
    table = "\n".join(f"| {name} | {round(gas, -3):,} |" for name, gas in measured.items())
    assert documented == pytest.approx(measured, rel=0.05), table
