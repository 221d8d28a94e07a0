"""The scoreboard keeps the expected profit of each liquidation that this keeper won."""

from contextlib import closing
from types import SimpleNamespace

from keeper.chain.port import BlockRef, Log
from keeper.common.store import Store
from keeper.policy_runtime.venue.scoreboard import Scoreboard, ScoreboardStore
from keeper.venues.indexed import ObservedLiquidation

BORROWER = b"\1" * 20


def test_two_wins_on_one_borrower_that_are_scored_together_keep_their_own_profits():
    venue = SimpleNamespace(
        account=lambda key: key,
        liquidations=lambda logs: [ObservedLiquidation(BORROWER, log, 1, 1) for log in logs],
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
        board.observe(logs, ())
        assert [(score.verdict, score.expected) for score in store.scores()] == [
            ("won", 36_000_000),
            ("won", 72_940_000),
        ]
        assert board.summary["ahead_uusd"] == 108_940_000
