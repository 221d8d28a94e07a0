"""List the tasks of a node's record, with one row for each auction of a task."""

from dataclasses import dataclass
from pathlib import Path

from policies.api import Act, Decision
from policies.backtest.records.recorded import require_decisions
from policies.records.auction import AuctionRecord, OwnBids, OwnRounds
from policies.records.bid_steps import BidSteps
from policies.records.endings import AwardEnded, Ending
from policies.records.format import Decided, ReceiptEntry, UncertifiedBid
from policies.records.losses import Loss, loss_before, loss_in
from policies.records.older_auctions import entries_with_auctions, keeper_of
from policies.records.replay import describe_decision


@dataclass(slots=True)
class TaskSummary:
    """One auction of a task, or a task without an auction. Amounts are in µUSD."""

    task: bytes
    desk: str
    first_view: int
    decisions: int = 0
    last: str = ""
    """The last decision, in words."""
    bid: int = 0
    """The keeper's bid in the auction, or else the price of the policy's last act."""
    price: int | None = None
    """The price of the award."""
    realised: int | None = None
    """The profit of the execution."""
    has_bid: bool = False
    winner: bytes | None = None
    won: bool = False
    rival_bid: int | None = None
    """The highest bid of another keeper."""
    lacks: str = ""
    """What the record of the auction lacks."""
    lost: Loss | None = None
    """Why the keeper's bid did not win."""
    outcome: Ending | None = None
    """How a won award ended; None while it is open, and in records of releases up to 0.7.0."""
    cause: str = ""

    def add_decision(self, decision: Decision) -> None:
        """Count a decision."""
        self.decisions, self.last = self.decisions + 1, describe_decision(decision)
        if isinstance(decision, Act) and self.winner is None:
            self.bid, self.has_bid = decision.price, True

    def add_auction(self, auction: AuctionRecord, keeper: bytes, steps: BidSteps | None) -> None:
        """Take the result of the auction."""
        rivals = [bid.price for bid in auction.bids if bid.bidder != keeper and bid.counted]
        self.price, self.winner, self.won = auction.price, auction.winner, auction.winner == keeper
        self.rival_bid, self.lacks = max(rivals, default=None), auction.lacks
        if auction.id and (own := auction.bid_of(keeper)):
            self.bid, self.has_bid = own.price, True
        absent = (self.lost or Loss.LATE) if self.has_bid and auction.id else None
        self.lost = None if self.won else loss_in(auction, keeper, steps) or absent


def tasks_of(path: Path) -> list[TaskSummary]:
    """Return the tasks that a record has decisions on, in the order in which they came up.

    Raises:
        RecordError: the record is damaged, or holds no decisions.
    """
    require_decisions(path)
    keeper, rows = keeper_of(path), list[TaskSummary]()
    waiting: dict[bytes, TaskSummary] = {}
    awarded: dict[bytes, tuple[int, TaskSummary]] = {}
    executable: dict[bytes, TaskSummary] = {}
    won: dict[tuple[bytes, str, int], TaskSummary] = {}
    rounds = OwnRounds()

    def waiting_row(task: bytes, desk: str, view: int) -> TaskSummary:
        if task not in waiting:
            rows.append(waiting.setdefault(task, TaskSummary(task, desk, view)))
        return waiting[task]

    for entry in entries_with_auctions(path):
        if isinstance(entry, Decided):
            for decision in entry.decisions:
                award_view, row = awarded.get(decision.task, (0, None))
                if row is None or entry.view >= award_view:
                    row = waiting_row(decision.task, entry.desk, entry.view)
                row.add_decision(decision)
        elif isinstance(entry, AuctionRecord) and (entry.task in waiting or entry.task in awarded):
            row = waiting_row(entry.task, entry.desk, entry.view)
            row.add_auction(entry, keeper, rounds.steps_in(entry, keeper))
            awarded[entry.task] = entry.view, waiting.pop(entry.task)
            won[entry.task, entry.desk, entry.view] = row
            if keeper in entry.ranks or entry.task not in executable:
                executable[entry.task] = row
        elif isinstance(entry, AwardEnded):
            if row := won.get((entry.task, entry.desk, entry.view)):
                row.outcome, row.cause = entry.outcome, entry.cause
        elif isinstance(entry, OwnBids):
            rounds.add(entry)
        elif isinstance(entry, UncertifiedBid) and entry.task in waiting:
            waiting[entry.task].lost = loss_before(entry)
        elif isinstance(entry, ReceiptEntry) and entry.realised:
            row = executable.get(entry.task) or waiting.get(entry.task)
            if row is not None:
                row.realised = entry.realised
    # Decisions without a bid that follow a task's last auction get no row of their own.
    idle = {task: row for task, row in waiting.items() if task in awarded and not row.has_bid}
    for task, row in idle.items():
        last = awarded[task][1]
        last.decisions, last.last = last.decisions + row.decisions, row.last
    return [row for row in rows if row is not idle.get(row.task)]
