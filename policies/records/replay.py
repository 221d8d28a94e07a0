"""Read decisions back from a record, and ask a policy again.

An entry's `desk` names its venue, and is empty for the network's own tasks. The fallback decides
while a policy is down.

`history_of` collects everything that a record holds about one task. `replay` checks whether a
policy decides as it did then.
"""

import hashlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec

from keeper.common.text import printable
from policies import api
from policies.api import Act, Decision, MarketView
from policies.backtest.records.recorded import length_of, require_decisions
from policies.records.auction import AuctionBid, AuctionRecord, OwnBids, OwnRounds
from policies.records.bid_steps import BidSteps
from policies.records.endings import AwardEnded
from policies.records.format import (
    Decided,
    ReceiptEntry,
    RecordedBid,
    Sent,
    UncertifiedBid,
    Viewed,
    decisions_bytes,
    entries_in,
    view_hash,
)
from policies.records.older_auctions import entries_with_auctions, keeper_of
from policies.sandbox.process import PolicySpec
from policies.sandbox.session import open_session
from policies.views import DEFINITIONS


@dataclass(frozen=True, slots=True)
class TaskHistory:
    """Everything that a record holds about one task."""

    task: bytes
    decisions: tuple[tuple[Decided, Decision], ...]
    views: tuple[tuple[int, bytes], ...]
    """(number, hash) of the view of each decision."""
    bids: tuple[AuctionBid | RecordedBid, ...]
    """The bids of its auctions. An older record has all that were gossiped instead."""
    awards: tuple[AuctionRecord, ...]
    sent: tuple[Sent, ...]
    received: tuple[ReceiptEntry, ...]
    uncertified: tuple[UncertifiedBid, ...] = ()
    """This keeper's bids that did not enter their auction."""
    keeper: bytes = b""
    """The address of the keeper that wrote the record."""
    bid_steps: tuple[BidSteps | None, ...] = ()
    """For each of `awards`, the steps of this keeper's bid if the record has them."""
    endings: tuple[AwardEnded, ...] = ()
    """How the awards that this keeper won have ended."""


def tasks_with_prefix(path: Path, prefix: bytes | str) -> list[bytes]:
    """Return the tasks of a record whose hex starts with `prefix`."""
    text = prefix.hex() if isinstance(prefix, bytes) else prefix.lower().removeprefix("0x")
    tasks = {
        decision.task
        for entry in entries_in(path)
        if isinstance(entry, Decided)
        for decision in entry.decisions
        if decision.task.hex().startswith(text)
    }
    return sorted(tasks)


def history_of(path: Path, task: bytes) -> TaskHistory:
    """Return a record's entries about a task.

    Raises:
        RecordError: the record is damaged.
    """
    decisions: list[tuple[Decided, Decision]] = []
    hashes: dict[tuple[str, int], bytes] = {}
    bids: list[AuctionBid | RecordedBid] = []
    awards, sent, received, uncertified, endings = [], [], [], [], []
    keeper, rounds, bid_steps = keeper_of(path), OwnRounds(), []
    for entry in entries_with_auctions(path):
        match entry:
            case Viewed(view=view, desk=label):
                hashes[label, view.view] = view_hash(view)
            case Decided():
                decisions.extend(
                    (entry, decision) for decision in entry.decisions if decision.task == task
                )
            case RecordedBid() if entry.task == task:
                bids.append(entry)
            case UncertifiedBid() if entry.task == task:
                uncertified.append(entry)
            case AuctionRecord() if entry.task == task:
                awards.append(entry)
                bid_steps.append(rounds.steps_in(entry, keeper))
                bids += entry.bids if entry.id else ()
            case AwardEnded() if entry.task == task:
                endings.append(entry)
            case OwnBids():
                rounds.add(entry)
            case Sent() if entry.task == task:
                sent.append(entry)
            case ReceiptEntry() if entry.task == task:
                received.append(entry)
            case _:
                continue
    views = tuple(
        (decided.view, hashes.get((decided.desk, decided.view), b"")) for decided, _ in decisions
    )
    return TaskHistory(
        task,
        tuple(decisions),
        views,
        tuple(bids),
        tuple(awards),
        tuple(sent),
        tuple(received),
        tuple(uncertified),
        keeper,
        tuple(bid_steps),
        tuple(endings),
    )


