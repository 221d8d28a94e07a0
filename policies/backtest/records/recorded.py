"""Run a policy over a node's record: its views, and the auctions that followed.

    Viewed ─▶ child process ─▶ Act(price) ─▶ auction_replay.py ─▶ recorded_score.py ─▶ Score

A node's record is history, so the policy's decisions do not change later views. An entry's `desk`
names its venue, and is empty for the network's own tasks.
"""

import hashlib
import math
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from itertools import islice
from pathlib import Path

from keeper.common.formulas.quantile import P50, P99, quantile
from policies import api
from policies.api import MarketView
from policies.backtest.records.recorded_score import RecordedScore, score_for
from policies.backtest.score import MAX_POINTS, Score
from policies.backtest.worker import PolicyCaller
from policies.records.auction import AuctionRecord, OwnBids
from policies.records.format import (
    KIND_OF_DESK,
    ORDERS,
    Decided,
    Entry,
    ReceiptEntry,
    RecordError,
    StartingBook,
    UncertifiedBid,
    Viewed,
    decisions_bytes,
    entries_in,
)
from policies.records.income import income_in
from policies.records.older_auctions import keeper_of, with_auctions
from policies.sandbox.diagnosis import missing_size
from policies.sandbox.process import PolicyFault, PolicySpec
from policies.sandbox.session import PolicySession, open_session
from policies.sandbox.worker import ready_of
from policies.views import DEFINITIONS, ViewFeed

Progress = Callable[[str, int], None]
_NOT_REPLAYED = {
    "": "All bonds stay as they were recorded, so a record cannot judge how a policy uses a"
    " scarce bond. A backtest on prices with --bond can.",
    ORDERS: "An early fill counts only if the keeper made it, so a record cannot judge a policy"
    " that would have made more.",
}
"""By desk: what stays as it was recorded, whatever the policy decides."""


def is_recorded(path: Path | str) -> bool:
    """Return whether a node wrote this record, and not `keeper policy convert`.

    Raises:
        RecordError: its header or first entry is damaged.
    """
    first = next(entries_in(path), None)
    # A converted record begins with a `StartingBook`: the accounts that a backtest starts from.
    return first is not None and not isinstance(first, StartingBook)


def require_decisions(path: Path | str, *, awaited: bool = False) -> None:
    """Refuse a record without a node's decisions. With `awaited`, the node may still write them.

    Raises:
        RecordError: it holds prices or nothing to decide on, or is damaged.
    """
    if not is_recorded(path):
        raise RecordError(
            f"{path}: holds prices, not a node's decisions; use `keeper policy backtest` for it"
        )
    if not awaited and not any(isinstance(entry, Decided) for entry in entries_in(path)):
        raise RecordError(f"{path}: the node saw no task, so it decided nothing")


def length_of(path: Path | str, venue: str) -> tuple[int, int]:
    """Verify a record, and return its number of views of a venue and its number of entries.

    Raises:
        RecordError: it is damaged, or has no such view.
    """
    views, entries, venues = 0, 0, set[str]()
    for entry in entries_in(path):
        entries += 1
        if isinstance(entry, Viewed):
            views += entry.desk == venue
            venues.add(entry.desk)
    if not venues:
        raise RecordError(
            f"{path}: {entries} entries of a node, but no task, so there is nothing to backtest"
        )
    if not views:
        known = ", ".join(sorted(repr(other) for other in venues))
        lack = missing_views(venue) or f"has no views of venue {venue!r}; it has {known}"
        raise RecordError(f"{path}: {lack}")
    return views, entries


def missing_views(desk: str) -> str:
    """Return why a record has no views of orders or of duties; nothing for another desk."""
    if desk and (kind := KIND_OF_DESK.get(desk)):
        return (
            f"has no views of {desk}, because only a keeper with a {kind} policy records them;"
            f" run `keeper policy promote {kind} --to shadow --home HOME`, and restart the keeper"
        )
    return ""


def limits_of(desk: str) -> tuple[str, ...]:
    """Return what a backtest on a desk of a node's record cannot judge."""
    return (_NOT_REPLAYED[desk],) if desk in _NOT_REPLAYED else ()


def why_not_judged(desk: str) -> str:
    """Return why a node's record gives no profit for the policies of a desk, or an empty text."""
    for kind in (api.Kind.ROUTING, api.Kind.HEDGING, api.Kind.DELEVERAGE):
        if DEFINITIONS[kind].label == desk:
            return (
                f"A keeper's record cannot judge a {kind} policy, because other decisions would"
                " have changed the later views. A backtest on prices simulates their effects."
            )
    return ""


