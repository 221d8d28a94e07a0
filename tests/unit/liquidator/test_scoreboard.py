"""The scoreboard keeps the profit of each win, and says why the other liquidations were lost."""

import lzma
from contextlib import closing
from types import SimpleNamespace

import pytest

from keeper.chain.port import BlockRef, Log, Simulation
from keeper.common.abi import calldata
from keeper.common.storage.store import Store
from keeper.liquidator.block_times import BlockTimes, block_times
from keeper.liquidator.scoreboard import (
    BACKRUN,
    BETWEEN_POLLS,
    LOST_RACE,
    NOT_READY,
    TOO_LATE,
    Scoreboard,
)
from keeper.liquidator.scores import LiquidationScore, ScoreboardStore, monthly
from keeper.venues.lending.observed_liquidations import ObservedLiquidation
from keeper.venues.reverts import HEALTHY, explain_revert
from tests.support.shared_data import ROOT

BORROWER = b"\1" * 20


def test_two_wins_on_one_borrower_that_are_scored_together_keep_their_own_profits():
    venue = SimpleNamespace(
        account=lambda key: key,
        chain=SimpleNamespace(calls_a_day=0),
    )
    with closing(Store(":memory:")) as database:
        store = ScoreboardStore(database, "one")
        board = Scoreboard(venue, set(), store)
        board.record_block(SimpleNamespace(ref=BlockRef(1, 1, bytes(32)), timestamp=100), ())
        logs = []
        for block, profit in ((2, 72_940_000), (3, 36_000_000)):
            transaction = bytes([block]) * 32
            board.record_decision(BORROWER, block - 1, profit)
            board.record_mined([transaction], profit)
            logs.append(Log(BlockRef(1, block, bytes(32)), 0, transaction, bytes(20), (), b""))
        board.observe([ObservedLiquidation(BORROWER, log, 1, 1) for log in logs], ())
        assert [(score.verdict, score.expected) for score in store.scores()] == [
            ("won", 36_000_000),
            ("won", 72_940_000),
        ]
        assert board.summary["ahead_uusd"] == 108_940_000


def scored(examined, decided, attempt):
    """Return the score and the totals after a rival's liquidation in block 7, made at 101.4 s."""
    venue = SimpleNamespace(
        account=lambda key: key,
        why_skipped=lambda key: "",
        book={BORROWER},
        gas_cost_uusd=0,
        chain=SimpleNamespace(calls_a_day=0),
    )
    with closing(Store(":memory:")) as database:
        store = ScoreboardStore(database, "one")
        board = Scoreboard(venue, {BORROWER}, store)
        for block in examined:
            board.record_block(SimpleNamespace(ref=BlockRef(1, block, b""), timestamp=100), ())
        for index, (block, refusal) in enumerate(decided):
            board.record_decision(BORROWER, block, 5, refusal)
            if attempt and not index:
                attempt(board)
        log = Log(BlockRef(1, 7, bytes(32)), 0, bytes(32), bytes(20), (), b"")
        times = {7: BlockTimes(101_200, 101_400)}
        board.observe([ObservedLiquidation(BORROWER, log, 9, 9)], (), times)
        (score,) = store.scores()
        return score, board.summary


def sent(mined_in=None):
    return lambda board: board.record_race(BORROWER, mined_in)


def unsent(arrival_ms):
    return lambda board: board.record_unsent(BORROWER, arrival_ms, fee_uusd=4)


@pytest.mark.parametrize(
    ("examined", "decided", "attempt", "verdict", "reason"),
    [
        ([1, 11], [], None, "later", BETWEEN_POLLS),
        ([1, 6], [], None, "later", BACKRUN),
        ([1, 6, 7], [(7, "")], sent(), "later", BACKRUN),
        ([1, 4], [(4, "")], sent(), "later", LOST_RACE),
        ([1, 6], [(6, "")], sent(7), "same_block", LOST_RACE),
        ([1, 6], [(6, "")], sent(17), "later", LOST_RACE),
        ([1, 4], [(4, "")], None, "later", NOT_READY),
        ([1, 4, 8], [(4, ""), (8, "the rest is dust")], unsent(101_000), "earlier", ""),
        ([1, 4, 8], [(4, "no route"), (8, "no route")], None, "declined", "no route"),
    ],
)
def test_a_rivals_liquidation_in_block_7_is_explained(examined, decided, attempt, verdict, reason):
    score, _ = scored(examined, decided, attempt)
    assert (score.verdict, score.reason) == (verdict, reason)


@pytest.mark.parametrize(
    ("arrival_ms", "verdict", "lead", "totals"),
    [
        (0, "earlier", 4, (5, 0, 0)),
        (101_000, "earlier", 2, (5, 0, 0)),
        (101_200, "earlier", 1, (5, 0, 0)),
        (101_201, "same_block", 0, (0, 5, 2)),
        (101_401, "later", None, (0, 0, 2)),
    ],
)
def test_a_decision_on_an_old_block_is_first_only_if_it_arrives_in_time(
    arrival_ms, verdict, lead, totals
):
    score, summary = scored([1, 2], [(2, "")], unsent(arrival_ms))
    assert (score.verdict, score.lead, score.reason) == (verdict, lead, TOO_LATE * (lead is None))
    assert (summary["ahead_uusd"], summary["contested_uusd"], summary["lost_races_uusd"]) == totals
    month = monthly(summary | {"observed_s": 30 * 86_400})
    assert month["profit_a_month_uusd"] == totals[0] - totals[2]


