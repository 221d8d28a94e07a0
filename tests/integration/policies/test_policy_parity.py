"""A policy with state decides in a backtest of a keeper's record as it did on that keeper."""

import hashlib
from collections import Counter

import pytest
import trio

import policies
from keeper.common.storage.store import Store
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios.liquidation import all_sealed
from keeper.devnet.traders import TraderActions
from keeper.transactions.request import Mode
from policies.api import Kind
from policies.records.folder import RecordFolder
from policies.records.format import Decided, decisions_bytes, entries_in, views_of
from policies.views import DEFINITIONS
from tests.integration.policies import lending_bench
from tests.support.anvil import CACHE
from tests.support.scenarios import hedging_policy
from tests.support.timeouts import fail_after

pytestmark = pytest.mark.anvil
KINDS = [kind for kind in Kind if kind is not Kind.OBSERVER]
POLICY = """
import hashlib, msgspec
from policies.api import Skip, encoder
from policies.{kind} import {base}

class Mine({base}):
    '''Adds a decision that depends on every byte of every view so far.'''
    manifest = msgspec.structs.replace({base}.manifest, budget_ms=5000, history=4, history_step_s=2)

    def decide(self, view, state):
        decisions, inner = super().decide(view, state[32:])
        digest = hashlib.sha256(state[:32] + encoder().encode(view)).digest()
        return [*decisions, Skip(digest, "all views")], digest + inner
"""


def policy_file(folder, kind):
    path = folder / f"my_{kind}.py"
    path.write_text(POLICY.format(kind=kind.value, base=kind.value.title()))
    return f"{path}:Mine"


def decided(records):
    return [entry for entry in entries_in(records) if isinstance(entry, Decided)]


def assert_parity(records, target, label, venue=""):
    live = [entry for entry in decided(records) if entry.desk == label]
    assert {entry.fault for entry in live} == {""}
    digest = hashlib.blake2b(
        b"".join(decisions_bytes(one.decisions) for one in live), digest_size=16
    )
    ((score,),) = policies.run(records, target, desk=venue).scores
    assert (score.ticks, score.decisions_hash) == (len(live), digest.hexdigest())


@pytest.mark.long
@pytest.mark.libp2p
async def test_every_kind_on_a_devnet(tmp_path, anvil_binary):
    targets = {kind.value: policy_file(tmp_path, kind) for kind in KINDS}
    folder = tmp_path / "net"
    folder.mkdir()
    async with (
        run_cluster(
            folder, CACHE, keepers=1, chains=2, announce=print, policies=targets, playground=True
        ) as cluster,
        publishing_prices(cluster),
    ):
        # Hedging pauses until the keeper has an account with collateral and credit.
        await cluster.wait("a sealed view", all_sealed, 60)
        own = TraderActions(cluster, hedging_policy._traders(cluster)[:1], cluster.contracts[1])
        await own.fund()
        await own.deposit_and_request_credit()
        records = cluster.keepers[0].home / "records"
        with fail_after(120):
            while True:
                await trio.sleep(2)
                calls = Counter(entry.desk for entry in decided(records))
                if all(calls[DEFINITIONS[kind].label] >= 4 for kind in KINDS):
                    break
    for kind in KINDS:
        label = DEFINITIONS[kind].label
        await trio.to_thread.run_sync(assert_parity, records, targets[kind], label)
        assert len(list(views_of(records, label))[-1].history[0].prices) > 1
    numbers = [view.view for view in views_of(records, "")]
    assert len(numbers) > (numbers[-1] - numbers[0]) / 2, "it is called without a task"


@pytest.mark.npm
async def test_the_standalone_liquidator(tmp_path, anvil_binary):
    target = policy_file(tmp_path, Kind.LIQUIDATION)
    async with lending_bench.bench_of(anvil_binary) as bench:
        market = await lending_bench.lending(bench.harness)
        await lending_bench.borrow(market, bench.harness.accounts[4], 15_000)
        await lending_bench.fund(market, bench.keeper)
        store = Store(":memory:")
        async with bench.runner(market.section(), Mode.SHADOW, store, target=target) as runner:
            await bench.blocks_until(lambda: len(bench.entries) >= 6)
            assert not runner.ended, "it has been called, although no loan was liquidatable"
            await market.feed.tx("set_answer", 1_750 * 10**8)
            await bench.blocks_until(lambda: bool(runner.ended))
    folder = RecordFolder(tmp_path / "records", {})
    for entry in bench.entries:
        folder.append(entry)
    folder.close()
    await trio.to_thread.run_sync(assert_parity, folder.folder, target, "one", "one")
