"""The protocol that a policy implements, and its manifest."""

from collections.abc import Sequence
from enum import StrEnum
from typing import Any, ClassVar, Protocol

import msgspec

from policies.interface.decisions import Decision
from policies.interface.view import MarketView

API = "1"
MAX_STATE_BYTES = 1 << 20
"""Size limit of a policy's state, which crosses the pipe twice for each view."""


class Kind(StrEnum):
    """The kinds of policy."""

    LIQUIDATION = "liquidation"
    ROUTING = "routing"
    DELEVERAGE = "deleverage"
    HEDGING = "hedging"
    FILLING = "filling"
    OBSERVER = "observer"
    PROTECTION = "protection"


class Manifest(msgspec.Struct, frozen=True):
    """A policy's description of itself, which is read in the policy's own process.

    `config` is a frozen msgspec struct whose fields carry ranges and descriptions; a field whose
    `extra_json_schema` has `updatable: true` changes without a restart of the node. `budget_ms` is
    the timeout of `decide`. `mem_mb` is the memory that the policy may use beyond its imports. It
    is given at least 512 MiB and at most 2,048 MiB.

    `needs` names the fields of `MarketView` without which the policy cannot work. It is refused at
    load if the node cannot fill one. `wants` names fields that it reads where they exist.
    `history` is the number of past prices per market in `view.history`, one per `history_step_s`.
    """

    kind: Kind
    config: type[msgspec.Struct]
    api: str = API
    budget_ms: int = 50
    mem_mb: int = 256
    wants: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()
    history: int = 0
    history_step_s: int = 60


class Policy(Protocol):
    """The interface that every policy implements.

    `state` is the only memory. It is passed back with the next view, also after a restart, so a
    policy must keep nothing in its attributes.
    """

    manifest: ClassVar[Manifest]

    def __init__(self, config: Any) -> None: ...

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return decisions on the view, and the state for the next one."""
        ...
