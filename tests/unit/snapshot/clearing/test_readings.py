"""The cascade reading is the same whether it is updated from the parent view or computed anew."""

from dataclasses import dataclass, field, replace
from types import SimpleNamespace

import pytest

from keeper.margin.book import Book
from keeper.margin.breaker import GLOBAL_SCOPE, TripRule, chain_scope
from keeper.margin.readings import FinalityBroken, ScopePaused, ScopeUnpaused
from keeper.network.epoch.member import rules
from keeper.snapshot.breaker_levels import PAUSE_CHANGED_TOPIC
from keeper.snapshot.clearing import breakers
from keeper.snapshot.clearing.readings import cascade_of, finality_breaks, pauses
from keeper.snapshot.decisions import DecisionRule
from tests.support.models import logged_context
from tests.support.models.clearing import (
    ETH,
    NETWORK,
    SIXTH_NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    trader,
)


@dataclass(frozen=True, slots=True)
class Probe(DecisionRule):
    name: str = "probe"
    seen: list = field(default_factory=list)

    def derive(self, context, state):
        anew = replace(context, book=Book(context.engine.marks, context.legs))
        self.seen.append((cascade_of(context), cascade_of(anew)))
        return b"", ()


def test_the_incremental_cascade_reading_equals_a_fresh_one():
    probe = Probe()
    env = ClearingEnv(rules=(probe,))

    def hold(number, coins):
        size = coins * UNIT
        env.chains[B].set_position(trader(number), ETH, size, -env.value(ETH, size))
        env.view()

    for number in range(3):
        env.deposit(trader(number), A, 30_000 * USD)
        hold(number, 500 + 100 * number)
    hold(1, 900)
    env.prices[ETH] = env.prices[ETH] * 97 // 100
    env.view()
    hold(2, 0)
    assert [updated for updated, _ in probe.seen] == [fresh for _, fresh in probe.seen]
    assert len({fresh for _, fresh in probe.seen}) >= 5, "the changes move the reading"


def pauses_of(*changes):
    """Return the readings of version 6 after (chain, scope, is paused) were logged."""
    logs = (
        logged_context.log(chain, "Breaker", (PAUSE_CHANGED_TOPIC, scope), paused, 7)
        for chain, scope, paused in changes
    )
    return list(pauses(logged_context.context(*logs, network=SIXTH_NETWORK), ()))


def test_the_hub_pauses_any_scope_and_another_chain_only_itself():
    assert pauses_of((A, ETH, True)) == [ScopePaused(ETH)]
    assert pauses_of((A, ETH, True), (A, ETH, False)) == [ScopeUnpaused(ETH)]
    assert pauses_of((B, ETH, True), (B, GLOBAL_SCOPE, True)) == [ScopePaused(chain_scope(B))]


def test_at_most_64_pauses_of_a_chain_are_read():
    assert len(pauses_of(*((A, number.to_bytes(32), True) for number in range(70)))) == 64


@pytest.mark.parametrize(("witnesses", "broken"), [(1, 0), (2, 1)])
def test_finality_is_broken_once_more_than_f_members_see_another_cut_block(witnesses, broken):
    def seeing(*heads):
        seen = [SimpleNamespace(chain=c, number=n, hash=digest) for c, n, digest in heads]
        return SimpleNamespace(body=SimpleNamespace(heads=seen))

    honest = seeing((A, 5, b"cut"), (A, 7, b"other"), (B, 5, b"other"))
    observed = [honest] * 2 + [seeing((A, 5, b"other"), (A, 6, b"other"))] * witnesses
    cuts = {A: ((4, b"cut"), (5, b"cut"), (6, b"cut"))}
    breaks = finality_breaks(SimpleNamespace(observed=observed, faults=1), cuts)
    assert list(breaks) == [FinalityBroken(A, "2 keepers see another final block 5")] * broken


@pytest.mark.parametrize(("collateral", "trips"), [(400_000, False), (50_000, True)])
def test_only_simulated_bad_debt_trips_the_cascade_breaker(collateral, trips):
    env = ClearingEnv(rules=rules(NETWORK))
    env.deposit(trader(1), A, collateral * USD)
    env.chains[B].set_position(trader(1), ETH, 1_000 * UNIT, -2_000_000 * USD)
    env.view()
    board = breakers.decode(env.snapshot.state.rules["breakers"]).board
    assert (TripRule.CASCADE in {trip.rule for trip in board}) == trips
