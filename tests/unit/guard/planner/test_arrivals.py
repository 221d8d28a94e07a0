"""Loans that share bridged funds reach their target, although their orders have a bound."""

from dataclasses import replace

import pytest

from keeper.common.units import PPM, USD
from keeper.guard.history import Usage
from keeper.guard.planner import PlannedAccount, plan
from keeper.guard.rescue import GuardSettings, RescueMethod
from tests.unit.guard.planner.sample_loans import (
    FAR,
    HERE,
    PENDING,
    REPAY,
    RICH,
    actions,
    decide,
    mixed_loan,
    token,
)

SETTINGS = GuardSettings(PPM, 1_500_000, 100_000 * USD)
TERMS = {"capacity": 10**12, "below_ppm": 1_250_000, "above_ppm": 1_600_000}
KEEPERS = replace(FAR, id="own", reserve="none", destination="the keeper's")
"""A keeper also offers the route of its own funds, even if it has none."""
SOURCES = replace(HERE, **TERMS), replace(FAR, destination="here", order=b"o", **TERMS), KEEPERS


def rescued(healths, local, *, swapped=False):
    """Run rounds with one new transfer each; return the health factors and the idle dollars.

    With `swapped`, a transfer is recorded for the other loan, as a second keeper may do.
    """
    debts = [160_000, 45_000][: len(healths)]
    held = [token("WETH", int(d * h / 0.8), 800_000) for d, h in zip(debts, healths, strict=True)]
    reserves, transit, begun = {"here": local * USD, "far": 120_000 * USD}, {}, set()
    for now in range(30):
        reserves["here"] += transit.pop(now, (0, 0))[1]
        accounts = [
            PlannedAccount(
                SETTINGS, mixed_loan([token("USDC", debt)], [held[at]]), SOURCES,
                Usage(
                    incoming=sum(amount for to, amount in transit.values() if to == at),
                    unfinished=PENDING if at in begun else None,
                ),
            )
            for at, debt in enumerate(debts)
        ]  # fmt: skip
        for at, decision in enumerate(plan(accounts, reserves)):
            for action in decision.actions:
                if action.source.method is REPAY:
                    debts[at] -= action.amount // USD
                elif now + 4 in transit:
                    continue
                else:
                    transit[now + 4] = 1 - at if swapped and not now else at, action.amount
                reserves[action.source.reserve] -= action.amount
                begun.add(at)
    return [round(one.state.health_ppm / PPM, 2) for one in accounts], reserves["here"] // USD


@pytest.mark.parametrize("local", [0, 3_000, 25_000])
@pytest.mark.parametrize(
    ("healths", "swapped", "expected"),
    [
        ([1.11], False, [1.5]),
        ([1.11, 1.10], False, [1.5, 1.5]),
        ([1.11, 1.10], True, [1.5, 1.5]),
        ([1.11, 1.20], False, [1.5, 1.2]),
    ],
)
def test_every_rescue_reaches_its_target_and_no_funds_stay_idle(healths, swapped, expected, local):
    after, idle = rescued(healths, local, swapped=swapped)
    assert after == expected
    assert idle < 100


def test_funds_that_were_held_back_are_used_when_the_transfer_is_overdue():
    reserves = {"here": 1_000 * USD, "far": 0}
    for incoming, expected in ((1_000 * USD, []), (0, [("here", 1_000)])):
        usage = Usage(incoming=incoming, unfinished=PENDING)
        assert actions(decide(1_185_000, SOURCES, usage, SETTINGS, reserves)) == expected


def test_the_last_dollars_are_not_bridged_at_half_their_value():
    decision = decide(1_110_000, SOURCES, None, SETTINGS, RICH | {"here": 0, "far": 5 * USD})
    assert not decision.actions
    assert "only $5.00 of bridged USDC" in decision.why


def test_the_last_dollars_are_used_near_liquidation():
    funds = RICH | {"here": 0, "far": 25 * USD}
    assert not decide(1_060_000, SOURCES, None, SETTINGS, funds).actions
    assert decide(1_040_000, SOURCES, None, SETTINGS, funds).actions


def test_the_last_dollars_delay_neither_a_sale_nor_a_larger_transfer():
    sale = replace(HERE, id="sale", method=RescueMethod.UNWIND, reserve="", threshold_ppm=830_000)
    sources = replace(HERE, fixed_cost=USD), sale
    decision = decide(1_040_000, sources, None, SETTINGS, RICH | {"here": 10 * USD})
    assert [name for name, _ in actions(decision)] == ["sale"]
    dust = Usage(incoming=6 * USD, pending=PENDING)
    decision = decide(1_040_000, SOURCES, dust, SETTINGS, RICH | {"here": 0})
    assert [name for name, _ in actions(decision)] == ["far"]


def test_a_transfer_brings_only_what_the_receiving_order_can_still_use():
    sources = [replace(one, shared_limits=(("order", 2_000 * USD),)) for one in SOURCES]
    decision = decide(1_110_000, sources, None, SETTINGS, RICH | {"here": 500 * USD})
    assert (actions(decision), decision.available) == ([("here", 500), ("far", 1_500)], 2_000 * USD)
