"""The income ledger counts each payment once, and its readers show the same sums."""

import csv
import io
from decimal import Decimal
from types import SimpleNamespace

import pytest

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.node.dashboard.earnings import LABELS, Earnings
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.policies import PolicyDashboard
from keeper.node.income import ledger
from keeper.node.income.export import write_csv
from keeper.node.income.ledger import IncomeLedger
from keeper.node.income.transactions import book_venue_receipt
from keeper.node.policy_runtime.control import control_of
from keeper.transactions.fees import FeeOffer
from keeper.transactions.ledger import (
    Attempt,
    NewTask,
    SignedTransaction,
    StateChange,
    TransactionLedger,
)
from keeper.transactions.profiles import ORDER_FILL_PROFILE, SETTLEMENT_PROFILE, SHIPMENT_PROFILE
from keeper.transactions.request import TaskState
from policies.records.format import ReceiptEntry
from policies.records.income import IncomeEntry, IncomeKind
from policies.sandbox.host import PolicySpec
from tests.support.manual_clock import ManualClock

USD, BASE = 10**6, 8453
FEE = 10**15
"""Wei that are worth $3."""
DELIVERY = IncomeEntry(IncomeKind.DELIVERIES, b"order", 10 * USD, "filling", BASE, price=USD)


class Keeper:
    """A database with transactions. Each reading opens the ledger anew, as a restart does."""

    def __init__(self) -> None:
        self.store, self.price = Store(":memory:"), 3_000 * 10**8
        self.transactions = TransactionLedger(self.store)

    @property
    def income(self) -> IncomeLedger:
        return EventLog(self.store).income

    def send(self, key: bytes, profile=SETTLEMENT_PROFILE, value: int = 0) -> None:
        call = SimpleNamespace(chain=BASE, to=bytes(20), data=b"")
        self.transactions.apply([NewTask(profile.request(key, call, 9, "", value=value))], 1)
        self.mine(key, key)

    def mine(self, key: bytes, transaction: bytes) -> None:
        block = SimpleNamespace(number=1, hash=b"block")
        receipt = SimpleNamespace(
            transaction=transaction,
            block=block,
            succeeded=True,
            fee=FEE,
            gas_used=1,
            execution_gas=1,
            data_gas=0,
        )
        attempt = Attempt(transaction, b"", FeeOffer(1, 1), 1, 1)
        signed = SignedTransaction(key, bytes(20), key[0], attempt)
        self.transactions.apply([signed, StateChange(key, TaskState.MINED, receipt=receipt)], 1)

    def rows(self) -> dict[str, int | None]:
        balances = SimpleNamespace(balances={})
        page = Earnings(self.income, self.transactions, balances, lambda _: self.price)
        page.poll()
        return {row["id"]: row["uusd"] for row in page.section()["flow"]}

    def exported(self) -> list[dict[str, str]]:
        write_csv(self.income, file := io.StringIO())
        return list(csv.DictReader(file.getvalue().splitlines()))


@pytest.fixture
def keeper() -> Keeper:
    return Keeper()


def test_the_dashboard_the_status_the_metrics_and_the_export_agree(keeper):
    keeper.income.book(DELIVERY, DELIVERY)
    keeper.send(b"fill", ORDER_FILL_PROFILE)
    keeper.send(b"relay")
    assert keeper.rows() == {"deliveries": 7 * USD, "gas": -3 * USD, "sum": 4 * USD}
    assert keeper.income.recent_net("filling") == 7 * USD
    metrics = Metrics()
    page = PolicyDashboard(SimpleNamespace(policy_modes={}), keeper.store, bytes(20), metrics)
    page.poll(0)
    assert page.status()["net_uusd"] == 4 * USD
    assert b'keeper_income_usd{kind="gas",policy="filling"} -3.0' in metrics.exposition()
    assert sum(Decimal(row["usd"]) for row in keeper.exported()) == 4


def test_gas_waits_for_a_price_and_then_keeps_it(keeper):
    keeper.send(b"relay")
    keeper.price = 0
    assert keeper.rows() == {f"gas {BASE}": None, "sum": 0}
    for keeper.price in (3_000 * 10**8, 9_000 * 10**8):
        assert keeper.rows() == {"gas": -3 * USD, "sum": -3 * USD}


