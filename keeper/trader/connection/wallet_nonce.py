"""Follow a wallet's transaction by its nonce, because its user can speed it up or cancel it.

Either replaces the transaction by another one with the same nonce, so its hash is never mined.
"""

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from keeper.chain.evm import codec
from keeper.common.errors import FlowkeeperError
from keeper.common.units import ChainId
from keeper.trader.connection.errors import OutcomeUnknownError, RefusedError
from keeper.trader.connection.reader import NetworkReader

MAX_SCANNED_BLOCKS = 256
"""A replacement is mined between two polls, which are at most 48 of Arbitrum's blocks apart."""


@dataclass(frozen=True, slots=True)
class _OwnTransaction:
    name: str
    nonce: int
    data: bytes
    is_to_owner: bool


class WalletNonce:
    """Finds the mined transaction with the nonce of one call. Create it before the wallet sends."""

    def __init__(self, reader: NetworkReader, chain: ChainId, data: bytes) -> None:
        self._reader = reader
        self._chain = chain
        self._data = data
        self._sent: _OwnTransaction | None = None
        self._found: list[str] = []
        self._expected: int | None = None
        """The nonce to assume while no endpoint has seen the transaction."""
        with suppress(FlowkeeperError):
            self._expected = self._count("pending")

    def replacements(self, transaction: str) -> list[str]:
        """Return the mined transaction that makes the same call with the same nonce, if any.

        Raises:
            RefusedError: the wallet has cancelled the transaction.
            OutcomeUnknownError: the wallet has probably cancelled or replaced it.
        """
        if self._found:  # its receipt lags
            return self._found
        self._sent = self._sent or self._reader.request(
            self._chain, "eth_getTransactionByHash", transaction, decode=self._own
        )
        nonce = self._sent.nonce if self._sent else self._expected
        if nonce is None or self._count("latest") <= nonce:
            return []
        mined = self._mined(nonce, transaction)
        if mined is None:
            return []
        if (self._sent.data if self._sent else self._data) in mined.data:
            self._found = [mined.name]
            return self._found
        if self._sent:
            raise RefusedError(
                f"the transaction was cancelled in the wallet by {mined.name}",
                where=f"chain {self._chain}",
                remedy="it had no effect; repeat the action if you still want it",
            )
        if mined.is_to_owner and not mined.data:  # wallets cancel with an empty transaction
            raise self._unknown(transaction, f"the wallet has sent the cancellation {mined.name}")
        self._expected = nonce + 1  # the wallet has sent another call first
        return []

    def _mined(self, nonce: int, transaction: str) -> _OwnTransaction | None:
        """Return the owner's transaction with a used nonce, or None if an endpoint lags."""

        def decode(block: Any) -> list[_OwnTransaction] | None:
            return block and [own for own in map(self._own, block["transactions"]) if own]

        head = self._reader.head(self._chain).number
        if self._count(hex(head)) <= nonce:
            return None
        for number in range(head, max(-1, head - MAX_SCANNED_BLOCKS), -1):
            params = "eth_getBlockByNumber", hex(number), True
            owned = self._reader.request(self._chain, *params, decode=decode)
            if owned is None:
                return None
            if found := next((own for own in owned if own.nonce == nonce), None):
                return found
            if any(own.nonce < nonce for own in owned):
                return None
        if self._sent is None:  # the nonce was only assumed
            self._expected = None
            return None
        raise self._unknown(transaction, "its nonce is used")

    def _unknown(self, transaction: str, cause: str) -> OutcomeUnknownError:
        return OutcomeUnknownError(
            f"transaction {transaction} is not mined, and {cause}",
            where=f"chain {self._chain}",
            remedy="check in your wallet what happened to it before you repeat the action",
        )

    def _own(self, row: Any) -> _OwnTransaction | None:
        if row is None or "from" not in row or codec.data(row["from"]) != self._reader.owner:
            return None
        return _OwnTransaction(
            name=codec.to_hex(codec.data(row["hash"])),
            nonce=codec.count(row["nonce"]),
            data=codec.data(row["input"]),
            is_to_owner=codec.data(row.get("to") or "0x") == self._reader.owner,
        )

    def _count(self, block: str) -> int:
        params = codec.to_hex(self._reader.owner), block
        return self._reader.request(
            self._chain, "eth_getTransactionCount", *params, decode=codec.count
        )
