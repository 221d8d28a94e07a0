"""Provide the loop that the deleverage, filling, hedging and routing runners share.

    finalized snapshot ─▶ newest (replaces an unread one) ─▶ one round ─▶ pause ─▶ …

Only the newest snapshot is kept, so a slow policy skips views and never falls behind.

A runner calls one kind of policy, and checks and executes its decisions. A deleverage policy
reduces the keeper's own positions.
"""

import math
from abc import ABC, abstractmethod
from typing import Protocol

import trio

from keeper.network.runners.context import NodeContext
from keeper.node.policy_runtime.control import control_of
from keeper.node.policy_runtime.instance import PolicyInstance
from keeper.settings.config import Config
from keeper.snapshot.types import Snapshot
from policies.api import MarketView
from policies.sandbox.host import Outcome


class Decider(Protocol):
    """A running policy."""

    @property
    def follows_every_view(self) -> bool:
        """Whether the policy is also called on views without work for it."""

    async def run(self) -> None:
        """Keep the policy alive until cancelled."""

    async def decide(self, view: MarketView) -> Outcome:
        """Return the policy's decisions. Never raises."""


class PolicyLoop(ABC):
    """Runs a policy, and one round of its runner for the newest finalized snapshot.

    Args:
        policy: the policy, which runs for as long as the loop.
        pause_s: the pause after each round.
    """

    POLLS = False
    """Whether `_poll` runs after each pause in which no snapshot has arrived."""

    def __init__(self, policy: Decider, pause_s: float = 0.0) -> None:
        self._policy, self._pause_s = policy, pause_s
        self._poll_after_s = math.inf
        """A runner that does not always poll does so after this long without a snapshot."""
        self._newest: Snapshot | None = None
        self._arrived, self._decided = trio.Event(), trio.Event()

    def on_final(self, snapshot: Snapshot) -> None:
        """Use this snapshot in the next round."""
        self._newest = snapshot
        if self._decided.is_set():
            self._decided = trio.Event()
        self._arrived.set()

    async def decided(self) -> None:
        """Wait until a round has ended for the newest snapshot."""
        await self._decided.wait()

    async def run(self) -> None:
        """Run rounds until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._policy.run)
            while True:
                if not self.POLLS:
                    with trio.move_on_after(self._poll_after_s):
                        await self._arrived.wait()
                await self.step(nursery)
                await trio.sleep(self._pause_s)

    async def step(self, nursery: trio.Nursery) -> None:
        """Run one round if a snapshot has arrived, or else poll. `nursery` takes slow work."""
        if self._newest is None or not self._arrived.is_set():
            await self._poll(nursery)
            return
        self._arrived = trio.Event()
        await self._round(self._newest, nursery)
        if not self._arrived.is_set():
            self._decided.set()

    async def _poll(self, nursery: trio.Nursery) -> None:  # noqa: B027 most runners do not poll
        """Do the periodic work that needs no new snapshot."""

    @abstractmethod
    async def _round(self, snapshot: Snapshot, nursery: trio.Nursery) -> None:
        """Let the policy decide on a snapshot, and start its actions in `nursery`."""


def configured_policy(node: NodeContext, config: Config, kind: str, label: str) -> PolicyInstance:
    """Return the policy that `[policies]` names for a kind. `label` keys its state and records.

    Raises:
        LookupError: the policy does not exist.
    """
    spec = control_of(node.store).configured_spec(config, kind)
    return PolicyInstance(kind, label, spec, node.home, node.store, node.recorder.put, node.metrics)