@pytest.mark.parametrize("mined_again", [b"relay", b"its replacement"])
def test_a_reorg_undoes_a_fee_until_the_task_is_mined_again(keeper, mined_again):
    assert keeper.rows() == {}
    keeper.send(b"relay")
    keeper.rows()
    keeper.transactions.apply([StateChange(b"relay", TaskState.SENT)], 2)
    assert keeper.rows() == {}
    keeper.mine(b"relay", mined_again)
    assert keeper.rows()["sum"] == -3 * USD


@pytest.mark.parametrize("gas_first", [True, False])
def test_the_gas_in_a_venues_result_is_not_counted_again(keeper, gas_first):
    income = keeper.income
    keeper.send(b"close")
    if gas_first:
        keeper.rows()
    book_venue_receipt(income, ReceiptEntry(b"t", "close", BASE, b"close", 1, 1, 1, 0, 85 * USD))
    assert keeper.rows()["sum"] == 85 * USD


def test_a_bridge_fee_in_the_native_token_is_a_cost_of_routing(keeper):
    income = keeper.income
    keeper.send(b"ship", SHIPMENT_PROFILE, value=2 * FEE)
    assert keeper.rows()["routing_bridge_fees"] == -6 * USD
    assert income.recent_net("routing") == -9 * USD


def test_pruned_entries_stay_in_the_totals_and_in_the_export(keeper, monkeypatch):
    monkeypatch.setattr(ledger, "MAX_OWN_ENTRIES", 3)
    keeper.income.book(*(IncomeEntry(IncomeKind.PREMIUMS, bytes([n]), USD) for n in range(10)))
    assert keeper.income.net() == 10 * USD
    assert [Decimal(row["usd"]) for row in keeper.exported()] == [7, 1, 1, 1]


def test_a_policys_result_covers_thirty_days():
    income = IncomeLedger(Store(":memory:"), clock := ManualClock())
    clock.elapsed_s = 1
    income.book(DELIVERY)
    assert income.recent_net("filling") == 10 * USD
    clock.elapsed_s = 31 * 86_400
    assert (income.recent_net("filling"), income.net()) == (0, 10 * USD)


def test_a_policys_name_is_exported_as_text(keeper, tmp_path):
    control_of(keeper.store).of_kind("filling", tmp_path, PolicySpec("=1+1", "mine.py:Mine"))
    keeper.income.book(DELIVERY)
    (row,) = keeper.exported()
    assert (row["policy"], row["usd"], row["price_usd"]) == ("'=1+1", "10.000000", "1.000000")


@pytest.mark.parametrize(
    ("version", "what"),
    [
        (1, "Liquidations, after their gas"),
        (2, "Liquidations, after their gas"),
        (3, "liquidations"),
    ],
)
def test_the_earnings_of_an_older_release_continue(keeper, version, what):
    keeper.send(b"close")
    keeper.send(b"relay")
    keeper.store.table(
        "operator", version, "CREATE TABLE earned (key, what, uusd, chain, gas_gwei)"
    )
    with keeper.store.cached() as rows:
        row = b"close", what, 50 * USD, BASE, FEE // 10**9
        rows.execute("INSERT INTO earned VALUES (?,?,?,?,?)", row)
        if version > 1:
            rows.execute("CREATE TABLE earned_before (what, chain, times, uusd, gas_gwei)")
            rows.execute("INSERT INTO earned_before VALUES (?, 0, 10, ?, 0)", (what, 900 * USD))
    earned = (950 if version > 1 else 50) * USD
    expected = {"Liquidations, after their gas": earned, "gas": -3 * USD, "sum": earned - 3 * USD}
    assert keeper.rows() == expected
    repeated = ReceiptEntry(b"t", "close", BASE, b"close", 1, 1, 1, 0, 50 * USD)
    book_venue_receipt(keeper.income, repeated)
    assert keeper.rows() == expected


def test_every_kind_has_a_label():
    assert set(LABELS) == set(IncomeKind)
