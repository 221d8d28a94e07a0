"""Looks at a keeper every few seconds, keeps its history, and shows its page.

    every LOOK_S: troubles ─▶ Watch ─┬─ began, over ─▶ Diary, Messenger
                                     └─ verdict ──────────────┐
    while somebody looks: parts ──────────────────────────────┴─▶ GET /events
    rows, when asked for:  GET /positions, /history

A keeper hands it what it has; one without a network hands it less, and its page shows less.
"""

import json
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict
from typing import Any, Protocol
from urllib.parse import parse_qs

import structlog
import trio

from keeper import __version__
from keeper.common.aligned_sleep import rest
from keeper.common.metrics import Metrics
from keeper.node.dashboard.accounts import Accounts
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.dashboard.formatting import chain_name, sentence
from keeper.node.monitoring.alert_tracker import (
    GRAVE,
    AlertRaised,
    AlertResolved,
    AlertTracker,
    AlertVerdict,
    judge,
)
from keeper.node.monitoring.alerts import Alert, Urgency
from keeper.node.monitoring.notifier import Notifier
from keeper.web.assets import page_file
from keeper.web.server import Response, Route, Send, StreamingResponse

log = structlog.get_logger(__name__)
LOOK_S = 3.0
"""Between two looks: the page hears as often that its keeper lives."""
ROWS = 8
"""Of the history at a time: what a screen shows."""
MOST_ROWS = 50
"""Accounts in one answer."""
MOST_TEXT = 66
"""Of a search: an account id."""
FILES = {
    "/": ("page.html", "text/html"),
    "/page.css": ("page.css", "text/css"),
    "/page.js": ("page.js", "text/javascript"),
}


class PageSource(Protocol):
    """A part of a keeper that has something to tell its owner."""

    def look(self, now: float) -> None:
        """Note what changes with time; called at every look, before the others."""
        ...

    def troubles(self, now: float) -> Iterable[Alert]:
        """Return what is wrong now."""
        ...

    def parts(self, now: float) -> Mapping[str, Mapping[str, Any]]:
        """Return parts of the page by name: a sentence `say`, and rows of tables."""
        ...