@pytest.mark.parametrize(
    ("arrival_ms", "unsimulated", "used"), [(101_401, True, 2), (101_401, False, 0), (0, True, 0)]
)
def test_only_races_lost_without_a_simulation_use_up_the_daily_limit(arrival_ms, unsimulated, used):
    boards = []

    def attempt(board):
        boards.append(board)
        board.record_unsent(BORROWER, arrival_ms, 4, unsimulated=unsimulated)

    scored([1, 2], [(2, "")], attempt)
    (board,) = boards
    assert board.unsimulated_loss_uusd == used
    board.record_block(SimpleNamespace(ref=BlockRef(1, 9, b""), timestamp=100 + 86_400), ())
    assert board.unsimulated_loss_uusd == 0


@pytest.mark.parametrize(
    ("timestamps", "block_ms", "expected"),
    [
        ([7, 7, 7, 8, 8, 8], 200, (8_200, 8_400)),
        ([7, 7, 7, 7, 7, 8], 200, (7_800, 8_000)),
        ([8] * 9, 250, (8_999, 8_999)),
        ([8, 20], 0, (8_000, 20_000)),
    ],
)
def test_blocks_that_share_a_second_are_placed_within_it(timestamps, block_ms, expected):
    assert block_times(timestamps, block_ms) == BlockTimes(*expected)


def test_the_store_of_a_release_opens_whole_and_takes_new_scores(tmp_path):
    file = tmp_path / "keeper.db"
    stored = lzma.decompress((ROOT / "tests/fixtures/0.2.0/liquidator.db.xz").read_bytes())
    file.write_bytes(stored)
    with closing(Store(file, read_only=True)) as database:  # as `keeper venue report` opens it
        rows = database.read("SELECT * FROM venue_scores ORDER BY block DESC")
        old = [LiquidationScore(*row[1:], lost=None) for row in rows]
        store = ScoreboardStore(database, "aave0")
        assert set(store.scores()) == set(old)
        assert store.summary()["liquidations"] == {"won": 7}
    assert file.read_bytes() == stored

    new = LiquidationScore(bytes(32), BORROWER, 10**9, "later", None, 9, 9, 5, TOO_LATE, 3)
    with closing(Store(file)) as database:
        ScoreboardStore(database, "aave0").add([new])
    with closing(Store(file)) as database:
        store = ScoreboardStore(database, "aave0")
        assert set(store.scores()) == {new, *old}
        summary = store.summary()
    assert (summary["ahead_uusd"], summary["lost_races_uusd"]) == (1_693_118_406, 3)
    assert summary["untimed"] == 0


def test_the_wins_of_an_older_release_are_kept_and_marked_as_untimed():
    with closing(Store(":memory:")) as database:
        database.table(
            "venue_scores",
            1,
            "CREATE TABLE venue_scores (venue, tx, key, block, verdict, lead, repaid, bonus,"
            " expected, reason)",
            "CREATE TABLE venue_observed (venue, seconds, calls)",
            "INSERT INTO venue_scores VALUES ('one', x'01', x'02', 7, 'earlier', 6, 9, 9, 5, '')",
        )
        summary = ScoreboardStore(database, "one").summary()
    assert (summary["ahead_uusd"], summary["untimed"], summary["lost_races_uusd"]) == (5, 1, 0)
    assert monthly(summary | {"observed_s": 86_400})["profit_a_month_uusd"] == 0


def test_the_busiest_day_is_any_24_hours():
    with closing(Store(":memory:")) as database:
        store = ScoreboardStore(database, "one")
        for hour, gwei in ((0, 5), (20, 3), (30, 4), (43, 2), (44, 1)):
            store.add_gas(3_600 * hour, gwei * 10**9)
        assert store.summary()["busiest_day_gwei"] == 3 + 4 + 2


def test_a_race_that_was_lost_for_lack_of_gas_says_so():
    def attempt(board):
        board.record_obstacle(BORROWER, "the account has no gas")
        board.record_race(BORROWER)

    score, _ = scored([1, 4], [(4, "")], attempt)
    assert score.reason == "its transaction could not be sent: the account has no gas"


@pytest.mark.parametrize(
    "output",
    [
        bytes.fromhex("930bb771"),
        calldata("Error(string)", "45"),
        calldata("Error(string)", "position is healthy"),
    ],
)
def test_each_venues_error_for_a_healthy_position_is_known(output):
    assert explain_revert(Simulation(False, output, reason="execution reverted")) == HEALTHY
    assert explain_revert(Simulation(False, output[:3], reason="its own text")) == "its own text"
