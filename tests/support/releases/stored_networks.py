"""Continue a network that an earlier release stored, with all its members on this release.

The stored homes name fixed ports, so run this module under `unshare --net`, with a release's commit
and a folder that holds its unpacked data. It prints a report as JSON.
"""

import json
import os
import re
import sys
import time
import tomllib
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

import trio

from keeper.chain.http import HttpRpc
from keeper.common.errors import FlowkeeperError
from keeper.common.units import ChainId, symbol_text
from keeper.contracts import encode_call, topic
from keeper.devnet.cluster import KeeperProcess, keeper_command
from keeper.devnet.results import (
    EXECUTED_TOPIC,
    ChainFacts,
    logged_failures,
    read_balances,
    read_store,
)
from keeper.devnet.scenarios.liquidation import MARKET, until
from keeper.settings import network
from keeper.settings.network import NetworkSpec
from keeper.snapshot.clearing.conservation import clearing_sums, violations
from tests.support.anvil import pinned_anvil
from tests.support.scenarios.clusters import start_all

PATIENCE_S = 180
SEALED_VIEWS = 5
FALL = 0.85
"""Without a price in the stored facts, the market falls to this share."""
_SHIFTED_CLOCK = """import functools, time
time.time = functools.partial(lambda now: now() + {shift_s}, time.time)
time.time_ns = functools.partial(lambda now: now() + {shift_s} * 10**9, time.time_ns)
"""


@dataclass(frozen=True)
class Stored:
    """Where a release's data has a quorum's homes and the chains. A missing home has a backup."""

    folder: str
    homes: Sequence[str]
    chains: str


RELEASES = {
    "e64771d": Stored(".", ["home1"], "home1"),
    "57c5806": Stored("57c5806", ["member-0", "member-1", "member-3"], "network-chains"),
    "8f0754b9": Stored("8f0754b9", ["member-0", "member-1"], "network-chains"),
    "5e8cc6d6": Stored("5e8cc6d6", ["member-0", "member-1"], "network-chains"),
    "e9c6f473": Stored("e9c6f473", ["net/keeper-0", "net/keeper-1"], "net/chains"),
    "217e123b": Stored("217e123b", ["net/keeper-0", "net/keeper-1"], "network-chains"),
    "9f973d89": Stored("9f973d89", ["member-0", "member-1"], "chains"),
    "cbb89719": Stored("cbb89719", [f"net/keeper-{seat}" for seat in range(4)], "chains"),
}


async def _keeper(*arguments: str | Path) -> None:
    await trio.run_process(
        [*keeper_command(), *map(str, arguments)], stdout=sys.stderr, check=False
    )


def _member(folder: Path, seat: int, home: Path) -> KeeperProcess:
    """Fill the placeholders of a home's settings, and return its keeper."""
    file, ports = home / "keeper.toml", count(20_000 + 10 * seat)
    text = re.sub(r"@[\w-]+@", lambda _: str(next(ports)), file.read_text())
    file.write_text(text := text.replace('"KIT/', f'"{folder}/'))
    return KeeperProcess(seat, home, tomllib.loads(text)["http"]["port"], p2p_port=0)


@asynccontextmanager
async def _chain(state: Path, chain: int, url: str) -> AsyncIterator[HttpRpc]:
    flags = ["--silent", "--slots-in-an-epoch", "1", "--hardfork", "prague"]
    place = ["--port", url.rpartition(":")[2], "--chain-id", str(chain), "--load-state", str(state)]
    cache = ["--cache-path", str(state.with_suffix(".cache"))]
    process = await trio.lowlevel.open_process([pinned_anvil(), *flags, *place, *cache])
    rpc = HttpRpc(url)

    async def answers() -> bool:
        try:
            return bool(await rpc.call("eth_blockNumber"))
        except FlowkeeperError:
            return False

    try:
        await until(f"the stored chain {chain}", answers, PATIENCE_S)
        yield rpc
    finally:
        process.kill()


async def _publish(
    spec: NetworkSpec, chains: Mapping[ChainId, HttpRpc], prices: Mapping[str, int]
) -> None:
    """Let every feed publish its market's price, until cancelled."""
    while True:
        for chain in spec.chains:
            deployer = (await chains[chain.id].call("eth_accounts"))[0]
            for feed in chain.feeds:
                data = encode_call("DevFeed", "set_answer", prices[symbol_text(feed.market)])
                call = {
                    "from": deployer,
                    "to": "0x" + feed.address.hex(),
                    "data": "0x" + data.hex(),
                }
                await chains[chain.id].call("eth_sendTransaction", [call | {"gas": hex(300_000)}])
        await trio.sleep(3)


async def _sealed(members: Sequence[KeeperProcess]) -> int:
    return min([(await member.status() or {}).get("sealed_view") or 0 for member in members])


async def _seal_on(members: Sequence[KeeperProcess], after: int) -> None:
    async def has_sealed() -> bool:
        return await _sealed(members) > after + SEALED_VIEWS

    await until(f"seals after view {after}", has_sealed, PATIENCE_S)


