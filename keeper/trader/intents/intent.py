"""Define a trader's intents, and store their progress in files.

A filler delivers a cross-chain order for a fee.
"""

import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Literal

import msgspec

from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError, LocalError
from keeper.common.storage.files import read_text, replace_file
from keeper.common.storage.locks import lock_file
from keeper.common.timing.clock import CLOCK
from keeper.settings.waits import wait_text
from keeper.trader.intents.transfers.choice import RouteOption

FINAL_STATES = ("completed", "refunded", "failed")
StepAction = Literal[
    "withdraw",
    "order",
    "trade",
    "monitor",
    "deposit",
    "lend",
    "leave",
    "bridge",
    "unwind",
    "exit",
    "trigger",
]
Condition = Literal[
    "",
    "protected",  # a protection's last check found no problem
    "acting",  # it is depositing or closing
    "unconfirmed",  # it could not rule out a danger
    "unprotected",  # it could not keep the health, or close at its limit
    "liquidated",  # keepers liquidated the account while it ran
    "signing",  # the browser's wallet asks for a confirmation
    "refused",  # the client, a contract or the keepers did not serve a step
    "discarded",  # the owner ended the intent
]
Report = Callable[[Condition, str], None]
"""Saves the step, and records the intent's condition and detail."""


class IntentStep(msgspec.Struct):
    """One step of an intent.

    Args:
        action: "withdraw" from a vault, "order" across chains, "trade", or "monitor" the health;
            "deposit" into a vault, "lend" to a pool, or "leave" it; "bridge" across chains;
            "unwind" a hedge; "exit" without keepers; set or remove a "trigger".
        chain: where the step's first transaction is sent; 0 for "monitor".
        text: the step's description.
        terms: the step's inputs.
        state: "planned", "sent", "done", "refunded" or "failed".
        result: the step's observations, such as `transaction`, `order` and `filler`.
        expected_s: the step's usual duration, or 0 if it is unknown.
    """

    action: StepAction
    chain: int
    text: str
    terms: dict[str, Any]
    state: str = "planned"
    result: dict[str, Any] = {}
    expected_s: int = 0


class TraderIntent(msgspec.Struct):
    """An outcome, the plan that achieves it, and its progress.

    Args:
        kind: "deliver", "withdraw", "hold", "triggers" or "protect".
        goal: the outcome's description.
        steps: the plan. It is empty if the outcome already holds.
        fees_uusd: the fees of fillers and venues, and the limit of a bridge's fee.
        gas_uusd: an estimate of the owner's gas cost; for a bridge, its limit.
        notes: warnings, and the alternatives that were considered.
        state: "planned", "running", "waiting", "interrupted", "completed", "refunded" or "failed".
        detail: the result, or the cause of the state.
        index: the index of the owner's margin account.
        id: identifies the intent on this machine.
        created: unix time.
        expected_s: the usual duration of all steps, or 0 if it is unknown.
        routes: the routes that were compared for each transfer, the chosen one first.
        condition: classifies `detail` for programs. A protection is "protected", "acting",
            "unconfirmed", "unprotected" or "liquidated". Any intent can be "refused" or
            "discarded", and on the page "signing". Otherwise it is empty.
        cautions: the notes that warn of a loss or a failure.
    """

    kind: str
    goal: str
    steps: list[IntentStep]
    fees_uusd: int = 0
    gas_uusd: int = 0
    notes: list[str] = []
    state: str = "planned"
    detail: str = ""
    index: int = 0
    id: str = msgspec.field(default_factory=lambda: secrets.token_hex(6))
    created: int = msgspec.field(default_factory=CLOCK.unix_s)
    expected_s: int = 0
    routes: list[RouteOption] = []
    condition: Condition = ""
    cautions: list[str] = []

    def warn(self, *cautions: str) -> None:
        """Add notes that are cautions."""
        self.notes += cautions
        self.cautions += cautions

    def __str__(self) -> str:
        lines = [f"{self.goal}: {self.state}" + (f" ({self.detail})" if self.detail else "")]
        lines += [f"  {at}. {step.text} [{step.state}]" for at, step in enumerate(self.steps, 1)]
        fees, gas = dollars(self.fees_uusd), dollars(self.gas_uusd)
        if any(step.action == "bridge" for step in self.steps):  # its figures are limits
            lines.append(f"  cost: up to {fees} in fees and {gas} in gas")
        else:
            lines.append(f"  cost: {fees} in fees, about {gas} in gas")
        lines += [f"  duration: {wait_text(self.expected_s)}"] if self.expected_s else []
        lines += [f"  route: {route}" for route in self.routes]
        return "\n".join([*lines, *(f"  note: {note}" for note in self.notes)])


class IntentStore:
    """One owner's intents on one network, each in a JSON file."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def save(self, intent: TraderIntent) -> None:
        """Write an intent durably.

        Raises:
            LocalError: the file cannot be written.
        """
        try:
            self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            replace_file(self._folder / f"{intent.id}.json", msgspec.json.encode(intent))
        except OSError as error:
            raise LocalError(
                f"cannot store intent {intent.id}: {error.strerror}",
                where=str(self._folder),
                remedy="free some disk space; `keeper trade intent status` shows what was done",
            ) from error

    def remove(self, intent_id: str) -> None:
        """Delete an intent and its lock, which the caller holds."""
        for suffix in ("json", "lock"):
            (self._folder / f"{intent_id}.{suffix}").unlink(missing_ok=True)

    def ids(self, prefix: str = "") -> list[str]:
        """Return the ids that begin with a prefix."""
        names = (path.stem for path in self._folder.glob("*.json"))
        return sorted(name for name in names if name.startswith(prefix.strip().lower()))

    def newest_ids(self, count: int) -> list[str]:
        """Return the ids of the intents that were written last."""
        written = {}
        for path in self._folder.glob("*.json"):
            with suppress(OSError):  # its owner may just have removed it
                written[path.stem] = path.stat().st_mtime
        return sorted(written, key=written.__getitem__, reverse=True)[:count]

    def load(self, prefix: str) -> TraderIntent:
        """Return the only intent whose id begins with a prefix.

        Raises:
            ConfigError: there is no such intent, there are several, or its file is damaged.
        """
        ids = self.ids(prefix)
        if len(ids) != 1:
            raise ConfigError(
                f"{len(ids)} intents begin with {prefix!r}",
                remedy="`keeper trade intent status` lists them",
            )
        path = self._folder / f"{ids[0]}.json"
        try:
            intent = msgspec.json.decode(read_text(path), type=TraderIntent)
        except (msgspec.DecodeError, ValueError) as error:
            raise ConfigError(
                f"the intent's file is damaged: {error}", where=str(path), remedy="remove the file"
            ) from None
        if intent.state == "failed" and not intent.condition:  # an earlier release stored it
            has_failed_step = any(step.state == "failed" for step in intent.steps)
            intent.condition = "refused" if has_failed_step else "discarded"
        return intent

    @contextmanager
    def lock(self, intent_id: str) -> Iterator[bool]:
        """Try to become the only process that runs an intent; yield whether that succeeded."""
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        with (self._folder / f"{intent_id}.lock").open("w") as file:
            yield lock_file(file)
