"""An account's obligations: requirements, challenged exits, queued payments and pool shares."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.units import symbol
from keeper.contracts.records.positions import SystemAccount, pool_account, system_account
from keeper.margin.book import Book
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing import conservation, exit_challenge, transfer
from keeper.snapshot.clearing.outstanding import worst_requirement
from keeper.snapshot.clearing.pools.pool_value import deficits
from keeper.snapshot.queries.summary import account_of
from tests.support.models import margin_books
from tests.support.models.clearing import (
    CREDIT_LIFE_S,
    ETH,
    FOURTH_NETWORK,
    UNIT,
    USD,
    USDC,
    A,
    B,
    ClearingEnv,
    fields,
    trader,
)

ALICE, VENUE = trader(1), b"\x07" * 20


@pytest.mark.parametrize(("limit", "size", "owes"), [(0, 0, False), (USD, 0, True), (0, -1, True)])
def test_an_exit_is_challenged_for_a_credit_or_a_position_but_not_for_collateral(limit, size, owes):
    legs = Leg(B, VENUE, USDC, LegKind.COLLATERAL, USD), Leg(B, VENUE, ETH, LegKind.PERP, size)
    context = SimpleNamespace(
        legs={ALICE: legs}, parameters=Parameters.devnet((A, B)), pool_pays=bool
    )
    assert exit_challenge._has_obligations(context, ALICE, {(B, VENUE): limit}) is owes


def test_the_zero_account_takes_no_share_of_a_short_pool(monkeypatch):
    monkeypatch.setattr(transfer, "paying_value", lambda dollars: dollars * USD)
    clearing = SimpleNamespace(
        balances=SimpleNamespace(spendable=lambda *_: [100]),
        pool=b"pool",
        _in_flight={},
        spec=SimpleNamespace(id=B),
        context=SimpleNamespace(pool_pays=lambda _: True),
    )
    shares = transfer.VenueClearing._payouts(
        clearing, b"venue", {ALICE: 200 * USD, bytes(32): 200 * USD}
    )
    assert shares[ALICE] == 100 * USD


def worst(limit, leg_cost=0):
    parameters = replace(margin_books.parameters(), leg_cost=leg_cost)
    engine = Engine(Marks(margin_books.PRICES, {}, parameters, margin_books.AGES))
    return worst_requirement(engine, (), {(margin_books.CHAINS[0], VENUE): limit})


def test_only_a_credit_limit_of_zero_requires_no_margin():
    assert worst(0, USD) == 0 < worst(1, USD)


def test_a_credit_limit_requires_the_cost_of_one_leg_in_every_market():
    markets = len(margin_books.parameters().markets)
    assert worst(1_000 * USD, USD) - worst(1_000 * USD) == markets * USD


def test_queued_payments_are_summed_by_asset_without_unknown_tokens(env):
    for leaf, (token, amount) in enumerate([(env.token(B), 5), (env.token(B), 7), (VENUE, 9)]):
        event = "Queued(bytes32,bytes32,address,uint256,uint64)", [bytes([leaf]) * 32, ALICE]
        env.chains[B].log("Vault", *event, ["address", "uint256", "uint64"], token, amount, 0)
    tables = {chain: model.table for chain, model in env.chains.items()}
    assert conservation.clearing_sums(env.network, tables, {}).queued == {USDC: 12}


def with_expired_credits(sizes, **options):
    """Return a model in which Alice has 1,000 dollars, and positions whose credits have expired."""
    env = ClearingEnv(**options)
    env.deposit(ALICE, A, 1_000 * USD)
    for chain in sizes:
        env.request_credit(ALICE, 440 * USD // len(sizes), chain)
    env.run(1)
    for chain, size in sizes.items():
        env.increase(ALICE, size * UNIT, chain=chain)
    env.elapse(CREDIT_LIFE_S + 5)
    return env


def test_a_withdrawal_leaves_margin_for_one_side_of_a_hedge():
    withdrawn = 600
    env = with_expired_credits({A: 2, B: -2})
    free = account_of(env.view(), ALICE)["free_collateral_uusd"]
    assert withdrawn * USD <= free < (withdrawn + 200) * USD
    for dollars in (950, 600):
        env.request_withdraw(ALICE, A, dollars * USD)
        for decision in env.view().decisions:
            if decision.kind == "Release":
                env.bring(decision)
    assert env.balance(ALICE, A) == (1_000 - withdrawn) * USD
    env.close(ALICE, chain=B)
    assert env.view().margins[ALICE].healthy


def test_a_credit_of_zero_in_flight_hides_no_position():
    env = with_expired_credits({A: 4}, network=FOURTH_NETWORK)
    for chain, limit in {A: 0, B: 440 * USD}.items():
        env.request_credit(ALICE, limit, chain)
        env.view()
    in_flight = [d for d in env.snapshot.state.outstanding if d.fields[0] == ALICE]
    assert [decision.chain for decision in in_flight] == [A]


def test_a_granted_withdrawal_lowers_the_health_at_once():
    env = with_expired_credits({B: 2})
    env.request_withdraw(ALICE, A, 500 * USD)
    (release,) = (one for one in env.view().decisions if one.kind == "Release")
    assert env.view().margins[ALICE].equity == pytest.approx(500 * USD, rel=0.01)
    env.bring(release)
    assert env.view().margins[ALICE].equity == pytest.approx(500 * USD, rel=0.01)


def test_insurance_pays_no_debt_that_an_undelivered_withdrawal_covers():
    env = with_expired_credits({B: 2})
    insurance = system_account(env.network, SystemAccount.INSURANCE)
    env.deposit(insurance, A, 1_000 * USD)
    env.request_withdraw(ALICE, A, 500 * USD)
    assert "Release" in {one.kind for one in env.view().decisions}
    env.chains[B].set_position(ALICE, ETH, 2 * UNIT, -4_800 * USD)
    env.close(ALICE)
    env.run(16)
    assert (env.balance(ALICE, A), env.balance(insurance, A)) == (500 * USD, 1_000 * USD)


def test_a_debt_that_transfers_can_collect_is_no_deficit():
    env, weth = ClearingEnv(), symbol("WETH")
    marks = Marks(dict.fromkeys((ETH, weth), 2_000 * 10**8), {}, env.parameters.margin, {B: 0})
    held = Leg(B, VENUE, weth, LegKind.COLLATERAL, 10**18)  # it pays $1,900
    book = Book(marks, {ALICE: (Leg(B, VENUE, ETH, LegKind.PERP, 0, -1_900 * USD), held)})
    assert not deficits(env.network, env.parameters, book)[ALICE]


def test_a_pools_credit_counts_a_debtors_ether_as_transfers_take_it():
    def pool_credit(amount, asset):
        env = ClearingEnv()
        env.bond_members()
        pool = pool_account(env.network, B)
        env.deposit(pool, B, 100_000 * USD)
        env.deposit(ALICE, B, amount, symbol(asset))
        env.chains[B].set_position(ALICE, ETH, UNIT, -5_000 * USD)
        env.view(skip=env.parameters.clearing.netting_ticks)
        issued = (fields(decision) for decision in env.sealed if decision.kind == "Credit")
        return next(limit for account, limit, *_ in issued if account == pool)

    assert pool_credit(10**18, "WETH") == pool_credit(1_980 * USD, "USDC")
    assert pool_credit(10**18, "WETH") > pool_credit(1_890 * USD, "USDC")
