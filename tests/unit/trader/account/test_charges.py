"""The statement counts what keepers will charge for a liquidation at an outvoted feed."""

import pytest

from keeper.snapshot.queries.objects import AwardCharge
from keeper.trader.account.sealed import checked_charges
from tests.support.models.clearing import UNIT, USD, B
from tests.support.models.statements import cash, connection_to, position, statement_of


def award(seen, size, dollars, is_counted=True):
    return AwardCharge(B, "ETH-USD", seen * UNIT, size * UNIT, dollars * USD, is_counted)


def after(held, *charges, final=10):
    legs = [cash(5_000), *([position(held)] if held else [])]
    return statement_of(legs, [cash(5_000), position(final)], keeper="keeper", charges=charges)


@pytest.mark.parametrize("side", [1, -1])
@pytest.mark.parametrize(("held", "dollars"), [(10, 0), (12, 0), (8, 400), (6, 800), (0, 800)])
def test_an_award_is_charged_as_far_as_its_position_is_closed(side, held, dollars):
    plain = after(side * held, final=side * 10)
    charged = after(side * held, award(side * 10, 4, 800), final=side * 10)
    assert plain.state.equity_uusd - charged.state.equity_uusd == dollars * USD
    assert sum(one.amount_uusd for one in charged.state.charges) == dollars * USD


@pytest.mark.parametrize(
    ("second", "dollars"),
    [(award(10, 4, 800), 800), (award(10, 5, 1_000), 1_000), (award(6, 3, 600), 1_400)],
)
def test_no_size_is_charged_twice(second, dollars):
    charges = after(3, award(10, 4, 800), second).state.charges
    assert sum(one.amount_uusd for one in charges) == dollars * USD


@pytest.mark.parametrize("is_counted", [False, True])
def test_the_keepers_health_has_only_a_charge_that_they_count(is_counted):
    plain, charged = after(6), after(6, award(10, 4, 100, is_counted))
    difference = plain.keepers_margin().equity - charged.keepers_margin().equity
    assert difference == 100 * USD * is_counted


@pytest.mark.parametrize("wrong", [award(10, 4, -800), award(10, 0, 800), award(10, 4, 2**200)])
def test_an_impossible_charge_makes_an_answer_unusable(wrong):
    with pytest.raises(ValueError, match="impossible"):
        checked_charges(connection_to().spec, [wrong])
