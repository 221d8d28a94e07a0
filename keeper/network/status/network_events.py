"""Turn the network's decisions and this keeper's receipts into dashboard events.

archive ─ decisions since the last poll ─▶ awards ──────────────────────┐
recorder ─▶ booked penalties, reverted executions, other liquidations ──┴─▶ EventLog

`keeper/network/live/outcomes.py` adds the executed awards.

The archive stores the finalized views. The recorder logs this keeper's bids and transactions, and
`ReceiptEntry` is its entry for a receipt. An award's target is the position to liquidate, and its
`ranks` list the keepers that may execute it, the winner first. `Urgency.SOON` is a warning.
"""

from collections import OrderedDict

from keeper.common.amounts import dollars
from keeper.common.formatting import (
    chain_name,
    health,
    keeper_name,
    short,
    title,
)
from keeper.common.timing.clock import CLOCK
from keeper.network.status.accounts import NetworkAccounts
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.dashboard.receipts import record_liquidation
from keeper.node.income.sentences import income_text
from keeper.node.monitoring.alerts import Urgency
from keeper.snapshot.archive import Archive, ArchivedView
from keeper.snapshot.competition.tasks.task import Target
from keeper.snapshot.decisions import Decision
from policies.records.format import Entry, ReceiptEntry
from policies.records.income import OWN, Booked, IncomeEntry, IncomeKind

LOOK_BACK_VIEWS = 500
"""Views that are read again at startup, to log events that were missed."""
MAX_TARGETS = 4_096
"""Award targets to remember: as many as the recorder keeps awards."""


class NetworkEvents:
    """Logs the awards, penalties and receipts that concern this keeper.

    Args:
        me: this keeper's address.
        archive: the finalized views.
        accounts: provides the accounts' health history.
        event_log: stores the events.
    """

    def __init__(
        self,
        me: bytes,
        archive: Archive,
        accounts: NetworkAccounts,
        event_log: EventLog,
    ) -> None:
        self._me, self._archive, self._accounts = me, archive, accounts
        self._event_log = event_log
        self._view: int | None = None
        self._targets: OrderedDict[bytes, Target] = OrderedDict()

    def poll(self) -> None:
        """Log the decisions of the views finalized since the last poll."""
        if self._view is None:
            newest = self._archive.newest()
            self._view = max(0, newest.header.view - LOOK_BACK_VIEWS) if newest else 0
        for archived in self._archive.since(self._view):
            for decision in archived.decisions:
                if decision.kind == "Award":
                    self._award(archived, decision)
            self._view = archived.header.view

    def _award(self, archived: ArchivedView, decision: Decision) -> None:
        task, account, venue, market, _, price, ranks = decision.fields[:7]
        assert isinstance(task, bytes), "the fields of an Award, as its leaf has them"
        assert isinstance(account, bytes)
        assert isinstance(venue, bytes)
        assert isinstance(market, bytes)
        assert isinstance(price, int)
        assert isinstance(ranks, tuple)
        target = Target(decision.chain, account, venue, market)
        # `subject` is the target's hash, by which bids name it.
        self._targets[target.subject] = target
        while len(self._targets) > MAX_TARGETS:
            self._targets.popitem(last=False)
        winner = "Your keeper" if ranks[0] == self._me else keeper_name(ranks[0])
        lowest = self._accounts.lowest_health(account)
        health_note = "" if lowest is None else f" Its health had fallen to {health(lowest)}."
        verb = "liquidate"
        why = f"An account is liquidated below a health factor of 1.00.{health_note}"
        if self._accounts.is_deleveraging(task):
            verb = "deleverage"
            why = "A pool's cover is below 1.00, or its feed has stopped. That pool pays the bonus."
        self._event_log.add(
            DashboardEvent(
                f"award {task.hex()}",
                Urgency.INFO,
                f"{winner} won the auction to {verb} {short(account)}",
                why,
                account="0x" + account.hex(),
                facts=(
                    ("Auction price", dollars(price)),
                    ("View", str(archived.header.view)),
                    ("Chain", title(chain_name(decision.chain))),
                ),
            ),
            archived.final_ms,
        )

    def on_record_entry(self, entry: Entry) -> None:
        """Log a record entry if it has a penalty of this keeper, or is a receipt."""
        if isinstance(entry, Booked):
            for booked in entry.entries:
                if (booked.keeper, booked.kind) == (OWN, IncomeKind.PENALTIES):
                    self._penalty(booked)
        elif isinstance(entry, ReceiptEntry) and entry.step != "execute":  # not of an award
            record_liquidation(self._event_log, entry)
        elif isinstance(entry, ReceiptEntry) and not entry.status:
            self._reverted(entry)

    def _penalty(self, entry: IncomeEntry) -> None:
        text = income_text(entry.kind, entry.chain, entry.uusd or 0, entry.gwei, 0)
        event = DashboardEvent(
            f"penalty {entry.key.hex()}",
            Urgency.SOON,
            text.removesuffix("."),
            "Your keeper did not execute an award, fill for a duty or reveal a committed bid in "
            "time. Stopping the keeper while it bids or is on duty has this effect. "
            "If it was running, check its latency with `keeper network peers`.",
            uusd=entry.uusd,
        )
        self._event_log.add(event, entry.at_ms)

    def _reverted(self, entry: ReceiptEntry) -> None:
        target = self._targets.get(entry.task)
        name = short(target.account) if target else "an account"
        event = DashboardEvent(
            f"receipt {entry.hash.hex()}",
            Urgency.SOON,
            f"Your keeper tried to liquidate {name}, and failed",
            "The transaction reverted, so its only effect was the gas cost.",
            uusd=entry.realised,
            account="0x" + target.account.hex() if target else None,
            facts=(
                ("Transaction", "0x" + entry.hash.hex()),
                ("Chain", title(chain_name(entry.chain))),
            ),
        )
        self._event_log.add(event, CLOCK.unix_ms())
