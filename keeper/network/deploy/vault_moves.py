"""Send the calls of `keeper network vault move`, so that no token can stop the others.

Anyone can deposit a token of their own, which can revert or burn gas, also after it has passed a
simulation. Tokens that network.json does not list therefore move last, one balance at a time, and
with limited gas.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from keeper.chain.evm.codec import to_hex
from keeper.chain.port import Call
from keeper.common.errors import LocalError, RemoteFault
from keeper.contracts import encode_call
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.session_sender import SessionSender
from keeper.transactions.signing.signer import Sender, UnsignedTransaction

MOVES_PER_BATCH = 20
"""Balances moved per batch: about 2 million gas."""
MAX_UNLISTED_GAS = 1_000_000
"""The gas limit for an unlisted token: five to ten times what an ordinary one needs."""


@dataclass(frozen=True, slots=True)
class BalanceMove:
    """One balance of a replaced vault."""

    vault: bytes
    account: bytes
    token: bytes

    @property
    def call(self) -> BatchCall:
        """The call that moves it."""
        return BatchCall(self.vault, encode_call("Vault", "move", self.account, self.token))


class _GasLimitedSigner(Sender):
    """Checks the limit that is signed, because a token can raise its gas between two estimates."""

    def __init__(self, signer: Sender) -> None:
        super().__init__(signer.address)
        self._signer = signer

    async def signed(self, transaction: UnsignedTransaction) -> tuple[bytes, bytes]:
        if transaction.gas > MAX_UNLISTED_GAS:
            raise LocalError(f"the token needs more than {MAX_UNLISTED_GAS:,} gas")
        return await self._signer.signed(transaction)


async def move_balances(
    sender: SessionSender, moves: Sequence[BalanceMove], listed: Collection[bytes]
) -> tuple[list[str], dict[BalanceMove, str]]:
    """Return the hashes of the successful moves, and the reason for each skipped one.

    Raises:
        LocalError: a transaction is not mined yet, or a listed token failed after its simulation.
        RemoteFault: a transaction could not be sent.
    """
    sent, skipped = list[str](), dict[BalanceMove, str]()

    async def send_possible(by: SessionSender, batch: Sequence[BalanceMove]) -> None:
        skipped.update({move: why for move in batch if (why := await _obstacle(by, move))})
        if calls := [move.call for move in batch if move not in skipped]:
            sent.extend(to_hex(receipt.transaction) for receipt in await by.send(calls))

    first = [move for move in moves if move.token in listed]
    for at in range(0, len(first), MOVES_PER_BATCH):
        await send_possible(sender, first[at : at + MOVES_PER_BATCH])
    limited = replace(sender, signer=_GasLimitedSigner(sender.signer))
    failed: dict[bytes, str] = {}  # by token, so that each wastes the gas of one call at most
    for move in [move for move in moves if move.token not in listed]:
        try:
            if move.token not in failed:
                await send_possible(limited, [move])
        except LocalError as error:
            if limited.is_noted(move.call):
                raise  # later transactions would wait behind this pending one
            failed[move.token] = str(error)
        if move.token in failed:
            skipped[move] = failed[move.token]
    return sent, skipped


async def _obstacle(sender: SessionSender, move: BalanceMove) -> str:
    """Return why a move fails in a simulation, or an empty string."""
    try:
        result = await sender.chain.simulate(
            Call(move.vault, move.call.data, sender.signer.address)
        )
    except RemoteFault as fault:
        return f"the simulation failed: {fault}"
    return "" if result.ok else f"the transaction would revert: {result.reason}"
