"""The node's runtime conservation check passes normally and detects each kind of imbalance."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from random import Random
from types import SimpleNamespace

import pytest

from keeper.chain.index.accounts import AccountIndex
from keeper.chain.port import BlockRef, Simulation
from keeper.common.condition import State
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.contracts.records import positions, vault
from keeper.network.status.invariants import ConservationMonitor
from keeper.network.status.vault_balances import MAX_AGE_S, READ_S
from keeper.snapshot.clearing.conservation import LegSums, clearing_sums
from tests.support.manual_clock import ManualClock
from tests.support.models.clearing import (
    ETH,
    HOUSE,
    INSURANCE,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    trader,
)

ALICE = trader(1)


@dataclass
class Tokens:
    """Fake token contracts that report vault balances, reduced by `stolen`."""

    env: ClearingEnv
    chain: int
    stolen: int = 0
    down: bool = False
    reverting: bytes = b""
    orphaned: bool = False
    reads: int = 0

    async def head(self):
        model = self.env.chains[self.chain]
        block_hash = b"orphan" if self.orphaned else model.heads[model.number][0]
        return SimpleNamespace(ref=BlockRef(self.chain, model.number, block_hash))

    async def calls(self, calls, at: BlockRef):
        assert at == (await self.head()).ref, "only the head has a state"
        self.reads += 1
        if self.down:
            raise RemoteFault("endpoint", Reason.RPC_ERROR, "refused")
        held = {call.to: self.env.moved.get((at.chain, call.to), 0) for call in calls}
        return [
            Simulation(token != self.reverting, max(0, amount - self.stolen).to_bytes(32))
            for token, amount in held.items()
        ]


class Monitored:
    """A monitor of the model's chains. `tokens` are those of chain A."""

    def __init__(self, net: ClearingEnv, **broken: object) -> None:
        self.net = net
        self.clock = ManualClock()
        self.metrics = Metrics()
        self.watchers = {
            chain: SimpleNamespace(chain=Tokens(net, chain, **broken), index=AccountIndex(chain))
            for chain in (A, B)
        }
        self.tokens = self.watchers[A].chain
        self.monitor = ConservationMonitor(
            net.setting.network, self.watchers, self.metrics, self.clock
        )

    async def check(self, times: int = 2, pause_s: float = 20) -> tuple[str, ...]:
        """Check the newest view. A second check compares the balances that the first has read."""
        tables = {}
        for chain, watcher in self.watchers.items():
            watcher.index = AccountIndex(chain)
            for number, (block_hash, table) in self.net.chains[chain].heads.items():
                if number <= self.net.snapshot.cut[chain].number:
                    watcher.index.begin(number, block_hash, 0, table)
                    tables[chain] = table
        for _ in range(times):
            self.clock.elapsed_s += pause_s
            faults = await self.monitor.check(self.net.snapshot, tables)
        return faults

    def unchecked(self) -> str:
        return "; ".join(work.cause for work in self.monitor.pending())

    def condition(self, kind: str):
        return next(one for one in self.monitor.conditions() if one.kind == kind)


def env() -> ClearingEnv:
    net = ClearingEnv()
    net.deposit(ALICE, A, 1_000 * USD)
    net.deposit(INSURANCE, A, 100 * USD)
    net.request_credit(ALICE, 300 * USD)
    net.run(1)
    net.increase(ALICE, 2 * UNIT)
    net.view()
    net.prices[ETH] = net.prices[ETH] * 99 // 100
    net.close(ALICE)
    net.view()
    return net


async def checked(net: ClearingEnv, **broken: object) -> tuple[tuple[str, ...], str]:
    work = Monitored(net, **broken)
    return await work.check(), work.metrics.exposition().decode()


async def test_the_check_passes_and_is_exported_as_metrics() -> None:
    net = env()
    for _ in range(6):  # the loss is transferred out of the loser's balance
        faults, shown = await checked(net)
        assert faults == ()
        assert "keeper_clearing_faults 0.0" in shown
        assert f"keeper_clearing_checked_view {net.snapshot.header.view}.0" in shown
        net.run(1)
        net.view()
    assert net.balance(HOUSE, A) > 0


BREAKS: list[tuple[Callable[[ClearingEnv], None], str]] = [
    (lambda net: net.chains[B].add_realised(ALICE, 1), "realised results sum to 1"),
    (
        lambda net: net.chains[A].set_balance(ALICE, net.token(A), 10**15),
        "the vault holds",
    ),
]


