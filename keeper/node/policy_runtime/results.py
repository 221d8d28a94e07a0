"""Count the bids of this keeper's policies, how each ended, and the profit that they predict.

The counts come from the entries of the node's record. A task counts once, however many rounds its
auction takes. Decisions in a mode below live, or during a pause, are not bids.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable
from contextlib import suppress

import structlog

from keeper.common.errors import StoreBlockedError
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from policies.api import Act, Kind
from policies.records.auction import AuctionRecord, OwnBids, OwnRounds
from policies.records.bid_steps import BidSteps
from policies.records.endings import AwardEnded
from policies.records.format import (
    Decided,
    Entry,
    ReceiptEntry,
    UncertifiedBid,
)
from policies.records.losses import Loss, is_tie, loss_before, loss_in
from policies.sandbox.process import BUSY
from policies.views import DEFINITIONS

log = structlog.get_logger(__name__)

MAX_OPEN = 25_000
"""Tasks whose outcome is awaited: as many as one view can hold."""
HOUR_S, KEPT_HOURS = 3_600, 30 * 24
BIDS, WON, PREDICTED = "bids", "won", "predicted"
_BIDDING_KINDS = Kind.LIQUIDATION, Kind.FILLING, Kind.PROTECTION
_KIND_OF_LABEL = {view.label: kind for kind, view in DEFINITIONS.items() if kind != Kind.OBSERVER}


class PolicyResults:
    """The results of one keeper in the last 30 days, by hour and kind of policy.

    Args:
        store: keeps them over restarts.
        me: the keeper's address.
        metrics: exports them.
        is_bidding: returns whether the acts of a kind of policy are sent.
        clock: returns unix seconds.
    """

    def __init__(
        self,
        store: Store,
        me: bytes,
        metrics: Metrics,
        is_bidding: Callable[[str], bool],
        clock: Callable[[], float],
    ) -> None:
        store.table(
            "policy_results",
            1,
            "CREATE TABLE policy_results (hour INTEGER, kind TEXT, name TEXT, value INTEGER,"
            " PRIMARY KEY (hour, kind, name))",
            added=True,
        )
        self._store, self._me, self._is_bidding, self._clock = store, me, is_bidding, clock
        rows = store.read("SELECT hour, kind, name, value FROM policy_results")
        self._values = Counter({(hour, kind, name): value for hour, kind, name, value in rows})
        self._unsaved: set[tuple[int, str, str]] = set()
        self._open: OrderedDict[bytes, tuple[Loss, bool]] = OrderedDict()
        """By task, the cause if it were lost now, and whether its bid was counted."""
        self._profits: dict[bytes, int] = {}
        """The predicted profit of each open order or duty, before its rebate."""
        self._on_venue: set[bytes] = set()
        self._rounds = OwnRounds()
        self._won = metrics.counter(
            "keeper_policy_won_total", "Tasks and orders that a policy won.", ("kind",)
        )
        self._missed = metrics.counter(
            "keeper_policy_missed_total",
            "Tasks and orders that a policy missed, by cause.",
            ("kind", "cause"),
        )
        for loss in Loss:  # so that the first loss shows as an increase
            self._missed.labels(Kind.LIQUIDATION, loss)

    def on_entry(self, entry: Entry) -> None:
        """Count an entry of the record."""
        match entry:
            case Decided():
                self._on_decided(entry)
            case OwnBids():
                self._rounds.add(entry)
            case UncertifiedBid():
                self._set_cause(entry.task, loss_before(entry))
            case AuctionRecord():
                self._on_award(entry)
            case ReceiptEntry():
                self._on_receipt(entry)
            case AwardEnded():
                log.info(
                    "award_ended",
                    kind=str(_KIND_OF_LABEL[entry.desk]),
                    task=entry.task.hex()[:12],
                    outcome=entry.outcome.value,
                    cause=entry.cause,
                )
            case _:
                pass

    def _on_decided(self, entry: Decided) -> None:
        kind = _KIND_OF_LABEL.get(entry.desk, Kind.LIQUIDATION)
        if kind not in _BIDDING_KINDS or not self._is_bidding(kind):
            return
        for decision in entry.decisions:
            task = decision.task
            counted = self._open.get(task, (Loss.LATE, False))[1]
            if isinstance(decision, Act) and kind != Kind.LIQUIDATION:
                self._profits[task] = decision.profit
            if isinstance(decision, Act) and not counted:
                self._add(kind, BIDS)
                self._open[task] = Loss.LATE, True  # until the bid is seen in its auction
                if entry.desk not in _KIND_OF_LABEL:
                    self._on_venue.add(task)
            elif entry.fault and not counted:
                busy = entry.fault.startswith(BUSY)
                self._open[task] = Loss.SLOW_MACHINE if busy else Loss.POLICY_FAULT, False
            elif not counted:
                self._open.pop(task, None)
        while len(self._open) > MAX_OPEN:
            oldest, _ = self._open.popitem(last=False)
            self._on_venue.discard(oldest)
            self._profits.pop(oldest, None)

    def _set_cause(self, task: bytes, cause: Loss) -> None:
        if task in self._open:
            self._open[task] = cause, True

    def _on_award(self, award: AuctionRecord) -> None:
        kind = _KIND_OF_LABEL.get(award.desk, Kind.LIQUIDATION)
        pending, profit = self._open.pop(award.task, None), self._profits.pop(award.task, None)
        steps = self._rounds.steps_in(award, self._me)
        facts = {"kind": str(kind), "task": award.task.hex()[:12], **_fields_of(steps)}
        if award.winner == self._me:
            self._end(kind, None)
            log.info("auction_won", **facts, price_usd=_usd(award.price))
            if kind != Kind.LIQUIDATION and profit is not None:  # a liquidation's is in its receipt
                self._add(kind, PREDICTED, profit - award.price)
        elif loss := loss_in(award, self._me, steps) or (pending[0] if pending else None):
            self._end(kind, loss)
            own, best = award.bid_of(self._me), award.bid_of(award.winner)
            log.info(
                "auction_lost",
                **facts,
                cause=loss.value,
                bid_usd=_usd(own.price) if own else None,
                winning_bid_usd=_usd(best.price) if best else None,
                tied=is_tie(award, self._me),
            )

    def _on_receipt(self, receipt: ReceiptEntry) -> None:
        self._add(Kind.LIQUIDATION, PREDICTED, receipt.predicted)
        is_last = not receipt.status or receipt.predicted or receipt.realised
        if is_last and receipt.task in self._on_venue:  # a third-party venue has no auction
            self._on_venue.remove(receipt.task)
            self._open.pop(receipt.task, None)
            self._end(Kind.LIQUIDATION, None if receipt.status else Loss.REVERTED)

    def _end(self, kind: Kind, loss: Loss | None) -> None:
        self._add(kind, loss or WON)
        (self._won.labels(kind) if loss is None else self._missed.labels(kind, loss)).inc()

    def _add(self, kind: str, name: str, amount: int = 1) -> None:
        if amount:
            key = int(self._clock()) // HOUR_S, str(kind), str(name)
            self._values[key] += amount
            self._unsaved.add(key)

    def save(self) -> None:
        """Store the changes, and forget old hours. After an error, the next call retries."""
        if not self._unsaved:
            return
        oldest = int(self._clock()) // HOUR_S - KEPT_HOURS
        with suppress(StoreBlockedError, OverflowError):
            with self._store.cached() as rows:
                changed = [(*key, self._values[key]) for key in self._unsaved]
                rows.executemany("REPLACE INTO policy_results VALUES (?, ?, ?, ?)", changed)
                rows.execute("DELETE FROM policy_results WHERE hour < ?", (oldest,))
            self._unsaved.clear()
            for key in [key for key in self._values if key[0] < oldest]:
                del self._values[key]

    def totals(self, kind: str) -> Counter[str]:
        """Return the bids, wins, each cause of a loss, and the predicted profit in µUSD."""
        totals, oldest = Counter[str](), int(self._clock()) // HOUR_S - KEPT_HOURS
        for (hour, of_kind, name), value in self._values.items():
            if of_kind == kind and hour >= oldest:
                totals[name] += value
        return totals

    def hourly(self, name: str) -> Counter[int]:
        """Return one of the `totals` of all policies, by hours since 1970."""
        hours = Counter[int]()
        for (hour, _, counted), value in self._values.items():
            if counted == name:
                hours[hour] += value
        return hours


def _fields_of(steps: BidSteps | None) -> dict[str, str]:
    """Return the log's fields for the asked price, and for the steps that changed it."""
    if steps is None:
        return {}

    def dollars(amount: int) -> str:
        return f"${amount / 10**6:.2f}"  # as `keeper policy explain` shows the steps

    changes = {"bid_steps": steps.describe(dollars)} if steps.changes(dollars) else {}
    return {"asked_usd": _usd(steps.sent.asked), **changes}


def _usd(amount: int) -> str:
    return f"{-(-amount // 10_000) / 100:.2f}"  # rounded up, like every auction's price
