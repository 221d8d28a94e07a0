"""A policy whose decisions a test sets, and one round of the runner that calls it."""

from dataclasses import dataclass, field
from typing import Any

import trio

from keeper.network.runners.loop import PolicyLoop
from policies.api import Decision, MarketView
from policies.sandbox.host import Outcome


@dataclass
class ScriptedPolicy:
    """Answers every view with `decisions`, and keeps the views."""

    decisions: tuple[Decision, ...] = ()
    views: list[MarketView] = field(default_factory=list)
    follows_every_view: bool = True

    async def run(self) -> None:
        """Wait until cancelled."""
        await trio.sleep_forever()

    async def decide(self, view: MarketView) -> Outcome:
        self.views.append(view)
        return Outcome(0, self.decisions, b"", "scripted", "", 0)


async def complete_round(runner: PolicyLoop, snapshot: Any) -> None:
    """Give a runner a final snapshot, and wait for the end of all work that it starts."""
    runner.on_final(snapshot)
    async with trio.open_nursery() as nursery:
        await runner.step(nursery)
