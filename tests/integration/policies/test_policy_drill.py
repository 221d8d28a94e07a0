"""A network drill closes every position on a fork through a certified award."""

import itertools
import json
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.common.units import PPM, ChainId
from keeper.devnet.chains import Anvil
from keeper.devnet.drill.forks import ChainFork, feed_code, fork_network
from keeper.devnet.drill.network import drill, newest_snapshot
from keeper.devnet.drill.solo_committee import SoloCommittee
from keeper.margin.engine import HEALTH_LIMIT
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.archive import Archive
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.derive import genesis
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.request import TaskOutcome, TransactionRequest
from policies.sandbox.process import PolicySpec
from tests.support.anvil import CACHE, chain_of, transaction_count
from tests.support.policies.network import (
    HUB,
    PRICE,
    VENUE,
    deploy,
    open_positions,
)
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil]
PEOPLE = 50


async def test_every_position_of_a_copied_network_is_closed(anvil_binary: Path) -> None:
    async with (
        chain_of(anvil_binary, HUB, accounts=PEOPLE + 10) as hub,
        chain_of(anvil_binary, VENUE, accounts=PEOPLE + 10) as venue,
    ):
        anvils = {HUB: hub, VENUE: venue}
        spec = await deploy(anvils)
        accounts = await open_positions(spec, anvils, PEOPLE)
        before = [await transaction_count(anvil) for anvil in anvils.values()]
        urls = {chain: one.url for chain, one in anvils.items()}
        policy = PolicySpec("liquidation", "policies.liquidation:Liquidation", budget_ms=5_000)
        with fail_after(200):
            report = await drill(spec, urls, policy, CACHE)
        assert report.accounts == PEOPLE
        assert report.complete, [line for line in report.lines if not line.liquidated]
        assert {line.account for line in report.lines} == {"0x" + one.hex() for one in accounts}
        for line in report.lines:
            assert line.closes > 0
            assert line.health_before_ppm < PPM, line
            healthy = line.health_after_ppm >= PPM
            assert healthy or line.health_after_ppm == -HEALTH_LIMIT, line  # nothing is open
        totals = [sum(x.realised for x in report.lines), sum(x.predicted for x in report.lines)]
        # Gas is predicted at the last block's price, which falls on an otherwise unused fork.
        assert totals[1] * 98 <= totals[0] * 100 <= totals[1] * 103, totals
        assert json.loads(json.dumps(report.as_json()))["complete"]
        after = [await transaction_count(anvil) for anvil in anvils.values()]
        assert before == after, "the drill sends nothing to the chains that it forks"


def slow_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stall for a minute before every transaction, and let earlier senders take longer.

    `evm_increaseTime` moves the wall clock that anvil reads, so the stall takes no real time.
    """
    submit, indexed = Executor.submit, ChainFork.wait_until_indexed
    anvils: dict[ChainId, Anvil] = {}
    delays = itertools.cycle((0.15, 0.1, 0.05, 0))

    async def noting(fork: ChainFork) -> None:
        anvils[fork.spec.id] = fork.anvil
        await indexed(fork)

    async def stalled(
        executor: Executor, request: TransactionRequest, **options: Any
    ) -> TaskOutcome:
        await trio.sleep(next(delays))
        for anvil in anvils.values():
            await anvil.rpc.call("evm_increaseTime", [60])
        return await submit(executor, request, **options)

    monkeypatch.setattr(ChainFork, "wait_until_indexed", noting)
    monkeypatch.setattr(Executor, "submit", stalled)
    # Blocks that come slowly make a follower answer with its cached head.
    monkeypatch.setattr("keeper.chain.follower.ChainFollower.block_s", 30.0)


async def test_a_slow_machine_gives_the_same_report(
    anvil_binary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("keeper.devnet.drill.network.STEP_PPM", 130_000)
    monkeypatch.setattr("keeper.devnet.drill.network.STEPS_DOWN", 2)
    monkeypatch.setattr("keeper.devnet.drill.network.STEPS_UP", 0)
    monkeypatch.setattr("keeper.devnet.drill.blocks.MAX_IN_FLIGHT", 2)
    async with (
        chain_of(anvil_binary, HUB, accounts=20) as hub,
        chain_of(anvil_binary, VENUE, accounts=20) as venue,
    ):
        anvils = {HUB: hub, VENUE: venue}
        spec = await deploy(anvils)
        await open_positions(spec, anvils, 10)
        urls = {chain: one.url for chain, one in anvils.items()}
        policy = PolicySpec("liquidation", "policies.liquidation:Liquidation", budget_ms=5_000)
        with fail_after(60):
            usual = await drill(spec, urls, policy, CACHE)
            slow_machine(monkeypatch)
            assert await drill(spec, urls, policy, CACHE) == usual
        closed_at = Counter(line.price_ppm for line in usual.lines if line.liquidated)
        assert max(closed_at.values()) > 2, "the awards of one view needed several blocks"


async def stored_snapshot(spec: NetworkSpec, urls: Mapping[ChainId, str], file: Path) -> Snapshot:
    """Return a node's newest snapshot, as its database gives it back."""
    assert newest_snapshot(file) is None
    rules = (TransferRule(), AwardRule())
    parameters = Parameters.decode(spec.parameters)
    setting = EpochSetting(
        spec,
        parameters,
        b"d" * 32,
        1,
        b"c" * 32,
        (b"m" * 20,),
        0,
        1,
        rules,
    )
    async with fork_network(spec, urls, CACHE) as copies:
        committee = SoloCommittee(copies, setting, genesis(setting))
        derived = [await committee.derive() for _ in range(3)][-1]
    store = Store(file)
    Archive(store).add(b"d" * 32, derived, 1)
    store.close()
    loaded = newest_snapshot(file)
    assert loaded is not None
    assert (loaded.header, loaded.state) == (derived.header, derived.state)
    assert loaded.header.view == 3
    return loaded


