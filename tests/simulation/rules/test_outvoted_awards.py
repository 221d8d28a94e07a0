"""An owner is liquidated at a frozen feed, with real contracts and 16 minutes to finality.

Before contract version 7, the venue closes at that feed, and the owner is charged its advantage.
"""

import pytest

from keeper.contracts.releases import CURRENT_VERSION
from tests.support.campaign.economy import HUB, LARGE
from tests.support.campaign.frozen_feed import OWNER, hedged, owner_gain
from tests.support.contracts import USD

NOTIONAL = 450_000


def liquidated(*, is_frozen):
    net = hedged(NOTIONAL, 6)
    net.jump(-0.1, is_frozen=is_frozen)
    net.execute_award(net.award())
    return net


@pytest.mark.parametrize(
    ("version", "move"),
    [(4, 0.1), (5, -0.1), (6, -0.15), (6, 0.1), (CURRENT_VERSION, -0.15), (CURRENT_VERSION, 0.1)],
)
def test_the_owner_ends_as_it_would_at_a_working_feed(version, move):
    frozen = hedged(NOTIONAL, version)
    expected = owner_gain(frozen.copy(), move, is_frozen=False)
    insurance = frozen.tokens(frozen.insurance)
    assert expected < 0
    assert owner_gain(frozen, move, is_frozen=True) == pytest.approx(expected, abs=1)
    assert frozen.tokens(frozen.insurance) >= insurance


@pytest.mark.parametrize(("move", "resumes"), [(0.03, True), (-0.03, True), (0.03, False)])
def test_a_move_before_the_execution_counts_as_at_a_working_feed(move, resumes):
    def gain(is_frozen):
        net = hedged(NOTIONAL, 6)
        net.jump(-0.1, is_frozen=is_frozen)
        award = net.award()
        net.jump(move, is_frozen=is_frozen and not resumes)
        net.execute_award(award)
        net.close_and_settle()
        return net.cash_out(*OWNER)

    assert gain(is_frozen=True) == pytest.approx(gain(is_frozen=False), abs=1)


def test_the_advantage_cannot_be_withdrawn_in_the_view_that_books_it():
    net = liquidated(is_frozen=True)
    net.jump(0, is_frozen=False)
    net.close(LARGE, "long")
    net.ask(HUB, "long", 60_000 * USD)  # it had $102,273, and has lost over $45,000
    net.let_pass(60)
    net.let_pass(3 * net.final_s)  # one view shows the award, the close and the credit's end
    net.settle()
    assert net.cash("long") == 0
    assert 40_000 < net.tokens(net.id("long")) < 57_273


def test_the_owner_has_no_credit_until_the_advantage_is_booked():
    def limit():
        return net.read(LARGE, "credit", net.id("long"))[0]

    net = liquidated(is_frozen=True)
    net.jump(0, is_frozen=False)
    net.let_pass(5)
    assert limit() == 0
    net.close_and_settle()
    net.credit(LARGE, "long", 10_000)
    net.wait()
    assert limit() > 0


def test_a_feed_that_lags_slightly_costs_no_credit():
    net = hedged(NOTIONAL, 6)
    net.jump(-0.08, is_frozen=False)
    net.jump(-0.015, is_frozen=True)
    net.execute_award(net.award())
    net.let_pass(5)
    assert net.auctions.awards[0].prices.was_outvoted
    assert net.read(LARGE, "credit", net.id("long"))[0] > 0


def test_a_loan_that_is_priced_with_the_execution_gets_no_part_of_the_charge():
    def gain(is_frozen):
        net = hedged(NOTIONAL, 6)
        net.lend(LARGE, "newcomer", 1_000_000)
        net.wait()
        net.jump(-0.1, is_frozen=is_frozen)
        net.execute_award(net.award())
        net.jump(0, is_frozen=False)
        net.let_pass(2 * net.final_s + 60)
        net.close_and_settle()
        net.leave(LARGE, "newcomer")
        net.settle()
        return net.tokens(net.id("newcomer"))

    assert gain(is_frozen=True) == pytest.approx(gain(is_frozen=False), abs=100)