class Overview:
    """Everything the owner of one keeper sees.

    Args:
        name: the keeper's name, and what it may do.
        address: of its operator key.
        diary: the stored history.
        sources: what has something to tell.
        accounts: what it watches, the owner's own first; at least one.
        fine: the sentence for when nothing is wrong.
        messenger: who tells people that are not looking.
        metrics: where troubles are shown to Prometheus.
        clock: unix seconds, for what is stored.
    """

    def __init__(
        self,
        name: Callable[[], str],
        address: bytes,
        diary: EventLog,
        sources: Sequence[PageSource],
        accounts: Sequence[Accounts],
        fine: Callable[[], str],
        messenger: Notifier | None = None,
        metrics: Metrics | None = None,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._name, self._address, self._diary = name, address, diary
        self._sources, self._accounts, self._fine = sources, accounts, fine
        self._messenger, self._clock = messenger, clock
        self._gauge = (metrics or Metrics()).gauge(
            "keeper_trouble", "1 for everything that is wrong now.", ("kind", "about")
        )
        self._watch = AlertTracker(diary.told())
        self._looked = trio.Event()
        self._readers = 0
        self._parts: dict[str, bytes] = {}

    async def run(self) -> None:
        """Look until cancelled."""
        told = self._diary.told()
        self._watch = AlertTracker(told, trio.current_time())
        for trouble in told:
            self._gauge.labels(trouble.kind, trouble.about).set(1)
        async with trio.open_nursery() as nursery:
            if self._messenger is not None:
                nursery.start_soon(self._messenger.run)
            while True:
                self.look(trio.current_time())
                await rest(LOOK_S)

    def look(self, now: float) -> None:
        """Look once."""
        troubles: list[Alert] = []
        for source in self._sources:
            source.look(now)
            troubles += source.troubles(now)
        changes = self._watch.step(now, troubles)
        for change in changes:
            self._write(change)
        if changes:
            began = [change.trouble for change in changes if isinstance(change, AlertRaised)]
            over = [change.trouble for change in changes if isinstance(change, AlertResolved)]
            self._diary.keep_told(began, over)
        for change in changes:  # once all is written: where that fails, it is told later, not lost
            self._tell(change)
        if self._readers:
            self._parts = self._encoded(now)
        self._looked.set()
        self._looked = trio.Event()

    def _write(self, change: AlertRaised | AlertResolved) -> None:
        """Add a change to the history."""
        trouble, at_ms = change.trouble, int(self._clock() * 1000)
        over = isinstance(change, AlertResolved)
        state = Urgency.INFO if over or trouble.kind == "starting" else trouble.means.state
        text = trouble.means.over if over else trouble.means.title.removesuffix(".")
        about = trouble.about
        if about.isdigit():
            about = chain_name(int(about))
        text += f": {about}" if about else ""
        why = "" if over else sentence(trouble.why)
        key = f"{trouble.key} {'over' if over else 'began'} {at_ms}"
        self._diary.tell(DashboardEvent(key, state, text, why), at_ms)

    def _tell(self, change: AlertRaised | AlertResolved) -> None:
        """Show a change to Prometheus, and send it to people."""
        labels = change.trouble.kind, change.trouble.about
        if isinstance(change, AlertRaised):
            self._gauge.labels(*labels).set(1)
            if change.trouble.means.state in GRAVE:
                log.warning("alert", kind=labels[0], about=labels[1], why=change.trouble.why)
        else:
            self._gauge.remove(*labels)
        if self._messenger is not None:
            self._messenger.tell(self._name(), change)

    def verdict(self, now: float) -> AlertVerdict:
        """Return how things stand."""
        return judge(self._watch.standing(now), self._fine())

    def parts(self, now: float) -> dict[str, Any]:
        """Return every part of the page."""
        found: dict[str, Any] = {
            "node": {
                "name": self._name(),
                "version": __version__,
                "address": "0x" + self._address.hex(),
            },
            "verdict": asdict(self.verdict(now)),
            "positions": {
                "title": self._first().title,
                "say": self._first().say(),
            },
            "history": self._history(),
        }
        for source in self._sources:
            found |= source.parts(now)
        return found

    def _first(self) -> Accounts:
        """Return the accounts to show: the owner's own, if there are any."""
        return next((account for account in self._accounts if account.find("")), self._accounts[-1])

    def _history(self) -> dict[str, Any]:
        rows = self._diary.newest(ROWS)
        say = "The newest first. A line opens to say why." if rows else "Nothing yet."
        return {"say": say, "rows": rows}

    # over HTTP

    def routes(self) -> dict[str, Route]:
        """Return what answers each path of the page."""
        return {path: page_file(*found) for path, found in FILES.items()} | {
            "/events": lambda _: StreamingResponse(self._feed),
            "/overview": lambda _: Response(_json(self.parts(trio.current_time()))),
            "/positions": self._positions,
            "/history": self._older,
        }

    def _encoded(self, now: float) -> dict[str, bytes]:
        return {
            name: b"event: %s\ndata: %s\n\n" % (name.encode(), _json(part))
            for name, part in self.parts(now).items()
        }

    async def _feed(self, send: Send) -> None:
        """Send every part that changed, as often as its reader takes them: the newest only."""
        sent: dict[str, bytes] = {}
        self._readers += 1
        try:
            if self._readers == 1:
                self._parts = self._encoded(trio.current_time())
            while True:
                looked, parts = self._looked, self._parts
                fresh = [raw for name, raw in parts.items() if sent.get(name) != raw]
                sent = dict(parts)
                await send(b"".join(fresh) + b"event: beat\ndata: {}\n\n")
                await looked.wait()
        finally:
            self._readers -= 1

    def _positions(self, query: str) -> Response:
        """Answer /positions?first=&count=&find= or ?ids=: rows of accounts."""
        asked = {name: values[0] for name, values in parse_qs(query).items()}
        text = asked.get("find", "")[:MOST_TEXT]
        if "ids" in asked:
            chosen: Sequence[str] = asked["ids"].split(",")[:MOST_ROWS]
            total = len(chosen)
        else:
            among = self._accounts if text else (self._first(),)
            ids = [one for accounts in among for one in accounts.find(text)]
            first, count = _number(asked, "first", 0), _number(asked, "count", ROWS)
            chosen, total = ids[first : first + min(count, MOST_ROWS)], len(ids)
        rows = [row for one in chosen if (row := self._row(one)) is not None]
        return Response(_json({"total": total, "rows": rows}))

    def _row(self, account: str) -> dict[str, Any] | None:
        return next((row for one in self._accounts if (row := one.row(account))), None)

    def _older(self, query: str) -> Response:
        """Answer /history?before=&until=: rows before an id, or up to a time in ms."""
        asked = {name: values[0] for name, values in parse_qs(query).items()}
        before, until_ms = _number(asked, "before", 0), _number(asked, "until", 0)
        return Response(_json({"rows": self._diary.newest(ROWS, before, until_ms)}))


def _number(asked: Mapping[str, str], name: str, otherwise: int) -> int:
    text = asked.get(name, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) < 16 else otherwise


def _json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()