async def _resume(member: KeeperProcess, after: int) -> None:
    """Repeat the command that ends the wait of a restored committee. It is refused until then."""
    while await _sealed([member]) <= after:
        await _keeper("network", "committee", "resume", "--yes", "--home", member.home)


def _count(facts: Sequence[ChainFacts], contract: str, first_topic: bytes) -> int:
    return sum(len(chain.events(contract, first_topic)) for chain in facts)


def _lost_funds(
    spec: NetworkSpec, facts: Sequence[ChainFacts], states: Mapping[str, bytes]
) -> list[str]:
    """Return the sums that do not add up, according to the chains' logs and token contracts."""
    sums = clearing_sums(spec, {chain.spec.id: chain.table for chain in facts}, states)
    return [
        *violations(spec, sums),
        *(
            f"the vault on chain {chain.spec.id} holds {held}, and its accounts {recorded}"
            for chain in facts
            for token, held in chain.vault_balances.items()
            if held != (recorded := sums.held.get((chain.spec.id, token), 0))
        ),
    ]


async def _play(
    spec: NetworkSpec,
    chains: Mapping[ChainId, HttpRpc],
    members: Sequence[KeeperProcess],
    restored: Sequence[KeeperProcess],
    facts: Mapping[str, Any],
) -> dict[str, Any]:
    """Seal on, let the market fall, wait until nothing is in flight, and add up the funds."""

    async def read() -> list[ChainFacts]:
        return [await read_balances(chains[chain.id], chain) for chain in spec.chains]

    before, last, prices = await read(), facts["last_view"], dict(facts["prices"])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_publish, spec, chains, prices)
        await start_all(members)
        for member in restored:
            nursery.start_soon(_resume, member, last)
        await _seal_on(members, last)
        prices[MARKET] = facts.get("price_to_liquidate") or int(prices[MARKET] * FALL)
        await _seal_on(members, await _sealed(members) + 3 * SEALED_VIEWS)

        async def is_cleared() -> bool:
            state = (await read_store(members[0])).state
            return state is not None and not any(
                decision.kind in ("Award", "Transfer") for decision in state.outstanding
            )

        await until("the end of all liquidations and transfers", is_cleared, PATIENCE_S)
        state, after = (await read_store(members[0])).state, await read()
        nursery.cancel_scope.cancel()
    assert state is not None
    added = {
        name: _count(after, contract, first) - _count(before, contract, first)
        for name, contract, first in (
            ("liquidations", "Awards", EXECUTED_TOPIC),
            ("slashes", "Bonds", topic("Bonds", "Slashed")),
        )
    }
    return added | {"rule_set": state.rule_set, "lost_funds": _lost_funds(spec, after, state.rules)}


async def _facts_in_store(member: KeeperProcess) -> dict[str, Any]:
    store = await read_store(member)
    assert store.state is not None
    prices = {symbol_text(market): price.price_e8 for market, price in store.state.prices.items()}
    last = store.views[-1]
    return {"last_view": last.header.view, "stored_at": last.final_ms // 1000, "prices": prices}


async def main(release: str, folder: Path, facts: Mapping[str, Any]) -> dict[str, Any]:
    """Run the members and the chains at the time at which they were stored."""
    stored = RELEASES[release]
    homes = [folder / name for name in stored.homes]
    missing = [home for home in homes if not home.exists()]
    for home in missing:
        await _keeper("backup", "restore", folder / f"files/{home.name}.tar.gz", home)
    members = [_member(folder, seat, home) for seat, home in enumerate(homes)]
    spec = network.load(homes[0] / "network.json")
    if missing:
        ether_e8 = facts["price"] * 10**8
        facts = {**facts, "prices": {MARKET: ether_e8, "WETH": ether_e8, "USDC": 10**8}}
    else:
        facts = {**facts, **await _facts_in_store(members[0])}
    shift_s = facts["stored_at"] + 60 - int(time.time())
    (folder / "clock").mkdir()
    (folder / "clock/sitecustomize.py").write_text(_SHIFTED_CLOCK.format(shift_s=shift_s))
    os.environ["PYTHONPATH"] = str(folder / "clock")
    async with AsyncExitStack() as stack:
        chains = {}
        for name, settings in tomllib.loads((homes[0] / "keeper.toml").read_text())[
            "chains"
        ].items():
            (state,) = (folder / stored.chains).glob(f"*{name}.json")
            rpc = await stack.enter_async_context(_chain(state, int(name), settings["rpc"][0]))
            await rpc.call("evm_setTime", [int(time.time()) + shift_s])
            await rpc.call("evm_setIntervalMining", [1])
            chains[ChainId(int(name))] = rpc
        for member in members:
            stack.push_async_callback(member.stop)
        restored = [member for member in members if member.home in missing]
        report = await _play(spec, chains, members, restored, facts)
    logs = "".join((home / "keeper.log").read_text() for home in homes)
    return report | {"failures": logged_failures(folder) + re.findall("rule_failed|stolen", logs)}


if __name__ == "__main__":
    print(json.dumps(trio.run(main, sys.argv[1], Path(sys.argv[2]), json.loads(sys.argv[3]))))
