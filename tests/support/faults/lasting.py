"""Faults that never end by themselves, and the owner who ends them by the keeper's advice.

    the fault begins ─▶ the owner is away ─▶ follows the dashboard's steps ─▶ the alert must end

While the owner is away, the keeper cannot act, so no page may say that all is well.
"""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import trio

from keeper.common.formatting import chain_name
from keeper.node.monitoring.kinds import ALERT_KINDS
from tests.support.faults import clock
from tests.support.faults.catalog import Event, Fault
from tests.support.faults.chain import WorldChain
from tests.support.faults.world import World

AWAY_S = 95.0
"""Long enough for a heartbeat that should have stopped."""
ADVICE_S = 90
"""An alert must have ended this long after its advice was followed."""
CLOCK_ERROR_S = 600.0
_ETHER = 10**18


@dataclass(frozen=True, slots=True)
class LastingFault:
    """A change that keeps the keeper from acting.

    Args:
        begin: makes the change.
        follow: takes a step's text and command. It does what the step says and returns True, or
            returns False if the step would change nothing.
    """

    begin: Callable[[], None]
    follow: Callable[[str, str], Awaitable[bool]]


def events_of(faults: Mapping[str, LastingFault], at_s: float) -> dict[str, Event]:
    """Return each fault as an event at some time: alone, and just after the clock is corrected."""
    return {
        f"{name}{suffix}": partial(_last, lasting, at_s, error_s)
        for name, lasting in faults.items()
        for suffix, error_s in (("", 0.0), ("-after-corrected-clock", CLOCK_ERROR_S))
    }


async def _last(
    lasting: LastingFault, at_s: float, clock_error_s: float, world: World, fault: Fault
) -> None:
    clock.CLOCKS.error_s += clock_error_s
    await trio.sleep(max(0.0, at_s - world.elapsed()))
    clock.CLOCKS.error_s -= clock_error_s
    lasting.begin()
    world.obstacle = f"the keeper cannot act: {fault.name}"
    await trio.sleep(AWAY_S)
    verdict = await read_verdict(world)
    world.log(f"the owner reads: {verdict}")
    followed = [await lasting.follow(step["text"], step["command"]) for step in verdict["todo"]]
    world.advised = verdict
    world.obstacle = "" if any(followed) else world.obstacle


async def read_verdict(world: World) -> dict[str, Any]:
    """Return the dashboard's verdict. While the keeper starts, it is that of `world.advised`."""
    page = await world.network.get("/overview")
    if page and page["verdict"]["title"] != ALERT_KINDS["starting"].title:
        return dict(page["verdict"])
    return world.advised or {"title": "", "todo": []}


def is_same_alert(old: Mapping[str, Any], new: Mapping[str, Any]) -> bool:
    """Return whether two verdicts have the same title and first step."""
    return (old["title"], old["todo"][:1]) == (new["title"], new["todo"][:1])


def without_gas(
    chains: Sequence[WorldChain],
    donor: str,
    address: str,
    on_change: Callable[[int], None] = lambda _: None,
) -> LastingFault:
    """Empty an account. The owner sends the advised amount. `on_change` gets both, in wei."""

    def begin() -> None:
        for chain in chains:
            on_change(-chain.balance(address))
            chain.anvil("anvil_setBalance", address, "0x0")
            chain.send(donor, donor)  # the next block has the new balance

    async def follow(text: str, command: str) -> bool:
        step = re.match(r"Send ([\d.]+) (?:ETH|native tokens)(?: as gas)? on (.+) to", text)
        if step is None:
            return False
        named = [chain for chain in chains if step[2] == chain_name(chain.id)]
        for chain in named:
            chain.send(donor, command, wei=(wei := int(float(step[1]) * _ETHER)))
            on_change(wei)
        return bool(named)

    return LastingFault(begin, follow)
