"""A lender's transfer that is not final changes neither the price of shares nor the breakers."""

import pytest

from keeper.contracts.records.ledger import decode
from keeper.snapshot.clearing import breakers
from keeper.snapshot.clearing.transfer import TransferRule
from tests.support.models.clearing import BTC, ETH, USD, A, B, ClearingEnv, trader

LENA, LEO = trader(2), trader(3)
STAKE, ALL = 1_000_000 * USD, 10**6


def run(env, *, transfers=True):
    """Decide some views, and return the transfers that were not delivered."""
    held = []
    for _ in range(12):
        for decision in env.view().decisions:
            if decision.kind == "Transfer" and not transfers:
                held.append(decision)
            elif decision.kind in ("Transfer", "Credit"):
                env.bring(decision)
    return held


def lend(env, account, amount=STAKE):
    env.deposit(account, A, amount)
    env.request_pool(account, lend=amount)


def funded_pool(has_traded, *rules):
    env = ClearingEnv(rules=(*rules, TransferRule()))
    if has_traded:
        env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    lend(env, LENA)
    run(env)
    return env


@pytest.mark.parametrize("has_traded", [False, True])
def test_a_deposit_in_flight_buys_only_its_own_value(has_traded):
    env = funded_pool(has_traded)
    lend(env, LEO, STAKE * 99 // 100)
    assert run(env, transfers=False)
    shares = decode(env.snapshot.state.rules["transfer"]).pool_shares[B]
    assert shares.unqueued_value(LENA, STAKE * 199 // 100) == pytest.approx(STAKE, abs=9)
    assert LEO in shares.lenders


@pytest.mark.parametrize("has_traded", [False, True])
@pytest.mark.parametrize("in_flight", ["deposit", "withdrawal"])
def test_a_leaving_lender_gets_its_share_whatever_is_in_flight(has_traded, in_flight):
    env = funded_pool(has_traded)
    lend(env, LEO)
    if in_flight == "withdrawal":
        run(env)
        env.request_pool(LEO, part=ALL)
    held = run(env, transfers=False)
    env.request_pool(LENA, part=ALL // 2)
    for transfer in held + run(env, transfers=False):
        env.bring(transfer)
    run(env)
    assert env.balance(LENA, A) == pytest.approx(STAKE // 2, abs=9)


def test_lending_a_whole_balance_trips_no_breaker():
    env = funded_pool(True, breakers.BreakerRule())
    lend(env, LEO)
    run(env, transfers=False)
    assert env.snapshot.margins[LEO].equity < -env.parameters.breakers.bad_debt_begin
    assert not breakers.decode(env.snapshot.state.rules["breakers"]).board


def test_lenders_wait_until_some_market_has_a_price():
    env = ClearingEnv(rules=(TransferRule(),))
    prices = {market: env.prices.pop(market) for market in (ETH, BTC)}
    lend(env, LENA)
    assert not run(env, transfers=False)
    env.prices |= prices
    assert run(env, transfers=False)
