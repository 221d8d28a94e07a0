"""The safe built-in policy, which reports what it sees and never acts.

A keeper falls back to it while another policy is down, and a new node runs it first.
"""

from collections.abc import Sequence
from typing import ClassVar

import msgspec

from policies.interface.decisions import Decision, Skip
from policies.interface.policy import Kind, Manifest
from policies.interface.view import MarketView


class ObserverConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The observer has nothing to set."""


class Observer:
    """Skips every task, with the account's health as the reason."""

    manifest: ClassVar[Manifest] = Manifest(kind=Kind.OBSERVER, config=ObserverConfig)

    def __init__(self, config: ObserverConfig | None = None) -> None:
        self._config = config

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one skip per open task."""
        health = {account.account: account.health_ppm for account in view.accounts}
        return [
            Skip(task.task, f"observing, health {health.get(task.account, 0)} ppm")
            for task in view.tasks
        ], state
