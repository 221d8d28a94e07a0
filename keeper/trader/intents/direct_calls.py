"""Let the repeat of an interrupted order or withdrawal continue it.

A trader who presses Ctrl-C while such a command waits cannot tell what was sent, and types it
again. Its intent is therefore stored until the command has reported an outcome, under an id that
follows from its arguments. These intents are not listed, because nobody resumes them by id.
"""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from keeper.common.errors import FlowkeeperError
from keeper.common.hashing import keccak
from keeper.common.timing.clock import CLOCK
from keeper.trader.intents.intent import IntentStep, IntentStore, TraderIntent
from keeper.trader.intents.steps import TradeStep, WithdrawalStep, read_step
from keeper.transactions.sessions.session_sender import REPORT_S


class DirectCalls:
    """The unreported calls of one margin account. `report` takes a line of progress."""

    def __init__(self, folder: Path, index: int, report: Callable[[str], None]) -> None:
        self._store, self._index, self._report = IntentStore(folder), index, report

    def run(
        self,
        call: tuple[object, ...],
        plan: Callable[[], list[IntentStep]],
        execute: Callable[[TraderIntent, IntentStore | None], None],
    ) -> TraderIntent:
        """Continue the interrupted intent of a call's arguments, or else plan and run a new one."""
        name = keccak(" ".join(map(str, (self._index, *call))).lower().encode())[:6].hex()
        with ExitStack() as stack:
            store = None
            with suppress(OSError):  # a wallet signs without a writable folder
                # The same call in a process that still runs is a second order, and no repeat.
                store = self._store if stack.enter_context(self._store.lock(name)) else None
            intent = self._interrupted(name) if store else None
            if intent:
                self._report("continuing the same command, which was interrupted")
            try:
                intent = intent or TraderIntent("", "", plan(), index=self._index, id=name)
                execute(intent, store)
            except FlowkeeperError:  # it tells the outcome
                self._forget(name, store)
                raise
            self._forget(name, store)
            return intent

    def _interrupted(self, name: str) -> TraderIntent | None:
        """Return a recent intent that may have sent its order or its request."""
        if not self._store.ids(name):
            return None
        intent = self._store.load(name)
        steps = map(read_step, intent.steps)
        may_be_sent = any(
            step.progress.from_block is not None or step.progress.request
            for step in steps
            if isinstance(step, TradeStep | WithdrawalStep)
        )
        return intent if may_be_sent and CLOCK.unix_s() - intent.created < REPORT_S else None

    @staticmethod
    def _forget(name: str, store: IntentStore | None) -> None:
        if store:
            store.remove(name)
