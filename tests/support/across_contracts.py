"""Across on local chains: unmodified SpokePools, and the test as their relayer."""

import json
from typing import Any

import trio
from eth_abi.abi import decode

from keeper.bridges.across.lane import DEPOSITED
from keeper.devnet.contract_harness import MAX_UINT, ZERO_ADDRESS, Contract, ContractHarness
from keeper.devnet.packages import package
from tests.support.lending import CACHE
from tests.support.waiting import fail_after

PACK = "@across-protocol/contracts@5.0.27"
QUOTE_AGE_S, LONGEST_S = 3600, 21_600
_DEPOSIT = (
    *("bytes32", "bytes32", "uint256", "uint256", "uint32", "uint32", "uint32"),
    *("bytes32", "bytes32", "bytes"),
)


async def make(harness: ContractHarness, name: str, *args: Any) -> Contract:
    """Deploy one of Across's contracts."""
    path = package(PACK, CACHE) / f"dist/evm/artifacts/{name}.sol/{name}.json"
    made = json.loads(path.read_text())
    return await harness.deploy(made["abi"], made["bytecode"], *args)


async def spoke(harness: ContractHarness) -> Contract:
    """Deploy a SpokePool that the shop's first account administers."""
    coin = await make(harness, "WETH9")
    inner = await make(
        harness, "Ethereum_SpokePool", coin.address, QUOTE_AGE_S, LONGEST_S, ZERO_ADDRESS
    )
    start = bytes.fromhex(inner.data("initialize", 0, harness.deployer)[2:])
    proxy = await make(harness, "ERC1967Proxy", inner.address, start)
    return Contract(harness, proxy.address, inner.abi)


async def fill(
    there: ContractHarness, origin: Contract, target: Contract, token: Contract, who: str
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
    topics = [bytes.fromhex(one[2:]) for one in log["topics"]]
    data = bytes.fromhex(log["data"][2:])
    given, taken, put, out, _, until, alone, to, free, said = decode(_DEPOSIT, data)
    number = int.from_bytes(topics[2], "big")
    chain = int(there.anvil.chain)
    relay = (topics[3], to, free, given, taken, put, out, chain, number, until, alone, said)
    await token.tx("mint", who, out)
    await token.tx("approve", target.address, MAX_UINT, sender=who)
    paid = bytes(12) + bytes.fromhex(who[2:])
    await target.tx("fillRelay", relay, chain, paid, sender=who)
