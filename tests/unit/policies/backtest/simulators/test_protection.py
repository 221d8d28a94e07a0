"""A backtest of protection policies: its accounts, its misses, and a keeper's recorded auctions."""

import pytest
from msgspec.structs import replace

import policies
from keeper.common.formulas.standby import NOTICE_S, RENEWAL_S, fill_fee, request_amount
from keeper.common.units import PPM
from policies.api import COLLATERAL, DEBT, Account, Act, Answer, Kind, Leg, Skip, Wide, pack_legs
from policies.authoring.check import find_unexecutable_act, shifted
from policies.backtest import report
from policies.backtest.simulators.protection import RETURN_MS, ProtectionSimulator
from policies.backtest.trial import Settings
from policies.data.initial_state import CHAIN, ETH, POOL, PRICE_UNIT, USDC, generate_view
from policies.data.sources import Opening
from policies.protection import Protection
from policies.records.folder import RecordFolder
from policies.records.format import Awarded, RecordedBid, Viewed
from policies.testing import make_duty, make_view

USD, DAY_S = 10**6, 86_400
PREMIUM, PENALTY = 3_300_000, 300 * USD
"""Of a loan of 100,000 USD, whose order has a budget of 30,000."""


class Day:
    """Loans of 100,000 USD against 100 ETH, whose health factor is the price × 0.000825."""

    def __init__(self, loans=1, funds=50_000, rival_ppm=0, **settings):
        legs = [
            Leg(CHAIN, POOL, ETH, COLLATERAL, 100 * 10**18, 0, 0),
            Leg(CHAIN, POOL, USDC, DEBT, 100_000 * USD, 0, 0),
        ]
        start = generate_view(2_000 * PRICE_UNIT, at_ms=0, accounts=0, seed=1)
        start = replace(
            start,
            accounts=tuple(
                Account(bytes([n]) * 32, 0, 0, 0, 0, 0, pack_legs(legs)) for n in range(loans)
            ),
            inventory=(replace(start.inventory[0], available=Wide(funds * USD)),),
        )
        self.simulator = ProtectionSimulator("it", start, Settings(rival_ppm=rival_ppm, **settings))
        self.score = self.simulator.score

    def at(self, second, price=2_000, rebate=None):
        """Return the view at a time, after bidding a rebate for every duty in auction."""
        view = self.simulator.view(second * 1000, ((ETH, price * PRICE_UNIT),))
        offered = [] if rebate is None else [duty for duty in view.duties if duty.auctioned]
        bids = tuple(Act(duty.order, rebate, Wide(0), 0, "") for duty in offered)
        self.simulator.apply_decisions(view, bids)
        return view


