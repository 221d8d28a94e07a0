"""Compare the record of the keeper that joined an arena with backtests of its own policies."""

from dataclasses import dataclass
from pathlib import Path

from policies.backtest.records.own_record import count_mismatches, profit_ratio
from policies.records.auction import AuctionRecord
from policies.records.format import KIND_OF_DESK, ORDERS, entries_in
from policies.records.older_auctions import keeper_of
from policies.sandbox.process import PolicySpec

CLASS_OF_DESK = {"": "Keen", ORDERS: "KeenFiller"}


@dataclass(frozen=True, slots=True)
class RecordFigures:
    """What a keeper's record shows.

    Args:
        compared, mismatches: the auctions with its bid, and those that a backtest ends otherwise.
        profit_ratios: a backtest's profit relative to the ledger's, for each policy that has one.
        awards, unrivalled: the liquidations that it won, and those without another valid bid.
    """

    compared: int
    mismatches: int
    profit_ratios: dict[str, float]
    awards: int
    unrivalled: int

    @property
    def worst_ratio(self) -> float:
        """The profit ratio that is furthest from 1, or 0 if the keeper earned nothing."""
        return max(self.profit_ratios.values(), key=lambda ratio: abs(ratio - 1), default=0.0)


async def figures_of(record: Path, policy_file: Path) -> RecordFigures:
    """Return the figures of a stopped keeper that ran the policies of policy.py."""
    compared, mismatches, ratios = 0, 0, {}
    for desk, name in CLASS_OF_DESK.items():
        policy = PolicySpec(name.lower(), f"{policy_file}:{name}")
        with_bid, different = await count_mismatches(policy, record)
        compared, mismatches = compared + with_bid, mismatches + different
        if (ratio := await profit_ratio(policy, record, desk)) is not None:
            ratios[KIND_OF_DESK[desk]] = round(ratio, 4)
    keeper = keeper_of(record)
    wins = [
        entry.shown_to(keeper)
        for entry in entries_in(record)
        if isinstance(entry, AuctionRecord) and not entry.desk and entry.winner == keeper
    ]
    unrivalled = sum(not win.rival_bids for win in wins)
    return RecordFigures(compared, mismatches, ratios, len(wins), unrivalled)
