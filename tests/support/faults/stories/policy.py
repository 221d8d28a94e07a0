"""A member bids with its operator's own policy, which fails to load, hangs, crashes or is edited.

A policy sees nothing but its view, so the last digits of ether's price tell it to hang or crash.
"""

from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial

import trio

from tests.support.faults.catalog import BRIEF_S, Event, Fault
from tests.support.faults.stories.member import MARKET, Member
from tests.support.faults.story import Truth
from tests.support.faults.world import World

CUES = {"hangs": 111, "crashes": 222}
POLICY = """
import time
from policies.closer import Closer

class Mine(Closer):
    def decide(self, view, state):
        cues = {price.price % 1000 for price in view.prices}
        if 111 in cues:
            time.sleep(3600)
        assert 222 not in cues
        return super().decide(view, state)
"""
EDITED = POLICY.replace("super().decide(view, state)", "[], state")
MISSPELT = "[policy.liquidation]\nmin_proft = 1"
FINAL_S = 5.0
"""The time until a published price is in the member's views."""


class OwnPolicy(Member):
    can_branch = False
    own_sites = ()
    instant_events = frozenset({"policy-edited"})

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Name a policy in the home, so that each case starts with its original file."""
        self._cue, self._failure = 0, ""
        await super().build(world, stack)
        self._file = world.machine.home / "mine.py"
        self._settings = world.machine.home / "keeper.toml"
        self._file.write_text(POLICY)
        text = self._settings.read_text()
        assert 'liquidation = "pacing"' in text
        self._settings.write_text(text.replace('"pacing"', f'"{self._file}:Mine"'))

    def _publish(self, world: World) -> None:
        self._prices[MARKET] += self._cue - self._prices[MARKET] % 1000
        super()._publish(world)

    def events(self) -> Mapping[str, Event]:
        """Return what can happen to a policy."""
        cued = {f"policy-{name}": partial(self._misbehaves, name) for name in CUES}
        return {**cued, "policy-does-not-load": self._misspelt, "policy-edited": self._edited}

    async def _misbehaves(self, name: str, world: World, fault: Fault) -> None:
        self._cue = CUES[name]
        self._publish(world)
        await trio.sleep(FINAL_S)
        self._failure = f"the policy {name}"
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self._cue, self._failure = 0, ""
        self._publish(world)
        await trio.sleep(FINAL_S)

    async def _misspelt(self, world: World, fault: Fault) -> None:
        """Restart with a misspelt setting, and correct it without another restart."""
        correct = self._settings.read_text()
        world.machine.configure(MISSPELT)
        world.machine.kill(2)
        self._failure = "the policy cannot load"
        await trio.sleep(2 + (fault.lasts_s or BRIEF_S))
        self._settings.write_text(correct)
        self._failure = ""

    async def _edited(self, world: World, fault: Fault) -> None:
        """Save code that never bids, and restart. The keeper must go on with its copy."""
        self._file.write_text(EDITED)
        world.machine.kill(2)
        await trio.sleep(2)

    def truth(self, world: World) -> Truth:
        """Add that a keeper whose policy fails could not act."""
        truth = super().truth(world)
        return replace(truth, danger=self._failure or truth.danger)
