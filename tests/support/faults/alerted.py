"""Faults that must raise one kind of alert.

    the fault begins ─▶ the alert's message arrives ─▶ the fault ends ─▶ the message of its end

Each is one case. It begins just before the story's incident, and all other properties apply too.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import patch

import trio

from keeper.node.monitoring.alerts import NEVER_S, Readiness
from keeper.node.monitoring.kinds import ALERT_KINDS
from tests.support.faults.catalog import Event, Fault
from tests.support.faults.world import World

PREFIX = "alert-"
RAISED_S = 60


@dataclass(frozen=True, slots=True)
class AlertedFault:
    """A change that the keeper must announce.

    Args:
        change: the fault lasts while this context is entered.
        raised_s: the time in which the alert must be announced.
        ends: False if nothing can undo the fault.
    """

    change: Callable[[], AbstractContextManager[Any]]
    raised_s: int = RAISED_S
    ends: bool = True


def alert_events(faults: Mapping[str, AlertedFault], at_s: float) -> dict[str, Event]:
    """Return an event for each kind of alert."""
    return {PREFIX + kind: partial(_cause, kind, fault, at_s) for kind, fault in faults.items()}


def has_message(world: World, headline: str) -> bool:
    """Return whether the keeper has tried to send a message with this headline."""
    return any(sent["title"].endswith(headline.removesuffix(".")) for _, sent in world.messages)


async def _is_shown(world: World, kind: str) -> bool:
    """Return whether an alert is announced, and ends the keeper's readiness if it should."""
    definition = ALERT_KINDS[kind]
    if definition.raise_after_s != NEVER_S and not has_message(world, definition.title):
        return False
    if definition.readiness is not Readiness.FAILS:
        return True
    page = await world.network.get("/readyz") or {"reasons": ()}
    return any(reason["code"] == definition.code for reason in page["reasons"])


async def _cause(kind: str, alerted: AlertedFault, at_s: float, world: World, _: Fault) -> None:
    await trio.sleep(max(0.0, at_s - world.elapsed()))
    if await _is_shown(world, kind):
        world.missed_alert = f"the alert {kind} is shown before its fault"
        return
    with alerted.change(), trio.move_on_after(alerted.raised_s) as waiting:
        while not await _is_shown(world, kind):  # noqa: ASYNC110  it polls another component
            await trio.sleep(0.5)
    if waiting.cancelled_caught:
        page = await world.network.get("/readyz")
        world.missed_alert = f"no alert {kind} within {alerted.raised_s} s: {page}"
    elif alerted.ends:
        world.ending_alert = kind


def raising(owner: object, name: str) -> AbstractContextManager[Any]:
    """Give a function of the keeper a bug."""
    return patch.object(owner, name, side_effect=ZeroDivisionError("a bug"))


@contextmanager
def between(
    begin: Callable[[], object], end: Callable[[], object] = lambda: None
) -> Iterator[None]:
    """Make a change, and then undo it."""
    begin()
    yield
    end()