async def test_the_report_lists_accounts_that_the_policy_skipped(
    anvil_binary: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("keeper.devnet.drill.network.STEPS_DOWN", 12)
    monkeypatch.setattr("keeper.devnet.drill.network.STEPS_UP", 1)
    monkeypatch.setattr("keeper.devnet.drill.network.MAX_VIEWS_PER_PRICE", 2)
    async with chain_of(anvil_binary, HUB) as hub, chain_of(anvil_binary, VENUE) as venue:
        anvils = {HUB: hub, VENUE: venue}
        spec = await deploy(anvils)
        await open_positions(spec, anvils, 2)
        urls = {chain: one.url for chain, one in anvils.items()}
        parent = await stored_snapshot(spec, urls, tmp_path / "keeper.db")
        observer = PolicySpec("x", "policies.observer:Observer")
        report = await drill(spec, urls, observer, CACHE, parent)
        assert not report.complete
        assert report.liquidated == 0
        assert any("observing" in line.why for line in report.lines)


async def test_an_overridden_feed_returns_its_price_decimals_and_the_current_time(
    anvil_binary: Path,
) -> None:
    async with chain_of(anvil_binary, HUB) as anvil:
        where = "0x" + "77" * 20
        await anvil.rpc.call("anvil_setCode", [where, feed_code(PRICE)])
        await anvil.mine()

        async def ask(name: str) -> bytes:
            call = {"to": where, "data": "0x" + keccak(name.encode())[:4].hex()}
            answer = await anvil.rpc.call("eth_call", [call, "latest"])
            return bytes.fromhex(answer[2:])

        assert int.from_bytes(await ask("decimals()"), "big") == 8
        arguments = await ask("latestRoundData()")
        numbers = [int.from_bytes(arguments[at : at + 32], "big") for at in range(0, 160, 32)]
        block = await anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
        now = int(block["timestamp"], 16)
        assert numbers[:2] == [1, PRICE]
        assert numbers[2] == numbers[3] >= now
        assert numbers[4] == 1


async def test_a_fork_answers_concurrent_reads_of_past_blocks(anvil_binary: Path) -> None:
    async with chain_of(anvil_binary) as real, chain_of(anvil_binary, fork_of=real.url) as fork:
        past = await fork.rpc.call("eth_blockNumber")
        await fork.mine()
        balances = []

        async def read(account: int) -> None:
            address = f"0x{10**9 + account:040x}"
            balances.append(await fork.rpc.call("eth_getBalance", [address, past]))

        with fail_after(30):
            async with trio.open_nursery() as nursery:
                for account in range(64):
                    nursery.start_soon(read, account)
        assert balances == ["0x0"] * 64
