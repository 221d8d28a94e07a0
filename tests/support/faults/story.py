"""What a story must provide. Add a new one to `stories/__init__.py`."""

import io
import math
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any

import trio

from tests.support.faults.alerted import AlertedFault
from tests.support.faults.catalog import Event
from tests.support.faults.lasting import LastingFault
from tests.support.faults.world import World
from tests.support.in_process import USAGE_STATUS, run_command, todays_program

REPEAT_S = 15.0
"""The time after which a user repeats a command."""
SENDING = "*@eth_sendRawTransaction*"
"""The faults that a story sweeps if only its transaction differs from another story's."""


@dataclass(frozen=True, slots=True)
class Truth:
    """The state of the world, read without the keeper's code.

    Args:
        done: the keeper has handled the incident, or no longer needs to or can.
        danger: why all is not well: an account is endangered, or the keeper could not act.
        unsafe: what the keeper did that it must never do.
        in_transit: the keeper has acted and waits for others. It may then be ready and silent.
    """

    done: bool
    danger: str = ""
    unsafe: str = ""
    in_transit: bool = False


class Story(ABC):
    """An incident that a keeper must handle. Each case runs on a copy of the built story."""

    incident_at_s = 20.0
    """When `incident` begins, after the keeper's start."""
    outside_s = 0.0
    """How long the keeper must wait for others, such as a bridge, before it can be done."""
    calm_recovery_s = math.inf
    """How late the keeper may be without any fault, if a rival takes the work after that."""
    calm_run_s = 300
    """The length of the run without faults, which cases are compared with."""
    warm_up_s = 0.0
    """If not 0, the keeper first runs `warm_up` for at most this long, once for all cases."""
    can_branch = True
    """False if the node has child processes, which forked cases could not share."""
    daily_calls: tuple[str, int] | None = None
    """A service, and the most calls a day that it may get while there is no incident."""
    swept = "*"
    """The pattern of the sweep's faults, if another story makes all other kinds of request."""
    own_sites: tuple[str, ...] = ()
    """The beginnings of call sites that this story refuses for good, even if an earlier one has.
    They are those that its job needs, and that the nodes of other stories use while idle."""
    refused_s = 0.0
    """The least length of a case after a refusal for good, if the keeper acts on a timeout."""
    instant_events: frozenset[str] = frozenset()
    """Those of `events` that have no duration."""
    extra_runs = 0
    """The complete runs of a command that reported the fault, or that could not recognize it.
    The user has asked for each, so each may make the calls of the run without faults."""

    @abstractmethod
    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Deploy contracts, add chains and services, and create the home. Time is real here."""

    @abstractmethod
    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Start the incident. In a storm, `prices` follow it: one per second, starting at 1."""

    @abstractmethod
    def truth(self, world: World) -> Truth:
        """Return the true state. It is called every second."""

    async def warm_up(self, world: World) -> None:
        """Return when the running keeper has the state with which every case begins."""
        raise NotImplementedError

    async def background(self, world: World) -> None:
        """Keep the world alive from the start of a case, for example by publishing prices."""
        await trio.lowlevel.checkpoint()

    def events(self) -> Mapping[str, Event]:
        """Return the faults of this story's own world by name, such as a paused token."""
        return {}

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        """Return the changes that keep this story's keeper from acting until its owner helps."""
        return {}

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return faults by the kind of alert that each must raise. Subclasses do not run them."""
        return {}

    def audit(self, world: World, status: Mapping[str, Any]) -> str:
        """Return how the keeper's accounts in /status differ from the world after the incident."""
        return ""

    async def false_event(self, world: World, status: Mapping[str, Any]) -> str:
        """Return how one of the dashboard's events differs from the world, or an empty text."""
        return ""

    def is_green(self, status: Mapping[str, Any]) -> bool:
        """Return whether /status says that all is well."""
        return all(row["protection"] == "protected" for row in status["guards"])


async def invoke(world: World, words: Sequence[str], output: io.StringIO) -> bool:
    """Run a `keeper` command as a new process would, and return whether it failed."""
    world.machine.starts += 1
    world.notes = output
    status = await run_command(todays_program(), words, output, output)
    assert status != USAGE_STATUS, output.getvalue()
    return status != 0


class CommandStory(Story):
    """A user runs commands in place of the node. With no status, a wrong output is unsafe."""

    unsafe = ""

    @abstractmethod
    async def use(self) -> None:
        """Run the commands until the user is content."""

    def replace_node(self, world: World) -> None:
        """Let `use` begin with the incident, and again after each kill. Call it in `build`."""

        async def program() -> None:
            await self._begun.wait()
            await self.use()
            await trio.sleep_forever()

        todays_program()  # it is built once, before the cases are forked
        self._begun = trio.Event()
        world.machine.program = program

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        self._begun.set()
