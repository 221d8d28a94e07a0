"""When a stop loss is in doubt, and what it then sells."""

from contextlib import closing
from dataclasses import replace
from decimal import Decimal

import pytest

from keeper.common.store import Store
from keeper.guard.known_loan import CHANGED, MOSTLY_REPAID, REPAID, KnownLoan
from keeper.guard.loans.stop_loss import StopLoans, StopReading, stop_source
from keeper.guard.orders.typed_data import digest
from keeper.guard.planner import PlannedAccount, plan
from keeper.guard.port import FundingSource
from keeper.guard.position import Position
from keeper.guard.rescue import RescueMethod
from keeper.guard.setup.records import save_stopped_loans
from keeper.guard.store import GuardStore
from tests.unit.guard.setup.owner import Owner
from tests.unit.guard.setup.test_plan import ACCOUNT, BASE, OWNER, USD, token

KEY, USDC, DAY = (ACCOUNT.key, b"stop"), token("USDC", 1).token, 86_400


def loan(shares, dollars=12_000):
    debts = (replace(token("USDC", dollars), shares=shares),) if shares else ()
    return Position(OWNER, BASE, 20_000 * 830_000 // dollars, debts, (token("WETH", 20_000),))


def read(stops, second, shares, left=10, key=KEY, dollars=12_000):
    position = replace(loan(shares, dollars), block=second)
    return stops.observe(key, StopReading(position, second, USDC, left))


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
        ([(5, 100, 5), (10, 100, 5)], ""),  # the stop loss itself has sold a part
    ],
)
async def test_the_shares_decide_also_after_a_restart(store, readings, doubt):
    stops = started(store)
    assert [read(stops, *row) for row in [(0, 1_000), *readings]][-1] == doubt
    await stops.save()
    assert read(started(store), 2 * DAY, readings[-1][1], dollars=13_000) == doubt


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
