"""The keeper's tokens on other chains: routes that cannot be used, their checks and their time."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.chain.gas_estimates import CallKind
from keeper.common.units import symbol
from keeper.guard.rescue import GuardedAccount
from keeper.guard.sources.keeper_funds import keep_for
from keeper.guard.sources.own_bridge import OwnBridge
from keeper.guard.sources.own_funds import OwnFunds
from keeper.venues.loans.balances import KEPT_S
from keeper.venues.loans.position import Position, TokenPosition
from tests.support.guard.loan_sources import SourceEnv
from tests.support.guard.memory_chains import AWAY, HOME, SETTINGS, TERMS, USDC, MemoryBridge

DEBT = TokenPosition(USDC, "USDC", 6, 10**9, 10**8)
POSITION = Position(bytes(20), HOME, 1_200_000, (DEBT,), ())


@pytest.fixture
def env():
    return SourceEnv([MemoryBridge()])


def transfer(env, position=POSITION):
    (offer,) = env.offers(OwnBridge(env.services), position)
    return offer


def test_a_route_is_unusable_until_it_was_checked(env):
    terms = transfer(env).terms
    assert (terms.capacity, terms.unusable) == (0, "it was not checked yet")


@pytest.mark.parametrize(
    ("urgent_s", "warned_s", "unusable_s", "checks"),
    [
        (90, range(0), range(0), [0, 60]),
        (90, range(15), range(0), [0, 10, 20, 80]),
        (0, range(0), range(70), [0, 10, 20, 30, 40, 50, 63, 79]),
        (60, range(60), range(60, 90), [0, 10, 20, 30, 40, 50, 63, 73, 83]),
    ],
    ids=["usable", "a warning", "unusable", "unusable after a warning"],
)
async def test_a_route_with_a_problem_is_checked_again_soon(
    env, monkeypatch, urgent_s, warned_s, unusable_s, checks
):
    times = []

    async def check_routes(_, requests, *__, **___):
        times.append(now := env.clock.elapsed_s)
        reason, warning = "paused" * (now in unusable_s), "dear" * (now in warned_s)
        return [SimpleNamespace(reason=reason, warning=warning, token_in=USDC)] * len(requests)

    monkeypatch.setattr("keeper.guard.loans.quotes.check_routes", check_routes)
    env.routes.keep_checked(env.routes.routes[0])
    env.hold(AWAY, tokens={USDC: 1}, read_at=0)
    for env.clock.elapsed_s in range(90):
        if env.clock.elapsed_s < urgent_s:
            env.balances.poll_faster()
        await env.routes.refresh()
    assert times == checks


async def test_a_route_is_checked_at_once_when_its_first_gas_arrives(env, monkeypatch):
    async def check_routes(*_, **__):
        reason = "" if env.balances.funds[AWAY].native else "no gas"
        return [SimpleNamespace(reason=reason, warning="", token_in=USDC)]

    monkeypatch.setattr("keeper.guard.loans.quotes.check_routes", check_routes)
    env.routes.keep_checked(route := env.routes.routes[0])
    for wei, reason in ((0, "no gas"), (10**18, "")):
        env.hold(AWAY, native=wei, read_at=0)
        await env.routes.refresh()
        assert route.quote.reason == reason


def test_a_route_for_another_token_of_the_same_name_is_listed_as_unusable(env):
    terms = transfer(env, replace(POSITION, debts=(replace(DEBT, token=b"\x99" * 20),))).terms
    assert terms.capacity == 0
    assert "but the debt is in" in terms.unusable


def test_an_allowed_origin_that_no_bridge_serves_is_named(env):
    allowed = (AWAY, symbol("DAI")), (HOME, symbol("USDC"))
    env.account = GuardedAccount(bytes(20), "market", SETTINGS, allowed)
    terms = transfer(env).terms
    assert terms.name.startswith("DAI from")
    assert terms.unusable == "no configured bridge delivers it as a token that the account owes"


@pytest.mark.parametrize(
    ("can_call", "seconds", "steps"), [(True, 20, ()), (False, 24, (CallKind.BRIDGE_DELIVERY,))]
)
def test_a_transfer_needs_a_delivery_and_a_repayment_unless_it_repays_on_arrival(
    env, can_call, seconds, steps
):
    env.routes.routes[0].quote = SimpleNamespace(
        reason="", terms=TERMS, can_call=can_call, capacity=10**9, min_amount=0, seconds=20,
        balance=10**9,
    )  # fmt: skip
    offer = transfer(env)
    assert (offer.terms.seconds, offer.terms.repays_on_arrival) == (seconds, can_call)
    assert (offer.steps, offer.origin_gas.chain) == (steps, AWAY)


def test_a_guarded_loan_keeps_its_limit_from_the_accounts_other_users(env):
    env.hold(HOME, tokens={USDC: 100 * 10**6})
    env.hold(AWAY, tokens={USDC: 10**12})
    offers, balances = [*env.offers(OwnFunds(env.services), POSITION), transfer(env)], env.balances
    keep_for(balances, env.reading.loans[env.account.key], offers)
    kept = [balances.reservations.reserved(chain, 0)[USDC] for chain in (HOME, AWAY)]
    assert kept == [100 * 10**6, DEBT.amount - 100 * 10**6]
    assert not balances.reserved(HOME), "the guard itself may use it"
    env.clock.elapsed_s = KEPT_S
    assert not balances.reservations.reserved(HOME, 0)
