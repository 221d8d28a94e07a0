"""The borrowing fee: its rate, its collection, and what it costs members."""

from dataclasses import replace

import pytest

from keeper.contracts.records.ledger import decode
from keeper.margin.borrowing import RateCurve
from keeper.network.status.pools import pool_status
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.conservation import imbalances
from keeper.snapshot.clearing.pools import borrowing
from keeper.snapshot.queries.account_cover import account_cover
from keeper.snapshot.types import NO_BOOK
from tests.support.models.clearing import (
    E8,
    ETH,
    HOUSE,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    trader,
)

BASE = Parameters.devnet([A, B])
ALICE, LENA, HOUR_S = trader(1), trader(100), 3_600
HOURLY = 20_000 * USD * 0.6 / 8_760
"""The highest fee of a position that `hold` opens."""


def run(env, seconds=0, views=12):
    """Let time pass, then decide views, deliver their decisions and check the sums."""
    env.pause(seconds)
    for _ in range(views):
        env.run(1)
        tables = {chain: model.table for chain, model in env.chains.items()}
        assert not imbalances(NETWORK, tables, env.snapshot.state.rules)


def hold(env, account, side=1):
    env.deposit(account, A, 10_000 * USD)
    env.chains[B].set_position(account, ETH, side * 10 * UNIT, -side * 20_000 * USD)


def skip_the_rise(env):
    """Set the highest rate, which a fully used pool reaches only after 12 hours."""
    state, before = env.snapshot.state, ledger(env)
    risen = {**before.borrowing, B: replace(before.borrowing[B], rate_ppm=600_000)}
    states = {**state.rules, "transfer": replace(before, borrowing=risen).encode()}
    env.snapshot = replace(env.snapshot, state=replace(state, rules=states))


def fully_used(parameters=BASE):
    """Return a fully used pool whose rate has already risen to the highest."""
    env = ClearingEnv(parameters=parameters)
    env.bond_members()
    env.deposit(HOUSE, A, 10_000 * USD)
    hold(env, ALICE)  # it reserves half of its value
    run(env)
    skip_the_rise(env)
    return env


def paid(env, account=ALICE):
    return 10_000 * USD - env.balance(account, A)


def ledger(env):
    return decode(env.snapshot.state.rules["transfer"])


def test_the_rate_rises_slowly_up_to_the_kink_and_steeply_above_it():
    rates = map(RateCurve.of(BASE.clearing).rate_ppm, (0, 400_000, 800_000, 900_000, 10**6))
    assert list(rates) == [0, 60_000, 120_000, 360_000, 600_000]


