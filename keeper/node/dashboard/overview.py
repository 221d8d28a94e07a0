"""Poll a keeper's components every few seconds, keep its history, and serve the dashboard.

    every POLL_S: conditions ─▶ AlertTracker ─┬─ raised, resolved ─▶ EventLog, Notifier
                                              └─ verdict ───┐
    while a client is connected: sections ──────────────────┴─▶ GET /events
    rows, on request: GET /positions, /history

A standalone keeper supplies fewer sources, so its dashboard has fewer sections.

A section is one panel of the page, and the verdict is the keeper's overall status. Announced
alerts have been raised and not resolved yet; they are stored, so a restart does not repeat them.
"""

import json
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from typing import Any, Protocol
from urllib.parse import parse_qs

import structlog
import trio

from keeper import __version__
from keeper.common.condition import Condition, Remedy
from keeper.common.formatting import chain_name, sentence
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.schedule import Schedule
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.timing.clock import CLOCK, Clock
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.dashboard.objects import (
    AlertRow,
    HistorySection,
    KeeperSection,
    PositionPage,
    PositionRow,
    PositionsSection,
    VerdictSection,
)
from keeper.node.monitoring.alert_tracker import (
    SERIOUS_URGENCIES,
    AlertRaised,
    AlertResolved,
    AlertTracker,
    AlertVerdict,
    overall_status,
)
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.conditions import Alert, readiness
from keeper.node.monitoring.notifier import Notifier
from keeper.web.assets import static_file_route
from keeper.web.server import Response, Route, Send, StreamingResponse

log = structlog.get_logger(__name__)
POLL_S = 3.0
"""The poll interval, and so the longest delay until the pages show a change of the readiness."""
ALIVE_S = 1.0
"""The interval of the page's keep-alive events. It loses its green after three missed ones."""
MAX_ALERTS = 20
"""The alerts that a page lists. The verdict's sentence counts all."""
READINESS_S = 1.0
"""While a page asks, the readiness is also checked at this interval between two polls."""
MAX_POLL_AGE_S = 20.0
"""The age at which the last poll is no longer evidence that the keeper works."""
PAGE_ROWS = 8
"""History rows per response: one screenful."""
MAX_ROWS = 50
"""The maximum number of accounts in one response."""
MAX_SEARCH_LENGTH = 66
"""The maximum length of a search text: that of an account id."""
SPARKLINE_POINTS = 100
"""Points in a sparkline, which is 400 pixels wide."""
FILES = {
    "/": ("page.html", "text/html"),
    "/page.css": ("page.css", "text/css"),
    "/common.js": ("common.js", "text/javascript"),
    "/page.js": ("page.js", "text/javascript"),
}


class PageSource(Protocol):
    """A component that supplies sections to the dashboard."""

    def poll(self, now: float) -> None:
        """Update time-dependent state. Called at every poll, before the other methods."""
        ...

    def sections(self, now: float) -> Mapping[str, Mapping[str, Any]]:
        """Return dashboard sections by name, each with a sentence `say` and table rows."""
        ...


class Accounts(Protocol):
    """A list of accounts that the dashboard can show."""

    title: str
    """The heading, such as "My positions"."""

    def summary(self) -> str:
        """Return a one-sentence summary of all accounts."""
        ...

    def find(self, text: str) -> Sequence[str]:
        """Return the ids of accounts with this text in their name or id, lowest health first."""
        ...

    def row(self, account: str) -> Json[PositionRow] | None:
        """Return an account's row, or None if the account no longer exists."""
        ...


SubjectText = Callable[[Alert, bool], str]
"""Words an alert's subject for the history. The flag is whether the alert was resolved."""


def subject_text(alert: Alert, resolved: bool) -> str:
    """Return the chain, account or keeper that an alert concerns; it may be empty."""
    if alert.venue_name:
        return f"{alert.about} at {alert.venue_name}"
    return chain_name(int(alert.about)) if alert.about.isdigit() else alert.subject