@dataclass(frozen=True, slots=True)
class Change:
    """A decision that differs in a second run."""

    view: int
    task: bytes
    then: str
    now: str


MAX_CHANGES = 100
"""Limit of the changes that are listed. All differing views are still counted."""


@dataclass(frozen=True, slots=True)
class Replay:
    """The result of running a policy again over recorded views.

    Args:
        views: how many views the policy was asked about.
        different: the views on which it decided differently. The wording of a reason is ignored.
        digest: a hash of every decision of the second run, including the reasons.
        changes: the first `MAX_CHANGES` decisions that differ.
        reworded: the number of views on which only the reasons differ.
    """

    views: int
    different: tuple[int, ...]
    digest: str = ""
    changes: tuple[Change, ...] = ()
    reworded: int = 0


def describe_decision(decision: Decision | None) -> str:
    """Return a decision in words, followed by its reason."""
    if decision is None:
        return "nothing"
    reason = printable(decision.why)
    match decision:
        case Act():
            fixed = "a fixed " if decision.fixed else ""
            return f"bid {fixed}{decision.price / 10**6:,.2f} USD: {reason}"
        case api.Defer():
            return f"wait until {decision.until_ms}: {reason}"
        case _:
            return f"skipped: {reason}"


def _without_reasons(decisions: Iterable[Decision]) -> tuple[Decision, ...]:
    return tuple(msgspec.structs.replace(decision, why="") for decision in decisions)


def _changes(
    view: int, recorded: tuple[Decision, ...], replayed: tuple[Decision, ...]
) -> Iterator[Change]:
    before = {decision.task: decision for decision in recorded}
    after = {decision.task: decision for decision in replayed}
    changed = False
    for task in sorted(before.keys() | after.keys()):
        old, new = before.get(task), after.get(task)
        if old and new and _without_reasons([old]) == _without_reasons([new]):
            continue
        changed = True
        descriptions = describe_decision(old), describe_decision(new)
        if descriptions[0] == descriptions[1]:
            names = [
                name
                for name in getattr(old, "__struct_fields__", ())
                if getattr(old, name) != getattr(new, name, None)
            ]
            descriptions = descriptions[0], f"the same, but with a different {' and '.join(names)}"
        yield Change(view, task, *descriptions)
    if not changed:
        yield Change(view, b"", "the same decisions", "in another order")


def first_policy_name(path: Path, venue: str = "") -> str:
    """Return the name of the policy that decided first in a record.

    Raises:
        RecordError: the record is damaged, or holds no decisions of a node.
    """
    require_decisions(path)
    names = (
        entry.policy
        for entry in entries_in(path)
        if isinstance(entry, Decided) and entry.desk == venue
    )
    return next(names, "liquidation")


async def replay(
    spec: PolicySpec, path: Path, venue: str = "", task: bytes | None = None
) -> Replay:
    """Return whether a policy decides on a record's views as it did.

    Views that the fallback answered are skipped, because the policy never saw them. Without a
    `venue`, the policy's kind selects the views. Changes are listed for all tasks, or for `task`.

    Raises:
        PolicyFault: the policy crashed, timed out or gave an invalid answer.
        RecordError: the record is damaged.
    """
    require_decisions(path)
    different: list[int] = []
    changes: list[Change] = []
    digest, count, reworded = hashlib.blake2b(digest_size=16), 0, 0
    async with open_session(spec) as session:
        venue = venue or DEFINITIONS[session.ready.kind].label
        length_of(path, venue)  # refuses a record without such views
        view: MarketView | None = None
        for entry in entries_in(path):
            if isinstance(entry, Viewed) and entry.desk == venue:
                view = entry.view
                session.state = session.state if entry.state is None else entry.state
            elif isinstance(entry, Decided) and entry.desk == venue and view is not None:
                if entry.view != view.view or entry.source == "fallback":
                    session.feed.next(view)
                    continue
                decisions = (await session.decide(view)).decisions
                digest.update(decisions_bytes(decisions))
                count += 1
                if _without_reasons(decisions) == _without_reasons(entry.decisions):
                    reworded += decisions != entry.decisions
                else:
                    different.append(view.view)
                    changed = _changes(view.view, entry.decisions, decisions)
                    changes += (change for change in changed if task in (None, change.task))
                    del changes[MAX_CHANGES:]
    return Replay(count, tuple(different), digest.hexdigest(), tuple(changes), reworded)
