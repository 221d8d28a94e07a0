"""Let the repeat of an interrupted order or withdrawal continue it.

A trader who presses Ctrl-C while such a command waits, or whose wait times out, types it again. Its
intent is therefore stored until the command has reported an outcome, under an id that follows from
its arguments. These intents are not listed, because nobody resumes them by id.

The same words can also mean a new order, for example a close of a position that was opened again.
So an intent is continued only while its order or request is the account's last one there.

On a full disk, an opening or a withdrawal is refused, because its repeat would act twice. A close
is sent with a warning: it must always be possible, and it never exceeds the position.
"""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from errno import EDQUOT, ENOSPC
from functools import cache
from pathlib import Path

from keeper.common.amounts import parse_number
from keeper.common.errors import ConfigError, LocalError
from keeper.common.hashing import keccak
from keeper.common.timing.clock import CLOCK
from keeper.contracts import topic
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection, hex_of
from keeper.trader.intents.intent import IntentStep, IntentStore, TraderIntent
from keeper.trader.intents.steps import TradeStep, WithdrawalStep, read_step
from keeper.transactions.sessions.session_sender import REPORT_S

UNRECORDED = (
    "warning: this command cannot be recorded, so a repeat of it is sent again; if it is"
    " interrupted, look at `keeper trade account show` first"
)
_REMEDY = "free some disk space, and repeat the command"


class DirectCalls(IntentStore):
    """The unreported calls of one margin account. `created` is the time of their last change."""

    def __init__(
        self, folder: Path, connection: Connection, warn: Callable[[str], object], is_close: bool
    ) -> None:
        super().__init__(folder)
        self._connection = connection
        self._warn = cache(warn)  # it warns once
        self._is_close = is_close

    def save(self, intent: TraderIntent) -> None:
        """Write an intent, or warn if it is a close that cannot be written."""
        intent.created = CLOCK.unix_s()
        try:
            super().save(intent)
        except LocalError as error:
            if not self._is_close:
                error.remedy = _REMEDY
                raise
            self._warn(UNRECORDED)

    def run(
        self,
        call: tuple[object, ...],
        plan: Callable[[], list[IntentStep]],
        execute: Callable[[TraderIntent, IntentStore | None], None],
    ) -> TraderIntent:
        """Continue the interrupted intent of a call's arguments, or else plan and run a new one."""
        index = self._connection.index
        name = keccak(" ".join(map(_canonical, (index, *call))).encode())[:6].hex()
        with ExitStack() as stack:
            store = None
            try:
                # The same call in a process that still runs is a second order, and no repeat.
                store = self if stack.enter_context(self.lock(name)) else None
            except OSError as error:  # a wallet signs without a writable folder
                if error.errno in (ENOSPC, EDQUOT) and not self._is_close:
                    raise LocalError(
                        f"cannot record the command: {error.strerror}",
                        where=str(self._folder),
                        remedy=_REMEDY,
                    ) from error
                self._warn(UNRECORDED)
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
                    with suppress(LocalError):
                        self.save(intent)  # the hour for a repeat begins now
                raise
            self._forget(name, store)
            return intent

    def _interrupted(self, name: str) -> TraderIntent | None:
        """Return a recent intent that may have sent the account's last order or request."""
        if not self.ids(name):
            return None
        intent = self.load(name)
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


def _canonical(argument: object) -> str:
    """Return one text for all spellings of an argument, such as `1`, `1.0` and `$1`."""
    text = str(argument).strip().lower()
    number = parse_number(text.removeprefix("$"))
    return text if number is None else str(number.normalize())
