"""A tripped breaker restricts the rules even if no contract has its level, as on Bitcoin."""

from dataclasses import replace

import pytest

from keeper.margin.breaker import GLOBAL_SCOPE, RestrictedAction, TripRule, chain_scope
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.snapshot.clearing.breakers import BreakerRule
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.committee import approvals
from tests.simulation.margin.breaker_model import BreakerEnv, graded
from tests.support.models.clearing import ETH, NETWORK, UNIT, USD, A, B, fields, trader

ALICE, BOB = trader(1), trader(2)
VAULT_ONLY = replace(NETWORK.chain(B), contracts=(("Vault", NETWORK.chain(B).vault),))
WITHOUT_BREAKER = replace(NETWORK, chains=(NETWORK.chain(A), VAULT_ONLY))


def started(network=WITHOUT_BREAKER):
    env = BreakerEnv(rules=(BreakerRule(), ReleaseRule()), network=network)
    env.deposit(ALICE, B, 1_000 * USD)
    env.chains[A].set_position(ALICE, ETH, UNIT, -2_000 * USD)
    env.view()
    return env


def releases(env):
    env.request_withdraw(ALICE, B, 500 * USD)
    return any(decision.kind == "Release" for decision in env.view().decisions)


def pause(env):
    env.approvals = {approvals.pause(B)}


def bad_debt(env):
    env.chains[A].set_position(BOB, ETH, UNIT, -9_000 * USD)


def price_spike(env):
    env.prices[ETH] *= 2


def reorg(env):
    env.forged, env.forgers = (replace(env.chains[B].head(), hash=b"\xff" * 32),), 2


@pytest.mark.parametrize("incident", [pause, bad_debt, price_spike, reorg])
@pytest.mark.parametrize("network", [WITHOUT_BREAKER, NETWORK], ids=["no contract", "no slot"])
def test_a_trip_stops_releases_in_its_first_view(monkeypatch, network, incident):
    if network is NETWORK:
        monkeypatch.setitem(MAX_IN_FLIGHT, "BreakerChange", 0)
    env = started(network)
    incident(env)
    assert not releases(env)


def test_the_governor_lifts_each_curse_of_a_chain_without_a_breaker_on_the_hub():
    env, key = started(), (chain_scope(B), RestrictedAction.SIGN)
    for nonce in (1, 2):
        reorg(env)
        (change,) = env.view().decisions
        assert (change.chain, *fields(change)) == (A, *key, 3, nonce, 0)
        env.forgers = 0
        assert not releases(env)
        env.tell(change)
        assert not releases(env)
        assert TripRule.CURSE in env.rules_of()
        graded(env.chains[A], *key, 0, nonce, 0)
        assert releases(env)
        env.bring(env.sealed[-1])
        env.deposit(ALICE, B, 500 * USD)


def test_the_governor_lifts_the_actions_of_a_curse_one_by_one():
    env = started(NETWORK)
    reorg(env)
    changes, env.forgers = env.view().decisions, 0
    assert len(changes) == len(RestrictedAction)
    for change in changes:
        env.tell(change)
    for action in RestrictedAction:
        assert env.view().decisions == ()
        graded(env.chains[B], GLOBAL_SCOPE, action, 0, 1, 0)
    assert releases(env)


def test_an_earlier_lift_does_not_end_a_curse_that_waits_for_a_slot(monkeypatch):
    env = started(NETWORK)
    graded(env.chains[B], GLOBAL_SCOPE, RestrictedAction.SIGN, 0, 1, 0)
    with monkeypatch.context() as patch:
        patch.setitem(MAX_IN_FLIGHT, "BreakerChange", 0)
        reorg(env)
        env.view()
    env.forgers = 0
    assert [fields(change)[2] for change in env.view().decisions] == [3] * len(RestrictedAction)
