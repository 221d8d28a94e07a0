"""When a stop loss is in doubt, and what it then sells."""

from contextlib import closing
from dataclasses import replace
from decimal import Decimal

import pytest

from keeper.common.storage.store import Store
from keeper.guard.known_loan import CHANGED, MOSTLY_REPAID, REPAID, KnownLoan, KnownToken
from keeper.guard.loans.stop_loss import Repayment, StopLoans, StopReading, stop_source
from keeper.guard.orders.typed_data import digest
from keeper.guard.planner import PlannedAccount, plan
from keeper.guard.port import FundingSource
from keeper.guard.rescue import RescueMethod
from keeper.guard.setup.records import save_stopped_loans
from keeper.guard.store import GuardStore
from keeper.venues.loans.position import Position
from tests.unit.guard.setup.owner import Owner
from tests.unit.guard.setup.sample_funds import ACCOUNT, BASE, OWNER, USD, token

KEY, USDC, DAY = (ACCOUNT.key, b"stop"), token("USDC", 1).token, 86_400


def loan(shares, dollars=12_000):
    debts = (replace(token("USDC", dollars), shares=shares),) if shares else ()
    return Position(OWNER, BASE, 20_000 * 830_000 // dollars, debts, (token("WETH", 20_000),))


def read(stops, second, shares, left=10, key=KEY, dollars=12_000, own=()):
    position = replace(loan(shares, dollars), block=second)
    return stops.observe(key, StopReading(position, second, USDC, left, own))


def started(store, *, is_foreign=False):
    stops = StopLoans(is_foreign=is_foreign)
    stops.load(store)
    return stops


@pytest.fixture
def store():
    with closing(GuardStore(Store(":memory:"))) as opened:
        opened.save_known_loan(KEY, KnownLoan.of(loan(1_000), USDC))
        yield opened


@pytest.mark.parametrize(
    ("readings", "doubt"),
    [
        ([(DAY, 1_000)], ""),
        ([(DAY, 999), (DAY + 5, 999)], CHANGED),
        ([(5, 3_000), (10, 1_600)], ""),
        ([(5, 700), (10, 450)], MOSTLY_REPAID),
        ([(5, 3_000), (10, 1_400)], MOSTLY_REPAID),
        ([(5, 0)], REPAID),
        ([(5, 0), (10, 999)], CHANGED),
        ([(5, 0), (10, 1_000)], ""),  # one wrong answer
        ([(5, 0), (20, 0), (25, 1_000)], CHANGED),
        ([(5, 0), (10, 1_000), (20, 0), (25, 1_000)], ""),
        ([(5, 100, 5), (10, 100, 5)], ""),  # the stop loss itself has sold a part
    ],
)
async def test_the_shares_decide_also_after_a_restart(store, readings, doubt):
    stops = started(store)
    assert [read(stops, *row) for row in [(0, 1_000), *readings]][-1] == doubt
    await stops.save()
    assert read(started(store), 2 * DAY, readings[-1][1], dollars=13_000) == doubt


@pytest.mark.parametrize(
    ("own", "readings", "doubt"),
    [
        ([(3, 100)], [(DAY, 900)], ""),
        ([(3, 100)], [(DAY, 899)], ""),  # Aave may round up
        ([(3, 100)], [(DAY, 898)], CHANGED),
        ([(3, 100)], [(5, 900), (DAY, 800)], CHANGED),
        ([(3, 300), (8, 300), (13, 300)], [(5, 700), (DAY, 100)], ""),
        ([(8, 300)], [(5, 600), (10, 300)], ""),
        ([(3, 400)], [(5, 600), (10, 290)], MOSTLY_REPAID),
        ([(3, 1_000)], [(5, 0), (10, 500)], CHANGED),
    ],
)
async def test_the_guards_own_repayments_cause_no_doubt_and_hide_none(store, own, readings, doubt):
    stops = started(store)
    own = [Repayment(block=block, shares=shares) for block, shares in own]
    for second, shares in [(0, 1_000), *readings]:
        read(stops, second, shares)  # the receipt comes after the reading
        found = read(stops, second + 1, shares, own=own)
    assert found == doubt
    await stops.save()
    assert read(started(store), 2 * DAY, shares, own=own) == doubt


@pytest.mark.parametrize(
    ("debt", "collateral", "ended", "doubt"),
    [
        (11_900, 20_000, "", ""),
        (11_700, 20_000, "", CHANGED),
        (12_000, 21_000, "", CHANGED),
        (12_000, 20_000, REPAID, REPAID),
    ],
)
def test_the_amounts_of_release_0_4_count_only_at_the_first_reading(
    store, debt, collateral, ended, doubt
):
    owed, held = (
        KnownToken(part.token, part.symbol, part.decimals, part.amount)
        for part in (token("USDC", debt), token("WETH", collateral))
    )
    store.save_known_loan(KEY, KnownLoan(ended=ended, debts=(owed,), collaterals=(held,)))
    stops = started(store)
    assert read(stops, 0, 1_000) == doubt
    assert read(stops, DAY, 990, dollars=debt)


def test_a_confirmation_reaches_a_running_guard(store):
    stops = started(store)
    assert (read(stops, 0, 1_000), read(stops, 5, 100)) == ("", MOSTLY_REPAID)
    store.save_known_loan(KEY, KnownLoan.of(loan(100), USDC))
    stops.load(store)
    assert not read(stops, 10, 100)


@pytest.mark.parametrize(("is_foreign", "doubt"), [(False, ""), (True, CHANGED)])
def test_a_stop_loss_without_a_known_loan(store, is_foreign, doubt):
    assert read(started(store, is_foreign=is_foreign), 0, 5, key=(b"a", b"b")) == doubt


@pytest.mark.parametrize(("options", "doubt"), [({}, CHANGED), ({"stop_loss": Decimal(1_650)}, "")])
def test_a_renewal_removes_a_doubt_only_if_it_gives_the_price(store, options, doubt):
    owner = Owner()
    owner.sign(stop_loss=Decimal(1_650))
    owner.change(position=loan(500))
    owner.change_orders(left_s=DAY, doubt=CHANGED)
    save_stopped_loans(store, renewal := owner.plan(**options))
    (new,), stops = renewal.orders, started(store)
    assert read(stops, 0, 500, key=(new.account.key, digest(new.order))) == doubt
    assert read(stops, 0, 500) == CHANGED, "the earlier order stays in doubt"


def test_a_published_stop_loss_in_doubt_is_renewed_only_with_its_price():
    owner = Owner()
    owner.sign(stop_loss=Decimal(1_650), terms={"publish": True, "executors": ["0x" + "22" * 20]})
    owner.change_orders(left_s=DAY, doubt=CHANGED)
    renewal = owner.plan()
    assert not renewal.orders
    assert not renewal.ending
    assert owner.plan(stop_loss=Decimal(1_650)).orders


def test_a_stop_loss_in_doubt_sells_only_what_prevents_a_liquidation():
    sale = FundingSource(
        RescueMethod.UNWIND, "stop", "a sale", 19_200 * USD, 0, threshold_ppm=830_000,
        slippage_ppm=40_000,
    )  # fmt: skip

    def decide(dollars, doubt):
        source = stop_source(sale, position := loan(1, dollars), 1_050_000, doubt)
        return plan([PlannedAccount(ACCOUNT.settings, position, [source])], {})[0]

    assert "raise $19,968" in decide(12_000, "").why
    assert not decide(12_000, CHANGED).actions
    (action,) = decide(15_500, CHANGED).actions
    assert loan(1, 15_500).after(sale, action.amount) == pytest.approx(1_150_000, abs=10)


def test_a_second_collateral_is_named_as_the_reason_why_a_stop_loss_does_not_count():
    position = replace(loan(1), collaterals=(token("WETH", 20_000), token("USDC", 500)))
    sale = FundingSource(RescueMethod.UNWIND, "stop", "a sale", 19_200 * USD, 0, asset="WETH")
    stop = stop_source(sale, position, 850_000, "")
    (decision,) = plan([PlannedAccount(ACCOUNT.settings, position, [stop])], {})
    assert "USDC is collateral too" in decision.warnings[0]


@pytest.mark.parametrize(("dollars", "verb"), [(500, "Disable"), (6_000, "Repay")])
def test_blocking_collateral_is_to_be_disabled_only_if_the_loan_stays_safe(dollars, verb):
    parts = token("WETH", 20_000 - dollars), token("USDC", dollars)
    held = tuple(replace(part, threshold_ppm=830_000) for part in parts)
    position = replace(loan(1), collaterals=held, withdraw_first=("USDC",))
    assert position.unblocking_step.startswith(verb)