@pytest.mark.slow
def test_each_part_of_a_period_costs_the_rate_of_its_time():
    env = fully_used()
    env.deposit(HOUSE, A, 17_778 * USD)
    run(env, HOUR_S // 2)
    index = ledger(env).borrowing[B]
    assert (paid(env), index.rate_ppm, index.yield_ppm) == (0, 60_000, 43_199)
    run(env, HOUR_S // 2)
    assert paid(env) == pytest.approx(HOURLY / 2 + HOURLY / 20, rel=0.01)
    assert env.balance(HOUSE, A) == 27_778 * USD + paid(env)


@pytest.mark.slow
def test_a_collection_charges_few_accounts_at_a_time_and_each_once_despite_restarts(monkeypatch):
    monkeypatch.setattr(borrowing, "MAX_CHARGED", 2)
    env, accounts = fully_used(), [trader(number) for number in range(1, 7)]
    for account in accounts[1:]:
        hold(env, account, side=-1)
    run(env, HOUR_S, views=1)
    assert sum(paid(env, account) > 0 for account in accounts) == 2
    for _ in range(5):
        env.snapshot = replace(env.snapshot, book=NO_BOOK, cache=None)
        run(env, views=4)
    assert [paid(env, account) for account in accounts] == [pytest.approx(HOURLY, rel=0.01)] * 6
    assert not ledger(env).borrowing[B].collecting


@pytest.mark.slow
def test_the_fee_leads_to_a_liquidation_but_not_to_a_bad_debt():
    env = fully_used()
    for _ in range(2):
        run(env, 8_760 * HOUR_S)
    assert env.snapshot.margins[ALICE].equity >= 0
    assert [task.target.account for task in env.competition.tasks] == [ALICE]


@pytest.mark.slow
def test_small_fees_count_at_once_and_are_transferred_together_or_after_the_close():
    chains = tuple(replace(chain, transfer_minimum=400_000) for chain in BASE.margin.chains)
    env = fully_used(parameters=replace(BASE, margin=replace(BASE.margin, chains=chains)))
    equity = env.snapshot.margins[ALICE].equity
    for hours in range(1, 10):
        run(env, HOUR_S, views=4)
        assert equity - env.snapshot.margins[ALICE].equity == pytest.approx(
            hours * HOURLY, rel=0.01
        )
    assert (ledger(env).nonce, paid(env)) == (1, pytest.approx(8 * HOURLY, rel=0.01))
    env.close(ALICE)
    run(env)
    assert (ledger(env).nonce, paid(env)) == (2, pytest.approx(9 * HOURLY, rel=0.01))


@pytest.mark.slow
def test_a_lender_keeps_earning_on_the_part_that_is_a_traders_open_loss(env):
    env.deposit(LENA, A, 50_000 * USD)
    env.request_pool(LENA, lend=50_000 * USD)
    run(env, views=24)
    hold(env, ALICE)
    env.prices[ETH] = 1_250 * E8  # the loss of $7,500 exceeds the $6,250 that the position reserves
    env.request_pool(LENA, part=10**6)
    run(env, views=24)
    skip_the_rise(env)
    run(env)
    assert (env.balance(LENA, A), ledger(env).borrowing[B].rate_ppm) == (50_000 * USD, 600_000)
    assert ledger(env).borrowing[B].yield_ppm == 600_000 * 20_000 // 7_500  # on the entry cost
    run(env, HOUR_S)
    env.close(ALICE)
    run(env, views=24)
    assert env.balance(LENA, A) - 57_500 * USD == pytest.approx(HOURLY, rel=0.01)
    assert not ledger(env).pool_shares[B].lenders


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("borrowing_kink_ppm", 0),
        ("borrowing_kink_ppm", 10**6),
        ("borrowing_max_rate_ppm", 100_000),
        ("borrowing_max_rate_ppm", 3 * 10**6),
        ("borrowing_period_s", 0),
    ],
)
def test_the_parameters_need_possible_values(name, value):
    raw = replace(BASE, clearing=replace(BASE.clearing, **{name: value})).encode()
    with pytest.raises(ValueError, match=name):
        Parameters.decode(raw)


@pytest.mark.slow
def test_the_rate_rises_four_points_an_hour_with_a_warning_and_falls_at_once(env):
    env.bond_members()
    env.deposit(HOUSE, A, 10_000 * USD)
    run(env)
    hold(env, ALICE)
    for hours, percent, target in (
        (24, 12, 600_000),
        (1, 16, 600_000),
        (10, 56, 600_000),
        (2, 60, None),
    ):
        run(env, hours * HOUR_S, views=4)
        pool = pool_status(B, ledger(env), BASE, None, {})
        assert (pool.borrowing_rate_ppm // 10_000, pool.target_rate_ppm) == (percent, target)
        book, states = env.snapshot.book, env.snapshot.state.rules
        warnings = account_cover(book, states, ALICE, 0)["warnings"]
        assert ("to 60.00 % a year within 12 hours" in str(warnings)) == bool(target)
    env.deposit(HOUSE, A, 17_778 * USD - paid(env))
    run(env, views=4)
    assert ledger(env).borrowing[B].rate_ppm == 60_000


def test_short_steps_add_up_to_the_whole_rise():
    curve = RateCurve(800_000, 120_000, 120_012)
    assert sum(curve.rise_ppm(second, second + 1) for second in range(HOUR_S)) == 1


def test_an_open_loss_counts_as_used_although_no_lender_waits(env):
    env.prices[ETH] = 1_250 * E8
    env.deposit(HOUSE, A, 50_000 * USD)
    hold(env, ALICE)
    run(env)
    assert ledger(env).borrowing[B].reserved == 7_500 * USD
