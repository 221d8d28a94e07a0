"""Send a client's calls with the owner's key, and report each outcome as the client's error."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.codec import to_hex
from keeper.chain.port import Receipt
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.reasons import Reason
from keeper.trader.connection.errors import (
    OutcomeUnknownError,
    RefusedError,
    StillPendingError,
    refusal,
)
from keeper.trader.connection.reader import revert_reason
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.notes import OutcomeUnknown, PendingTransactions
from keeper.transactions.sessions.session_sender import SessionSender, WouldRevert
from keeper.transactions.sessions.steps import Steps
from keeper.transactions.signing.signer import Signer

_EXTRA_GAS = 50_000
"""Covers storage that is written anew because a transaction was mined after the estimate, such as
an allowance that the previous call has set to 0."""


@dataclass(frozen=True, slots=True)
class KeySender:
    """The fields are those of `Connection`. A call that may be executed is never called refused."""

    signer: Signer
    pending: PendingTransactions
    progress: Callable[[str], None]
    timeout_s: float

    async def send(self, batch: list[BatchCall], client: EvmChain) -> list[Receipt]:
        """Send calls in order, and wait until they are mined; see `Connection.transact`."""
        with self._locked_sender(client, batch) as sender:
            return await self._execute(sender, batch)

    async def resumes(self, batch: list[BatchCall], client: EvmChain) -> bool:
        """Return whether `send` would resume an earlier attempt of these calls."""
        with self._locked_sender(client, batch) as sender:
            return await sender.resumes(batch)

    @contextmanager
    def _locked_sender(
        self, client: EvmChain, batch: Sequence[BatchCall]
    ) -> Iterator[SessionSender]:
        # A client may live for months, so each call has its own budget, and its own sender, which
        # sends no earlier call again after a reorg.
        steps = Steps(self.progress)
        steps.answered.add(client.id)
        sender = SessionSender(
            client, self.signer, self.pending, self.progress, steps, self.timeout_s, _EXTRA_GAS
        )
        try:
            with sender.lock(batch):
                yield sender
        except OutcomeUnknown as error:
            raise OutcomeUnknownError(str(error), where=f"chain {client.id}") from error

    async def _execute(self, sender: SessionSender, batch: list[BatchCall]) -> list[Receipt]:
        where = f"chain {sender.chain.id}"
        try:
            if await sender.resumes(batch[-1:]):  # it needs no approval that was not sent with it
                batch = [call for call in batch if sender.is_noted(call)]
            return await sender.execute(batch)
        except WouldRevert as error:
            reason = revert_reason({"data": to_hex(error.output), "message": error.reason})
            raise refusal(reason, sender.chain.id) from error
        except (LocalError, RemoteFault) as error:
            is_pending = [sender.is_noted(call) for call in batch]
            if not is_pending[-1]:  # the earlier calls only prepare the last one
                if isinstance(error, OutcomeUnknown):
                    raise
                if isinstance(error, RemoteFault) and error.reason is Reason.TX_REFUSED:
                    raise RefusedError(error.detail, where=where) from error
            if any(is_pending):
                raise StillPendingError(str(error), where=where) from error
            if isinstance(error, RemoteFault):
                raise
            raise RefusedError(str(error), where=where) from error