def test_a_served_duty_earns_the_premium_less_the_second_bid_and_is_auctioned_again():
    day = Day(rival_ppm=500_000)
    rival = (PREMIUM - 30_000 * 55) // 2
    day.at(0, rebate=PREMIUM)
    (held,) = day.at(DAY_S - RENEWAL_S).duties
    assert (held.held, held.auctioned, held.premium) == (True, False, PREMIUM - rival)
    (renewal,) = day.at(DAY_S, rebate=rival - 1).duties
    assert (renewal.held, renewal.auctioned, renewal.start_ms) == (True, True, held.end_ms)
    assert day.score.net == 0
    assert day.at(DAY_S + NOTICE_S).duties == ()
    score = day.simulator.finish()
    assert (score.tasks, score.duties, score.lost, score.win_ppm) == (2, 1, 1, PPM // 2)
    assert score.net == score.premiums == PREMIUM - rival


def test_a_rescue_fronts_the_contracts_amount_and_is_repaid_later_with_its_fee():
    day = Day()
    day.at(0, rebate=0)
    view = day.at(60, price=1_300)
    debt = 100_000 * USD
    amount = request_amount(debt, debt, 1_072_500, 1_250_000, minimum=0, unspent=debt)
    assert amount // USD == 14_200
    assert view.inventory[0].available == 50_000 * USD - amount
    assert (view.duties[0].health_ppm, view.duties[0].budget) == (1_250_000, 30_000 * USD - amount)
    score = day.score
    assert (score.executed, score.volume, score.fees) == (1, amount, fill_fee(amount, 3_000))
    (funds,) = day.at(60 + RETURN_MS // 1000, price=1_300).inventory
    assert funds.available == 50_000 * USD + score.fees - score.paid
    day.simulator.finish()
    assert score.premiums == PREMIUM * (60 + RETURN_MS // 1000 - NOTICE_S) // DAY_S
    assert score.net == score.premiums + score.fees - score.gas - score.paid


@pytest.mark.parametrize(
    ("settings", "misses"), [({"funds": 20_000}, 1), ({"no_show_ppm": PPM}, 2), ({}, 0)]
)
def test_a_miss_costs_the_penalty_and_the_premium_and_opens_a_new_auction(settings, misses):
    day = Day(loans=2, **settings)
    day.at(0, rebate=0)
    view = day.at(60, price=1_300)
    assert sum(duty.auctioned and not duty.held for duty in view.duties) == misses
    score = day.simulator.finish()
    assert (score.no_shows, score.penalties) == (misses, misses * PENALTY)
    assert score.premiums == (2 - misses) * (PREMIUM * (60 - NOTICE_S) // DAY_S)


def test_a_request_before_the_duty_starts_or_beyond_the_budget_is_no_miss():
    day = Day(funds=0)
    day.at(0, rebate=0)
    assert day.at(NOTICE_S - 1, price=1_000).duties[0].budget == 0
    day.at(60, price=900)
    assert day.score.no_shows == 0


def test_a_keeper_guards_no_more_than_its_bond_and_a_negative_rebate_is_no_bid():
    day = Day(loans=40)
    day.at(0, rebate=-1)
    assert (day.score.duties, day.score.refused) == (0, 40)
    day.at(1, rebate=0)
    assert day.score.duties == 1_000_000 // 30_000


def test_accounts_without_a_loan_to_protect_are_refused():
    with pytest.raises(ValueError, match="no account has a loan of USDC"):
        Day(loans=0)


@pytest.mark.slow
def test_the_built_in_policy_misses_nothing_in_a_crash_but_one_that_expects_less_does():
    class Careless(Protection):
        def __init__(self, config):
            super().__init__(replace(config, crash_ppm=20_000))

    results = policies.run(
        "sample", Protection, Careless, opening=Opening(60, 1, 60), start="2000-01-01T11:50",
        end="2000-01-01T13:00", settings=Settings(funds=10_000 * USD, chain="base"),
    )  # fmt: skip
    (careful,), (careless,) = results.scores
    assert careful.no_shows == 0 < careful.net
    assert careless.no_shows > 0 < careless.executed
    assert careless.net < careful.net
    assert ("misses", "0", str(careless.no_shows)) in report.rows(results.scores, results.settings)
    assert sum(results.closes["profit"]) == careful.net + careless.net
    assert "Own funds on the loans" in results.page()


def test_on_a_keepers_record_each_duty_is_won_against_the_revealed_bids(tmp_path):
    duty = make_duty("USDC", budget=10_000, premium=2)

    def viewed(second, funds):
        inventory = {(1, "USDC"): funds}
        view = make_view({"USDC": 1}, duties=[duty], inventory=inventory, second=second)
        return Viewed(view, desk="duties")

    folder = RecordFolder(tmp_path, {})
    for second, funds, rival in ((0, 10_000, USD), (1, 10_000, 2 * USD), (2, 0, 0)):
        folder.append(viewed(second, 10_000))
        folder.append(viewed(second, funds))
        folder.append(RecordedBid(second, duty.order, rival, b"r" * 20))
        folder.append(Awarded(second, duty.order, (b"r" * 20,), 0, "duties"))
    folder.close()
    results = policies.run(tmp_path, Protection)
    ((score,),) = results.scores
    assert (score.tasks, score.duties, score.lost, score.premiums) == (3, 1, 2, USD)
    assert score.net == USD - 550_000 - 10_000
    assert ("duties won", "1") in report.rows(results.scores)


def test_the_check_names_a_bid_that_is_not_for_a_premium_in_auction():
    duty = make_duty("USDC", budget=10_000, premium=2)

    def problem(rebate, **fields):
        view = make_view({"USDC": 1}, duties=[replace(duty, **fields)])
        answer = Answer(1, (Skip(b"", ""), Act(duty.order, rebate, Wide(0), 0, "")), b"")
        return find_unexecutable_act(view, answer, Kind.PROTECTION)

    assert problem(2 * USD) == ""
    assert "on a premium of 2000000" in problem(2 * USD + 1)
    assert "not in auction" in problem(0, auctioned=False)
    later = shifted(make_view({}, duties=[duty]))
    assert later.duties[0].start_ms == later.now_ms


def test_the_return_counts_the_funds_and_the_bond_that_the_duties_required():
    day = Day(funds=30_000)
    day.at(0, rebate=0)
    day.at(DAY_S + NOTICE_S)
    score = day.simulator.finish()
    assert (score.bond, score.duty_return_ppm) == (30_000 * USD, 55)
    assert score.yearly_premiums_ppm == pytest.approx(365 * 55, abs=5)
