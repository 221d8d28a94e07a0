"""The node's runtime conservation check passes normally and detects each kind of imbalance."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from random import Random

import pytest

from keeper.chain.port import BlockRef
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.contracts.records import positions, vault
from keeper.network.status.invariants import ConservationMonitor
from keeper.snapshot.clearing.conservation import LegSums, clearing_sums
from tests.support.clearing_model import ETH, HOUSE, INSURANCE, UNIT, USD, A, B, ClearingEnv, trader

ALICE = trader(1)


@dataclass
class Tokens:
    """Fake token contracts that report vault balances, reduced by `stolen`."""

    env: ClearingEnv
    stolen: int = 0
    down: bool = False

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        assert data[:4] == keccak(b"balanceOf(address)")[:4]
        assert self.env.chains[at.chain].heads[at.number][0] == at.hash
        if self.down:
            raise RemoteFault(str(at.chain), Reason.MISSING_BLOCK)
        held = self.env.moved.get((at.chain, to), 0)
        return max(0, held - self.stolen).to_bytes(32, "big")


def env() -> ClearingEnv:
    net = ClearingEnv()
    net.deposit(ALICE, A, 1_000 * USD)
    net.deposit(INSURANCE, A, 100 * USD)
    net.request_credit(ALICE, 300 * USD)
    for decision in net.view().decisions:
        net.bring(decision)
    net.increase(ALICE, 2 * UNIT)
    net.view()
    net.prices[ETH] = net.prices[ETH] * 99 // 100
    net.close(ALICE)
    net.view()
    return net


async def checked(net: ClearingEnv, **broken: object) -> tuple[tuple[str, ...], str]:
    metrics = Metrics()
    tokens = Tokens(net, **broken)  # type: ignore[arg-type]  # the fields of Tokens
    work = ConservationMonitor(net.setting.network, {A: tokens, B: tokens}, metrics)
    tables = {chain: model.table for chain, model in net.chains.items()}
    faults = await work.check(net.snapshot, tables)
    return faults, metrics.exposition().decode()


async def test_the_check_passes_and_is_exported_as_metrics() -> None:
    net = env()
    for _ in range(6):  # the loss is transferred out of the loser's balance
        faults, shown = await checked(net)
        assert faults == ()
        assert "keeper_clearing_faults 0.0" in shown
        assert f"keeper_clearing_checked_view {net.snapshot.header.view}.0" in shown
        for decision in net.view().decisions:
            net.bring(decision)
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
    assert 'keeper_clearing_unread_total{chain="31501"} 2.0' in shown
    net.chains[B].add_realised(ALICE, 1)
    net.view()
    faults, _ = await checked(net, down=True)
    assert faults


async def test_balances_are_read_again_only_at_a_new_cut():
    net = env()
    tokens = Tokens(net)
    work = ConservationMonitor(net.setting.network, {A: tokens, B: tokens}, Metrics())
    tables = {chain: model.table for chain, model in net.chains.items()}
    assert await work.check(net.snapshot, tables) == ()
    tokens.stolen = 1
    assert await work.check(net.view(mine=False), tables) == ()
    assert await work.check(net.view(), tables) != ()


def tables_of(net: ClearingEnv):
    return {chain: model.table for chain, model in net.chains.items()}


@pytest.mark.parametrize("views_between", [1, 3])
def test_updated_sums_equal_those_of_all_accounts(views_between):
    net, legs, random = env(), LegSums(), Random(views_between)
    for _ in range(12):
        for _ in range(views_between):
            net.deposit(trader(random.randrange(1, 6)), random.choice((A, B)), 20 * USD)
            net.chains[B].add_realised(trader(random.randrange(1, 6)), random.randint(-9, 9) * USD)
            for decision in net.view().decisions:
                net.bring(decision)
        inputs = net.setting.network, tables_of(net), net.snapshot.state.rules
        assert clearing_sums(*inputs, legs) == clearing_sums(*inputs)


async def test_a_later_check_reads_only_changed_accounts_and_keeps_reporting_a_wrong_leg(
    monkeypatch,
):
    net, read = env(), set()
    work = ConservationMonitor(net.setting.network, dict.fromkeys((A, B), Tokens(net)), Metrics())
    assert await work.check(net.snapshot, tables_of(net)) == ()

    def wrong_legs(spec, records):
        legs = vault.legs(spec, records)
        read.update(legs)
        return {account: [replace(leg, size=leg.size + 1)] for account, (leg,) in legs.items()}

    net.deposit(trader(2), A, USD)
    net.view()
    monkeypatch.setattr(positions, "READERS", (wrong_legs,))
    for _ in range(2):
        (fault,) = await work.check(net.snapshot, tables_of(net))
        assert "accounts hold" in fault
    assert read == {trader(2)}
