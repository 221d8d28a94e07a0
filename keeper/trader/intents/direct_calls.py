"""Let the repeat of an interrupted order or withdrawal continue it.

A trader who presses Ctrl-C while such a command waits, or whose wait times out, types it again. Its
intent is therefore stored until the command has reported an outcome, under an id that follows from
its arguments. These intents are not listed, because nobody resumes them by id.

The same words can also mean a new order, for example a close of a position that was opened again.
So an intent is continued only while its order or request is the account's last one there.
"""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from keeper.common.errors import ConfigError, LocalError
from keeper.common.hashing import keccak
from keeper.common.timing.clock import CLOCK
from keeper.contracts import topic
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection, hex_of
from keeper.trader.intents.intent import IntentStep, IntentStore, TraderIntent
from keeper.trader.intents.steps import TradeStep, WithdrawalStep, read_step
from keeper.transactions.sessions.session_sender import REPORT_S


class _CallStore(IntentStore):
    """Its intents' `created` is the time of their last change. A full disk must block no close."""

    def save(self, intent: TraderIntent) -> None:
        intent.created = CLOCK.unix_s()
        with suppress(LocalError):
            super().save(intent)


class DirectCalls:
    """The unreported calls of one margin account."""

    def __init__(self, folder: Path, connection: Connection) -> None:
        self._store, self._connection = _CallStore(folder), connection

    def run(
        self,
        call: tuple[object, ...],
        plan: Callable[[], list[IntentStep]],
        execute: Callable[[TraderIntent, IntentStore | None], None],
    ) -> TraderIntent:
        """Continue the interrupted intent of a call's arguments, or else plan and run a new one."""
        index = self._connection.index
        name = keccak(" ".join(map(str, (index, *call))).lower().encode())[:6].hex()
        with ExitStack() as stack:
            store = None
            with suppress(OSError):  # a wallet signs without a writable folder
                # The same call in a process that still runs is a second order, and no repeat.
                store = self._store if stack.enter_context(self._store.lock(name)) else None
            intent = self._interrupted(name) if store else None
            if intent:
                self._connection.progress("continuing the same command, which was interrupted")
            try:
                intent = intent or TraderIntent("", "", plan(), index=index, id=name)
                execute(intent, store)
            except RefusedError, ConfigError:
                self._forget(name, store)
                raise
            except BaseException:
                if store and intent:
                    store.save(intent)  # the hour for a repeat begins now
                raise
            self._forget(name, store)
            return intent

    def _interrupted(self, name: str) -> TraderIntent | None:
        """Return a recent intent that may have sent the account's last order or request."""
        if not self._store.ids(name):
            return None
        intent = self._store.load(name)
        sent = [
            step
            for step in map(read_step, intent.steps)
            if isinstance(step, TradeStep | WithdrawalStep)
            and (step.progress.request or step.progress.from_block is not None)
        ]
        is_recent = CLOCK.unix_s() - intent.created < REPORT_S
        return intent if sent and is_recent and not self._is_superseded(sent[-1]) else None

    def _is_superseded(self, step: TradeStep | WithdrawalStep) -> bool:
        if isinstance(step, WithdrawalStep) and step.terms.all:
            return True  # a new request for all replaces an open one, and takes later deposits too
        connection, request = self._connection, step.progress.request
        chain = connection.chain(step.record.chain)
        if isinstance(step, TradeStep):
            contract, event = connection.address(chain, "Perps"), topic("Perps", "Ordered")
        else:
            contract, event = chain.vault, topic("Vault", "WithdrawRequested")
        first = request.block if request else step.progress.from_block or 0
        logs = connection.watch(chain.id, contract, (event, connection.account), first)()
        # A request's payment or cancellation has the same event, with an amount of 0.
        transactions = {hex_of(log.transaction) for log in logs if any(log.data[:32])}
        return bool(transactions - {request.transaction}) if request else len(transactions) > 1

    @staticmethod
    def _forget(name: str, store: IntentStore | None) -> None:
        if store:
            store.remove(name)
