"""The credit that an order requests, and the health that keepers see, before finality."""

from dataclasses import replace

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.flows.client import credit
from keeper.flows.client.account import MarginInputs
from keeper.flows.client.connection import Connection
from keeper.flows.client.keepers_view import view_of
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.settings.rules import NEWEST_RULE_SET, rules_of
from tests.support.clearing_model import (
    E8,
    ETH,
    NETWORK,
    UNIT,
    USD,
    USDC,
    A,
    B,
    address,
    chain_spec,
)
from tests.support.slow_finality import main_parameters

NEEDED, SPARE = 500 * USD, 200 * USD


def cash(dollars):
    return Leg(A, address(A, "Vault"), USDC, LegKind.COLLATERAL, dollars * USD)


def position(coins):
    return Leg(B, address(B, "Perps"), ETH, LegKind.PERP, coins * UNIT, -2_000 * coins * USD)


def account(legs, version=5, allowance=0):
    base = main_parameters(960)
    terms = {"confirmations": 5, "allowance": allowance * USD} if allowance else {}
    margin = replace(base.margin, chains=tuple(replace(row, **terms) for row in base.margin.chains))
    chains = tuple(replace(chain_spec(chain, version), finality_depth=480) for chain in (A, B))
    spec = replace(NETWORK, chains=chains, parameters=base.encode(), rule_set=NEWEST_RULE_SET)
    engine = Engine(Marks({USDC: E8, ETH: 2_000 * E8}, {}, margin, {A: 960, B: 960}, True))
    inputs = MarginInputs(None, tuple(legs), {}, engine, rules_of(NEWEST_RULE_SET))
    return Connection(spec, {}, bytes(20), None), inputs


@pytest.mark.parametrize(
    ("final", "allowance", "version", "wait_s", "has_full_spare"),
    [
        (20_000, 0, 5, 15, True),
        (20_000, 0, 4, 975, True),
        (3_600, 0, 5, 15, False),  # more would wait for the deposit
        (7_200, 0, 5, 15, False),  # more would block a hedge at the other venue
        (0, 0, 5, 975, True),
        (0, 50_000, 5, 25, True),
        (0, 3_600, 5, 25, False),
        (0, 1_000, 5, 975, True),
    ],
)
def test_spare_credit_never_lengthens_the_wait(
    monkeypatch, final, allowance, version, wait_s, has_full_spare
):
    connection, inputs = account([cash(20_000)], version, allowance)
    monkeypatch.setattr(credit, "lagging_legs", lambda *_: {A: [cash(final)]})
    plan = credit.plan_credit(connection, inputs, connection.chain(B), NEEDED, SPARE)
    assert (plan.wait_s, plan.limit == NEEDED + SPARE) == (wait_s, has_full_spare)
    assert plan.limit > NEEDED


def test_a_credit_that_lacks_collateral_is_expected_after_finality():
    connection, inputs = account([cash(400)])
    assert credit.plan_credit(connection, inputs, connection.chain(B), NEEDED).wait_s == 975


@pytest.mark.parametrize("version", [4, 5])
@pytest.mark.parametrize(
    ("newest", "counts"),
    [
        ([cash(50_000), position(30)], True),
        ([cash(10_000), position(12)], True),
        ([cash(10_000)], True),
        ([cash(10_000), position(-6)], True),
        ([cash(10_000), position(12), replace(position(0), venue=b"", quote=-6_000 * USD)], False),
    ],
    ids=["deposit", "reduction", "close", "other side", "reduction at a loss"],
)
def test_only_reported_answers_restore_the_keepers_health(version, newest, counts):
    view = view_of(*account(newest, version), {A: [cash(10_000)], B: [position(30)]})
    assert view.margin().healthy == view.is_healthy(view.engine) == (counts and version == 5)