@pytest.mark.parametrize(("broken", "word"), BREAKS)
async def test_an_unbacked_unit_is_detected(
    broken: Callable[[ClearingEnv], None], word: str
) -> None:
    net = env()
    broken(net)
    net.view()
    faults, shown = await checked(net)
    assert any(word in text for text in faults)
    assert f"keeper_clearing_faults {len(faults)}.0" in shown


async def test_missing_tokens_are_a_fault_and_donations_are_not() -> None:
    net = env()
    faults, _ = await checked(net, stolen=1)
    assert ["the vault holds" in text for text in faults] == [True]
    faults, _ = await checked(net, stolen=-1)
    assert faults == ()


async def test_an_unreachable_chain_is_counted_and_the_other_sums_are_checked() -> None:
    net = env()
    faults, shown = await checked(net, down=True)
    assert faults == ()
    assert 'keeper_clearing_unread_total{chain="31501"} 4.0' in shown
    assert "keeper_clearing_checked_view 0.0" in shown
    net.chains[B].add_realised(ALICE, 1)
    net.view()
    faults, _ = await checked(net, down=True)
    assert faults


async def test_a_balance_is_compared_with_its_own_block_once_that_is_agreed():
    net = env()
    work = Monitored(net)
    net.chains[A].mine()
    assert await work.check(times=4, pause_s=READ_S / 4) == ()
    assert (work.tokens.reads, work.condition("conservation").state) == (1, State.UNKNOWN)
    net.deposit(ALICE, A, USD)
    net.view()
    assert await work.check(times=1) == (), "the later deposit is not missing from the reading"
    assert work.condition("conservation").state is State.OK
    work.clock.elapsed_s += 600
    assert work.condition("conservation").state is State.UNKNOWN
    assert "no view" in work.unchecked()


@pytest.mark.parametrize(("stolen", "result"), [(0, State.UNKNOWN), (1, State.BAD)])
async def test_an_unreadable_vault_is_reported_and_never_passes(stolen, result):
    work = Monitored(env(), stolen=stolen)
    await work.check()
    work.tokens.down = True
    await work.check()
    assert work.condition("conservation").state is result
    assert "refused" in work.unchecked()
    work.tokens.down = False
    work.tokens.stolen = 0
    await work.check()
    assert (work.condition("conservation").state, work.unchecked()) == (State.OK, "")


async def test_a_token_that_reverts_is_named_and_the_others_are_checked():
    net = env()
    (other,) = {token.address for token in net.setting.network.chain(A).tokens} - {net.token(A)}
    work = Monitored(net, stolen=1, reverting=other)
    assert len(await work.check()) == 1
    assert "balanceOf fails for" in work.unchecked()


async def test_readings_of_orphaned_blocks_prove_nothing_and_end_in_an_alert():
    work = Monitored(env(), stolen=1, orphaned=True)
    assert await work.check(pause_s=MAX_AGE_S / 2) == ()
    assert work.condition("conservation").state is State.UNKNOWN
    assert "for 60 minutes" in work.unchecked()


def tables_of(net: ClearingEnv):
    return {chain: model.table for chain, model in net.chains.items()}


@pytest.mark.parametrize("views_between", [1, 3])
def test_updated_sums_equal_those_of_all_accounts(views_between):
    net, legs, random = env(), LegSums(), Random(views_between)
    for _ in range(12):
        for _ in range(views_between):
            net.deposit(trader(random.randrange(1, 6)), random.choice((A, B)), 20 * USD)
            net.chains[B].add_realised(trader(random.randrange(1, 6)), random.randint(-9, 9) * USD)
            net.run(1)
        inputs = net.setting.network, tables_of(net), net.snapshot.state.rules
        assert clearing_sums(*inputs, legs) == clearing_sums(*inputs)


async def test_a_later_check_reads_only_changed_accounts_and_keeps_reporting_a_wrong_leg(
    monkeypatch,
):
    net, read = env(), set()
    work = Monitored(net)
    assert await work.check() == ()

    def wrong_legs(spec, records):
        legs = vault.legs(spec, records)
        read.update(legs)
        return {account: [replace(leg, size=leg.size + 1)] for account, (leg,) in legs.items()}

    net.deposit(trader(2), A, USD)
    net.view()
    monkeypatch.setattr(positions, "READERS", (wrong_legs,))
    for _ in range(2):
        (fault,) = await work.check()
        assert "accounts hold" in fault
    assert read == {trader(2)}
