"""The terminal of a joining keeper shows each win and loss with its profit or its cause."""

from structlog.testing import capture_logs

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.network.live.income import liquidation_entry
from keeper.network.recorder import CompetitionRecorder
from keeper.node.income.ledger import IncomeLedger, native_cost
from keeper.node.policy_runtime.results import PolicyResults
from keeper.snapshot.archive import Archive
from policies.records.auction import AuctionBid, AuctionRecord
from policies.records.endings import AwardEnded, Ending
from policies.records.income import IncomeKind, income_in
from tests.support.models.orders import OrderEnv
from tests.unit.cli.common.terminal_lines import lines

ME, RIVAL, TASK, USD = b"m" * 20, b"r" * 20, b"\xab" * 32, 10**6


def test_a_win_has_its_price_and_a_loss_its_cause():
    results = PolicyResults(Store(":memory:"), ME, Metrics(), lambda _: True, lambda: 0)
    bids = AuctionBid(RIVAL, 9 * USD, 1), AuctionBid(ME, 8 * USD, 1)
    with capture_logs() as events:
        results.on_entry(AuctionRecord(b"a", TASK, 3, 0, (ME,), 5 * USD))
        results.on_entry(AuctionRecord(b"b", TASK, 3, 0, (RIVAL,), 8 * USD, bids, max_bid=10 * USD))
        results.on_entry(AwardEnded(TASK, 3, "", Ending.MISSED, "it expired"))
    assert lines(events) == [
        "Won liquidation abababababab at a price of $5.00.",
        "Lost liquidation abababababab with $8.00 against $9.00. Another keeper bid more.",
        "The award of liquidation abababababab ended as missed: it expired.",
    ]


def test_the_terminal_and_the_record_repeat_the_ledger(tmp_path):
    store, env, record = Store(":memory:"), OrderEnv(), []
    income = IncomeLedger(store)
    recorder = CompetitionRecorder(tmp_path, {}, Archive(store), {}, Metrics(), income)
    recorder.on_entry = record.append
    with capture_logs() as events:
        for entry in (
            liquidation_entry(TASK, 1, 100 * USD, 80 * USD, 0),
            liquidation_entry(b"void", 1, 0, 80 * USD, 0),
            native_cost(IncomeKind.PENALTIES, TASK, "", 1, 10**16),
        ):
            income.book(entry)
            income.value(lambda _: 3_000 * 10**8)
            recorder.on_final(env.setting, env.view(), ())
    recorder.close()
    assert income_in(record) == income.own_entries()
    assert lines(events) == [
        "Earned $20.00 for a liquidation, after a price of $80.00. Net so far: $20.00.",
        "A liquidation closed nothing, so it earned no bonus and cost no price."
        " Net so far: $20.00.",
        "A penalty took 0.01 ETH ($30.00) from the bond. Net so far: -$10.00.",
    ]


def test_routine_steps_are_left_out_and_problems_stay():
    events = [
        {"event": "award_run", "status": "succeeded", "detail": ""},
        {"event": "award_run", "status": "refused", "detail": "awards: task is done"},
        {"event": "lane_waits", "error": "nonce too low"},
        {"event": "lane_waits", "error": "insufficient funds"},
    ]
    assert lines(events) == ["The liquidation did not succeed: awards: task is done.", "lane_waits"]


def test_a_lost_race_says_whether_it_cost_gas():
    lost = {"event": "race_lost", "order": TASK.hex()}
    assert lines([lost | {"status": "refused"}, lost | {"status": "reverted"}]) == [
        "Lost the race for early order abababababab.",
        "Lost the race for early order abababababab, and paid gas for a reverted fill.",
    ]