class _LocalSession:
    """Calls a policy in this process, as a `PolicySession` calls one in the sandbox."""

    elapsed_us, printed = 0, ""

    def __init__(self, policy: api.Policy) -> None:
        self.ready = ready_of(policy.manifest)
        self.feed, self._caller = ViewFeed(self.ready), PolicyCaller(policy, None)
        api.plotted.clear()

    async def decide(self, view: MarketView) -> api.Answer:
        answer = self._caller.decide(self.feed.next(view))
        if isinstance(answer, api.Fault):
            raise PolicyFault(answer.cause, answer.detail)
        return api.Answer(view.view, answer, b"", dict(api.plotted))


async def play(
    session: PolicySession | _LocalSession,
    entries: Iterable[Entry],
    accounting: RecordedScore,
    between: tuple[float, float] = (-math.inf, math.inf),
    on_answer: Callable[[MarketView, api.Answer], None] = lambda _view, _answer: None,
) -> None:
    """Ask a policy about the views of one desk, and pass its acts and the auctions to `accounting`.

    The policy keeps its own state. The recorded state belongs to the policy that decided then.

    Raises:
        PolicyFault: the policy crashed, timed out or gave an invalid answer.
    """
    desk = accounting.desk
    for entry in with_auctions(entries, accounting.replay.keeper):
        match entry:
            case Viewed(view=view) if entry.desk == desk:
                if not between[0] <= view.now_ms < between[1]:
                    session.feed.next(view)
                    continue
                answer = await session.decide(accounting.replay.with_replayed_auctions(view))
                if problem := missing_size(view.view, answer.decisions):
                    raise PolicyFault("schema", problem)
                accounting.on_view(view, answer.decisions)
                on_answer(view, answer)
            case AuctionRecord() if entry.desk == desk:
                accounting.on_auction(entry)
            case Decided() if entry.desk == desk:
                accounting.replay.on_entry(entry)
            case ReceiptEntry() if not desk:
                accounting.on_receipt(entry)
            case OwnBids() | UncertifiedBid():
                accounting.replay.on_entry(entry)
            case _:
                continue


async def rerun_policy(
    spec: PolicySpec,
    path: Path | str,
    views: int,
    venue: str = "",
    progress: Progress = lambda _name, _done: None,
    entries: int | None = None,
    between: tuple[float, float] = (-math.inf, math.inf),
    local: api.Policy | None = None,
) -> Score:
    """Return the score of one policy over a node's record.

    Args:
        spec: the policy.
        path: the record.
        views: its number of views, which sets the sampling interval of the time series.
        venue: the venue whose views are meant; empty: the network's own tasks.
        progress: receives (policy, views done).
        entries: how many to read, so that all policies see the same part of a growing record.
        between: the range of time in ms. Earlier views only supply past prices.
        local: the policy, if it runs in this process.

    Raises:
        PolicyFault: the policy crashed, timed out or gave an invalid answer.
        RecordError: the record is damaged.
    """
    ledger = income_in(islice(entries_in(path), entries))
    accounting = score_for(spec.name, keeper_of(path), venue, ledger)
    score, digest = accounting.score, hashlib.blake2b(digest_size=16)
    times: list[int] = []
    sample_interval = max(1, views // MAX_POINTS)

    def on_answer(view: MarketView, answer: api.Answer) -> None:
        times.append(session.elapsed_us)
        score.count_if_slow(view, session.elapsed_us // 1000)
        digest.update(decisions_bytes(answer.decisions))
        if score.ticks % sample_interval == 1 or sample_interval == 1:
            accounting.sample()
            score.add_values(view.now_ms, answer.plotted)
            progress(spec.name, score.ticks)

    async with (
        open_session(spec) if local is None else nullcontext(_LocalSession(local)) as session
    ):
        score.budget_ms = session.ready.budget_ms
        await play(session, islice(entries_in(path), entries), accounting, between, on_answer)
    if not score.ticks:
        raise RecordError(f"{path}: has no views in this range of time")
    accounting.sample()
    score.prints, score.decisions_hash = session.printed, digest.hexdigest()
    score.decide_p50_us, score.decide_p99_us = quantile(times, P50), quantile(times, P99)
    accounting.finish()
    if reason := why_not_judged(venue):
        score.is_judged = False
        score.caveats.append(reason)
    return score
