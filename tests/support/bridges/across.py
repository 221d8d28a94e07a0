"""Across on local chains: unmodified SpokePools, and the test as their relayer."""

import json
from typing import Any, NamedTuple

import trio
from eth_abi.abi import decode

from keeper.bridges.across.lane import DEPOSITED
from keeper.devnet.contract_harness import MAX_UINT, ZERO_ADDRESS, Contract, ContractHarness
from keeper.devnet.protocols.packages import package
from tests.support.protocols.lending import CACHE
from tests.support.timeouts import fail_after

PACK = "@across-protocol/contracts@5.0.27"
QUOTE_AGE_S, LONGEST_S = 3600, 21_600
_DEPOSIT = (
    *("bytes32", "bytes32", "uint256", "uint256", "uint32", "uint32", "uint32"),
    *("bytes32", "bytes32", "bytes"),
)


class RelayData(NamedTuple):
    """A deposit, as `fillRelay` takes it."""

    depositor: bytes
    recipient: bytes
    exclusive_relayer: bytes
    input_token: bytes
    output_token: bytes
    input_amount: int
    output_amount: int
    origin: int
    number: int
    fill_deadline: int
    exclusivity_deadline: int
    message: bytes


def relay_data(log: dict[str, Any], origin: int) -> RelayData:
    """Return the deposit of a `FundsDeposited` log."""
    *_, number, depositor = (bytes.fromhex(topic[2:]) for topic in log["topics"])
    sent, arriving, paid, amount, _, until, exclusive_until, to, relayer, message = decode(
        _DEPOSIT, bytes.fromhex(log["data"][2:])
    )
    return RelayData(
        depositor, to, relayer, sent, arriving, paid, amount, origin, int.from_bytes(number),
        until, exclusive_until, message,
    )  # fmt: skip


async def deploy_across(harness: ContractHarness, name: str, *args: Any) -> Contract:
    path = package(PACK, CACHE) / f"dist/evm/artifacts/{name}.sol/{name}.json"
    artifact = json.loads(path.read_text())
    return await harness.deploy(artifact["abi"], artifact["bytecode"], *args)


async def spoke(harness: ContractHarness) -> Contract:
    """Deploy a SpokePool that the harness's first account administers."""
    coin = await deploy_across(harness, "WETH9")
    inner = await deploy_across(
        harness, "Ethereum_SpokePool", coin.address, QUOTE_AGE_S, LONGEST_S, ZERO_ADDRESS
    )
    start = bytes.fromhex(inner.data("initialize", 0, harness.deployer)[2:])
    proxy = await deploy_across(harness, "ERC1967Proxy", inner.address, start)
    return Contract(harness, proxy.address, inner.abi)


async def fill(
    there: ContractHarness, origin: Contract, target: Contract, token: Contract, relayer: str
) -> None:
    """Wait for a deposit on `origin` and fill it on `target`, as any relayer does."""
    query = {"address": origin.address, "topics": ["0x" + DEPOSITED.hex()], "fromBlock": "0x0"}
    with fail_after(60):
        while True:
            logs = await there.anvil.rpc.call("eth_getLogs", [query])
            if logs:
                break
            await trio.sleep(0.05)
    (log,) = logs
    relay = relay_data(log, there.anvil.chain)
    await token.tx("mint", relayer, relay.output_amount)
    await token.tx("approve", target.address, MAX_UINT, sender=relayer)
    paid = bytes(12) + bytes.fromhex(relayer[2:])
    await target.tx("fillRelay", tuple(relay), relay.origin, paid, sender=relayer)
