"""A 30 % price crash under the real clearing rules, with all positions closed and funds conserved.

Longs lose what shorts win. Bad debt is covered by the insurance fund, then by the winners pro rata.
Conservation is checked in every view.
"""

import random
from dataclasses import replace

import pytest

from keeper.margin.cover import CHARGE_AFTER_S
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.conservation import imbalances
from keeper.snapshot.clearing.transfer import TransferRule
from tests.support.models.clearing import (
    E8,
    ETH,
    HOUSE,
    INSURANCE,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    trader,
)

PAIRS = 400
PRICE = 2_000
BASE = Parameters.devnet([A, B])
PARAMETERS = replace(BASE, clearing=replace(BASE.clearing, netting_ticks=1, transfer_minimum=1))


def crowd(seed: int, fund: int, pairs: int = PAIRS) -> tuple[ClearingEnv, dict[bytes, int]]:
    """Return a model with equally sized longs and shorts, and each account's deposit in µUSD."""
    draw, net = random.Random(seed), ClearingEnv(rules=(TransferRule(),), parameters=PARAMETERS)
    deposits: dict[bytes, int] = {}
    for i in range(pairs):
        size = int(UNIT * 10 ** draw.uniform(-2, 1.5))
        notional = size * PRICE * USD // UNIT
        long, short = trader(2 * i), trader(2 * i + 1)
        for account, side, least in ((long, 1, 2), (short, -1, 1)):
            deposits[account] = notional * 10 // draw.randrange(10 * least, 200)
            net.deposit(account, draw.choice([A, B]), deposits[account])
            net.chains[B].set_position(account, ETH, side * size, -side * notional)
    net.deposit(INSURANCE, A, fund)
    deposits[INSURANCE] = fund
    net.view()
    return net, deposits


def checked_view(net: ClearingEnv) -> int:
    """Finalize a view, apply its decisions, check conservation, and return the decision count."""
    decisions = net.view().decisions
    for decision in decisions:
        net.bring(decision)
    tables = {chain: net.at(ref) for chain, ref in net.snapshot.cut.items()}
    seen = {chain: table for chain, table in tables.items() if table is not None}
    balances = {(c, t): net.moved.get((c, t), 0) for c in (A, B) for t in tokens(net, c)}
    assert imbalances(NETWORK, seen, net.snapshot.state.rules, balances) == ()
    return len(decisions)


def settle(net: ClearingEnv) -> None:
    quiet = 0
    for _ in range(60):
        quiet = 0 if checked_view(net) else quiet + 1
        if quiet == 3:
            break
    assert quiet == 3


def tokens(net: ClearingEnv, chain: int) -> list[bytes]:
    return [token.address for token in NETWORK.chain(net.chains[chain].id).tokens]


def has(net: ClearingEnv, account: bytes) -> int:
    return net.balance(account, A) + net.balance(account, B)


@pytest.mark.parametrize(
    ("seed", "fund", "pairs"),
    [
        (1, 300_000 * USD, PAIRS),
        (2, 10**7 * USD, 100),
        pytest.param(2, 10**7 * USD, PAIRS, marks=pytest.mark.long),
    ],
)
def test_funds_are_conserved_in_a_crash(seed: int, fund: int, pairs: int) -> None:
    net, deposits = crowd(seed, fund, pairs)
    net.prices[ETH] = PRICE * E8 * 70 // 100
    profits = {account: net.close(account) for account in deposits if account != INSURANCE}
    assert sum(profits.values()) == 0
    settle(net)
    net.pause(CHARGE_AFTER_S)  # an insolvent pool pays once its shortfall is final
    settle(net)
    bad_debt = sum(max(0, -deposits[account] - gain) for account, gain in profits.items())
    insured = fund - has(net, INSURANCE)
    won = {account: gain for account, gain in profits.items() if gain > 0}
    shared = sum(gain - (has(net, account) - deposits[account]) for account, gain in won.items())
    assert bad_debt > 100_000 * USD
    assert insured == min(fund, bad_debt)
    assert shared == bad_debt - insured  # the winners bear exactly what the fund could not cover
    assert (shared > 0) == (seed == 1)
    for account, gain in profits.items():
        if gain < 0:
            assert has(net, account) == max(0, deposits[account] + gain)
        assert has(net, account) >= 0
    assert has(net, HOUSE) == 0
    assert sum(has(net, account) for account in deposits) == sum(deposits.values())


def test_the_margin_engine_and_clearing_agree_on_the_bad_debt() -> None:
    net, deposits = crowd(3, 0)
    crashed = PRICE * E8 * 70 // 100
    prices = dict(net.prices) | {ETH: crashed}
    engine = Engine(Marks(prices, {}, PARAMETERS.margin, {A: 1, B: 1}))
    hole = 0
    for account in deposits:
        legs = net.snapshot.legs.get(account, ())
        rows = [(rate._replace(weight=10**6), *rest) for rate, *rest in engine.rows(legs)]
        hole += max(0, -engine.margin(rows).equity)  # before haircuts, like cash
    net.prices[ETH] = crashed
    profits = {account: net.close(account) for account in deposits if account != INSURANCE}
    assert hole == sum(max(0, -deposits[account] - gain) for account, gain in profits.items())
