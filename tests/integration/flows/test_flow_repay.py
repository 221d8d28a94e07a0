"""Legs of a committed flow repay debt at an unmodified Aave v3, and heal the accounts that owe.

Committee, Snapshots, Escrow and Repay are the committed artefacts; the seal is that of a group of
one test key, and the committee verifies it.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from coincurve import PrivateKey

from keeper.common.abi import word
from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import artifact, leaves
from keeper.contracts.records.escrow import Flow, FlowLeg, FlowTerms
from tests.support.anvil import anvil_binary, chain_of
from tests.support.contracts import EPOCH, NETWORK, make_seal, members
from tests.support.policies.contracts import (
    MAX_UINT,
    RAY,
    Aave,
    Contract,
    EvmHarness,
    deploy_aave,
    list_reserve,
)

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
__all__ = ["anvil_binary"]
CHAIN = ChainId(31779)
USD, ETHER, E8 = 10**6, 10**18, 10**8
COMMIT = 1
PRICE, THRESHOLD_BPS = 1_750, 8_250
GROUP = PrivateKey(keccak(b"dealer"))


@dataclass
class Market:
    """Aave with two people who owe dollars against ETH, and an escrow with a Repay beside it."""

    harness: EvmHarness
    aave: Aave
    usdc: Contract
    escrow: Contract
    repay: Contract
    debt: Contract
    view: int = 0

    @property
    def payer(self) -> str:
        return self.harness.accounts[6]

    async def health(self, user: str) -> int:
        data = await self.aave.pool.call("getUserAccountData", user)
        return int(data[5])

    async def index(self) -> int:
        """Return what one scaled unit of debt was worth when the pool last counted."""
        data = await self.aave.pool.call("getReserveData", self.usdc.address)
        return int(data[3])

    async def scaled(self, user: str) -> int:
        return int(await self.debt.call("scaledBalanceOf", user))

    async def committed(self, *parts: tuple[str, int]) -> Flow:
        """Lock a leg per (debtor, amount) into Repay, and bring the commit."""
        legs = [
            FlowLeg(
                chain=CHAIN,
                escrow=self.escrow.raw,
                payer=bytes.fromhex(self.payer[2:]),
                token=self.usdc.raw,
                amount=amount,
                receiver=word(bytes.fromhex(debtor[2:])),
                vault=self.repay.raw,
            )
            for debtor, amount in parts
        ]
        block = await self.harness.anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
        terms = FlowTerms(EPOCH, self.view, 0, int(block["timestamp"], 16) + 3_600)
        flow = Flow.of(NETWORK, terms, legs)
        for at in range(len(legs)):
            await self.escrow.tx("prepare", *flow.entry(at), sender=self.payer)
        self.view += 1
        place = (NETWORK, EPOCH, CHAIN, self.escrow.raw)
        leaf = leaves.FLOW_OUTCOME.leaf(*place, flow=flow.id, outcome=COMMIT, late=0)
        rows = (leaf, keccak(b"another decision"))
        seal = make_seal(GROUP, EPOCH, self.view, merkle_root(rows))
        await self.escrow.tx("settle", seal, merkle_proof(rows, 0), flow.id, COMMIT, 0)
        return flow

    async def pay(self, flow: Flow, at: int) -> int:
        """Have an outsider pay a leg; return the gas it took."""
        leg = flow.legs[at].struct
        receipt = await self.escrow.tx("pay", flow.id, leg, sender=self.harness.accounts[7])
        return receipt["gasUsed"]


async def deploy_artifact(harness: EvmHarness, name: str, *args: object) -> Contract:
    compiled = artifact(name)
    return await harness.deploy(list(compiled.abi), compiled.bytecode.hex(), *args)


@asynccontextmanager
async def market(binary: Path, debts: dict[int, int]) -> AsyncIterator[Market]:
    """Two reserves, a lender, and a debt in dollars for each person named; then ETH falls."""
    async with chain_of(binary, CHAIN) as anvil:
        harness = EvmHarness(anvil)
        weth, usdc = await harness.token("WETH", 18), await harness.token("USDC", 6)
        aave, feed = await deploy_aave(harness), await harness.feed(2_000 * E8)
        await list_reserve(harness, aave, weth, 18, feed, (8_000, THRESHOLD_BPS, 10_500))
        await list_reserve(harness, aave, usdc, 6, await harness.feed(E8), (7_500, 8_000, 10_400))
        lender = harness.accounts[1]
        supplies = [(weth, harness.accounts[at], 10 * ETHER) for at in debts]
        for token, account, amount in ((usdc, lender, 10**6 * USD), *supplies):
            await token.tx("mint", amount, sender=account)
            await token.tx("approve", aave.pool.address, MAX_UINT, sender=account)
            await aave.pool.tx("supply", token.address, amount, account, 0, sender=account)
        for at, debt in debts.items():
            account = harness.accounts[at]
            await aave.pool.tx("borrow", usdc.address, debt, 2, 0, account, sender=account)
        await anvil.rpc.call("evm_increaseTime", [86_400])
        await feed.tx("set_answer", PRICE * E8)
        committee = await deploy_artifact(harness, "Committee", NETWORK, 10, 100)
        key = int.from_bytes(GROUP.public_key.format()[1:], "big")
        await committee.tx("genesis", EPOCH, key, keccak(b"config"), members())
        snapshots = await deploy_artifact(harness, "Snapshots", committee.address)
        escrow = await deploy_artifact(harness, "Escrow", snapshots.address, 1_000)
        repay = await deploy_artifact(harness, "Repay", aave.pool.address)
        reserve = await aave.pool.call("getReserveData", usdc.address)
        debt_token = Contract(harness, reserve[10], aave.parts["VariableDebtToken"].abi)
        deployed = Market(harness, aave, usdc, escrow, repay, debt_token)
        await usdc.tx("mint", 10**6 * USD, sender=deployed.payer)
        await usdc.tx("approve", escrow.address, MAX_UINT, sender=deployed.payer)
        yield deployed


def ray_mul(left: int, right: int) -> int:
    return (left * right + RAY // 2) // RAY


def ray_div(left: int, right: int) -> int:
    return (left * RAY + right // 2) // right


def health_of(debt: int) -> int:
    """Return the health of ten ETH against a debt in dollars, rounded as the pool rounds."""
    weighted = (10 * PRICE * E8 * THRESHOLD_BPS + 5_000) // 10_000
    owed = debt * E8 // USD
    return (weighted * ETHER + owed // 2) // owed


async def test_a_committed_flow_repays_at_aave(anvil_binary: Path) -> None:
    async with market(anvil_binary, {2: 15_000 * USD, 3: 14_900 * USD}) as env:
        liquidatable, other = env.harness.accounts[2], env.harness.accounts[3]
        assert await env.health(liquidatable) < ETHER
        assert await env.health(other) < ETHER
        flow = await env.committed((liquidatable, 5_000 * USD), (other, 20_000 * USD))
        owed = await env.scaled(liquidatable)
        assert await env.pay(flow, 0) < 600_000
        index = await env.index()
        left = ray_mul(owed - ray_div(5_000 * USD, index), index)
        assert 10_000 * USD < left < 10_010 * USD, "what was repaid, and a day's interest"
        assert await env.debt.call("balanceOf", liquidatable) == left
        assert await env.health(liquidatable) == health_of(left) > ETHER
        assert await env.usdc.call("balanceOf", liquidatable) == 15_000 * USD, (
            "only what was borrowed"
        )
        owed = await env.scaled(other)
        await env.pay(flow, 1)
        debt = ray_mul(owed, await env.index())
        assert await env.scaled(other) == 0
        assert await env.health(other) == MAX_UINT
        assert await env.usdc.call("balanceOf", other) == 14_900 * USD + 20_000 * USD - debt
        await check_no_funds_remain(env)
        await check_refused_legs_pay_the_user(env, liquidatable)


async def check_refused_legs_pay_the_user(env: Market, user: str) -> None:
    """A paused reserve, and an account without debt: the address is paid instead."""
    before = await env.usdc.call("balanceOf", user)
    owed, free = await env.scaled(user), env.harness.accounts[4]
    flow = await env.committed((user, 1_000 * USD), (free, 70 * USD))
    await env.aave.configurator.tx("setReservePause", env.usdc.address, True)
    await env.pay(flow, 0)
    await env.aave.configurator.tx("setReservePause", env.usdc.address, False)
    await env.pay(flow, 1)
    assert await env.scaled(user) == owed
    assert await env.usdc.call("balanceOf", user) == before + 1_000 * USD
    assert await env.usdc.call("balanceOf", free) == 70 * USD
    await check_no_funds_remain(env)


async def check_no_funds_remain(env: Market) -> None:
    repay = env.repay.address
    assert await env.usdc.call("balanceOf", repay) == 0
    assert await env.usdc.call("allowance", repay, env.aave.pool.address) == 0
    assert await env.usdc.call("balanceOf", env.escrow.address) == 0