class Overview:
    """The dashboard of one keeper.

    Args:
        name: returns the keeper's name and mode.
        address: the operator's address.
        conditions: returns the conditions of all components.
        accounts: at least one list of accounts, with the owner's own first.
        status_sentence: returns the status sentence for when there is no alert.
        metrics: exports the alerts to Prometheus.
        clock: times the polls and the stored events.
        subject: words the subjects of alerts.
        setup: returns the steps to show while there is no alert.
    """

    def __init__(
        self,
        name: Callable[[], str],
        address: bytes,
        event_log: EventLog,
        conditions: Callable[[], Sequence[Condition]],
        sources: Sequence[PageSource],
        accounts: Sequence[Accounts],
        status_sentence: Callable[[], str],
        notifier: Notifier | None = None,
        metrics: Metrics | None = None,
        clock: Clock = CLOCK,
        subject: SubjectText = subject_text,
        setup: Callable[[], Sequence[Remedy]] = tuple,
    ) -> None:
        self._name, self._address, self._event_log = name, address, event_log
        self.sources = sources
        self._accounts = accounts
        self._status_sentence = status_sentence
        self._notifier, self._clock, self._subject = notifier, clock, subject
        self._gauge = (metrics or Metrics()).gauge(
            "keeper_trouble", "1 for each active alert.", ("kind", "about")
        )
        self._exported: dict[str, tuple[str, str]] = {}
        """By key, the labels of the alerts in the gauge. Several alerts can share their labels."""
        self._tracker = AlertTracker(event_log.announced_alerts())
        self._setup, self._conditions = setup, conditions
        self._polled, self._polls = trio.Event(), Schedule(clock=clock)
        self._clients, self._was_ready = 0, False
        self._checks = Schedule(clock=clock)
        self._sections: dict[str, bytes] = {}

    async def run(self) -> None:
        """Poll until cancelled."""
        announced = self._event_log.announced_alerts()
        self._tracker = AlertTracker(announced, self._clock.now())
        for alert in announced:
            self._export(alert)
        async with trio.open_nursery() as nursery:
            if self._notifier is not None:
                nursery.start_soon(self._notifier.run)
            while True:
                self.poll(self._clock.now())
                await aligned_sleep(POLL_S)

    def poll(self, now: float) -> None:
        """Poll every source once."""
        for source in self.sources:
            source.poll(now)
        conditions = self._conditions()
        self._was_ready = readiness(conditions).ready
        changes = self._tracker.step(now, conditions)
        for change in changes:
            self._add_to_history(change)
        if changes:
            raised = [change.alert for change in changes if isinstance(change, AlertRaised)]
            resolved = [change.alert for change in changes if isinstance(change, AlertResolved)]
            self._event_log.save_announced(raised, resolved)
        # Publishing comes after storing, so a failed write delays a notification but loses none.
        for change in changes:
            self._publish(change)
        self._polls.succeed()
        if self._clients:
            self._sections = self._server_sent_events(now)
        self._polled.set()
        self._polled = trio.Event()

    def critical_alerts(self) -> list[Alert]:
        """Return the critical alerts of the last poll, announced or not."""
        return self._tracker.critical()

    def _add_to_history(self, change: AlertRaised | AlertResolved) -> None:
        """Add a change to the history."""
        alert, at_ms = change.alert, self._clock.unix_ms()
        resolved = isinstance(change, AlertResolved)
        state = Urgency.INFO if resolved or alert.kind == "starting" else alert.definition.urgency
        title = alert.definition.title.removesuffix(".")
        text = change.text if isinstance(change, AlertResolved) else title
        about = self._subject(alert, resolved)
        text += f": {about}" if about else ""
        explanation = "" if resolved else sentence(alert.cause)
        key = f"{alert.key} {'over' if resolved else 'began'} {at_ms}"
        self._event_log.add(DashboardEvent(key, state, text, explanation), at_ms)

    def _export(self, alert: Alert) -> None:
        self._exported[alert.key] = alert.labels
        self._gauge.labels(*alert.labels).set(1)

    def _publish(self, change: AlertRaised | AlertResolved) -> None:
        """Export an alert change to Prometheus, and send a notification."""
        alert = change.alert
        if isinstance(change, AlertRaised):
            self._export(alert)
            if alert.definition.urgency in SERIOUS_URGENCIES:
                log.warning("alert", kind=alert.kind, about=alert.about, why=alert.cause)
        elif self._exported.pop(alert.key, None) and alert.labels not in self._exported.values():
            self._gauge.remove(*alert.labels)
        if self._notifier is not None:
            self._notifier.notify(self._name(), change)

    def verdict(self, now: float) -> AlertVerdict:
        """Return the overall status. It is never fine without a recent poll."""
        active = self._tracker.active(now)
        if (age_s := self._polls.age_s) == math.inf:
            active.append(Alert("starting", "", "its components have not been checked yet"))
        elif age_s > MAX_POLL_AGE_S:
            cause = f"the dashboard has not checked the keeper for {age_s:.0f} s"
            active.insert(0, Alert("component", "dashboard", cause))
        return overall_status(active, self._status_sentence(), self._setup())

    def verdict_section(self) -> Json[VerdictSection]:
        """Return the state that every page shows. A lost readiness does not wait for a poll."""
        is_aged = self._was_ready and self._polls.age_s >= READINESS_S
        if is_aged and self._checks.start_if_due(READINESS_S):
            self._was_ready = readiness(self._conditions()).ready
        verdict = self.verdict(self._clock.now())
        return VerdictSection(
            state=verdict.state,
            title=verdict.title,
            why=verdict.why,
            todo=list(map(asdict, verdict.todo)),
            ready=self._was_ready and self._polls.age_s <= MAX_POLL_AGE_S,
            alerts=[
                AlertRow(one.definition.urgency, one.definition.title, sentence(one.cause)).json()
                for one in verdict.alerts[:MAX_ALERTS]
            ],
        ).json()

    def sections(self, now: float) -> dict[str, Any]:
        """Return every section of the dashboard."""
        by_name: dict[str, Any] = {
            "node": KeeperSection(
                name=self._name(),
                version=__version__,
                address="0x" + self._address.hex(),
            ).json(),
            "verdict": self.verdict_section(),
            "positions": PositionsSection(
                title=self._primary_accounts().title,
                caption=self._primary_accounts().summary(),
            ).json(),
            "history": self._history(),
        }
        for source in self.sources:
            by_name |= source.sections(now)
        return by_name

    def _primary_accounts(self) -> Accounts:
        """Return the accounts to show: the owner's own, if there are any."""
        return next((account for account in self._accounts if account.find("")), self._accounts[-1])

    def _history(self) -> Json[HistorySection]:
        rows = self._event_log.newest(PAGE_ROWS)
        summary = "The newest event is first." if rows else "Nothing yet."
        return HistorySection(caption=summary, rows=rows).json()

    # HTTP

    def routes(self) -> dict[str, Route]:
        """Return the handler of each dashboard path."""
        return {path: static_file_route(*file) for path, file in FILES.items()} | {
            "/events": lambda _: StreamingResponse(self._stream_events),
            "/overview": lambda _: Response(_json(self.sections(self._clock.now()))),
            "/verdict": lambda _: Response(_json(self.verdict_section())),
            "/positions": self._positions,
            "/history": self._history_page,
        }

    def _server_sent_events(self, now: float) -> dict[str, bytes]:
        return {
            name: b"event: %s\ndata: %s\n\n" % (name.encode(), _json(part))
            for name, part in self.sections(now).items()
        }

    async def _stream_events(self, send: Send) -> None:
        """Stream the changed sections as fast as the client reads, skipping outdated versions."""
        sent: dict[str, bytes] = {}
        self._clients += 1
        try:
            if self._clients == 1:
                self._sections = self._server_sent_events(self._clock.now())
            while True:
                polled, sections = self._polled, self._sections
                fresh = [raw for name, raw in sections.items() if sent.get(name) != raw]
                sent = dict(sections)
                await send(b"".join(fresh) + b"event: beat\ndata: {}\n\n")
                await self._keep_alive(send, until=polled)
        finally:
            self._clients -= 1

    async def _keep_alive(self, send: Send, until: trio.Event) -> None:
        """Show that the last sections still hold, for as long as their poll is recent."""
        while True:
            with trio.move_on_after(ALIVE_S):
                await until.wait()
            if until.is_set():
                return
            if self._polls.age_s <= MAX_POLL_AGE_S:
                await send(b"event: alive\ndata: {}\n\n")

    def _positions(self, query: str) -> Response:
        """Answer /positions?first=&count=&find= or ?ids=&find=: rows of accounts."""
        parameters = {name: values[0] for name, values in parse_qs(query).items()}
        text = parameters.get("find", "")[:MAX_SEARCH_LENGTH]
        lists = self._accounts if text else (self._primary_accounts(),)
        ids = [account for accounts in lists for account in accounts.find(text)]
        if "ids" in parameters:
            chosen: Sequence[str] = parameters["ids"].split(",")[:MAX_ROWS]
            total = len(chosen)
        else:
            first, count = _number(parameters, "first", 0), _number(parameters, "count", PAGE_ROWS)
            chosen, total = ids[first : first + min(count, MAX_ROWS)], len(ids)
        rows = [row for account in chosen if (row := self._row(account)) is not None]
        return Response(_json(PositionPage(total=total, matches=len(ids), rows=rows).json()))

    def _row(self, account: str) -> Json[PositionRow] | None:
        return next((row for accounts in self._accounts if (row := accounts.row(account))), None)

    def _history_page(self, query: str) -> Response:
        """Answer /history?before=&until=: rows before an id, or up to a time in ms."""
        parameters = {name: values[0] for name, values in parse_qs(query).items()}
        before, until_ms = _number(parameters, "before", 0), _number(parameters, "until", 0)
        return Response(
            _json(HistorySection(rows=self._event_log.newest(PAGE_ROWS, before, until_ms)).json())
        )


def _number(parameters: Mapping[str, str], name: str, default: int) -> int:
    text = parameters.get(name, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) < 16 else default


def _json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()
