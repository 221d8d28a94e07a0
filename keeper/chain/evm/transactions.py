"""Look up transactions by hash: their receipts, and the public keys that signed them."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from keeper.chain.endpoints import Endpoints, was_refused
from keeper.chain.evm import codec, rlp
from keeper.chain.evm.codec import data, quantity
from keeper.chain.evm.decoding import decoded, result_or_raise
from keeper.chain.port import (
    Header,
    IncompleteReceipts,
    Receipt,
)
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Rpc
from keeper.common.crypto.ecdsa import public_key_of
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import ChainId

_LEADING_FIELDS_BY_TYPE = {
    1: ("chainId", "nonce", "gasPrice", "gas"),
    2: ("chainId", "nonce", "maxPriorityFeePerGas", "maxFeePerGas", "gas"),
}


def signer_key(transaction: Mapping[str, Any]) -> bytes | None:
    """Return the signer's compressed public key, or None for an unsupported transaction type.

        type 0   rlp(nonce, price, gas, to, value, data[, chain, 0, 0])       EIP-155
        type 1   1 ‖ rlp(chain, nonce, price, gas, to, value, data, access)   EIP-2930
        type 2   2 ‖ rlp(chain, nonce, tip, fee, gas, to, value, data, access)   EIP-1559

    The endpoint need not be trusted, because the caller knows the address that the key must hash
    to.

    Raises:
        ValueError: it is not a transaction in the format of `eth_getTransactionByHash`.
    """
    try:
        return _signer_key(transaction)
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"transaction lacks a field: {error}") from error


def _signer_key(transaction: Mapping[str, Any]) -> bytes | None:
    kind = quantity(transaction.get("type") or "0x0")
    if kind == 0:
        v = quantity(transaction["v"])
        head = _numbers(transaction, ("nonce", "gasPrice", "gas"))
        protected = v >= 35
        tail = [rlp.integer((v - 35) // 2), b"", b""] if protected else []
        parity = (v - 35) % 2 if protected else v - 27
        signed = rlp.encode([*head, *_call(transaction), *tail])
    elif kind in _LEADING_FIELDS_BY_TYPE:
        access: list[rlp.Item] = [
            [data(entry["address"], 20), [data(slot, 32) for slot in entry["storageKeys"]]]
            for entry in transaction.get("accessList") or ()
        ]
        fields: list[rlp.Item] = [
            *_numbers(transaction, _LEADING_FIELDS_BY_TYPE[kind]),
            *_call(transaction),
        ]
        fields.append(access)
        parity = quantity(transaction.get("yParity") or transaction["v"])  # `v` is deprecated
        signed = bytes([kind]) + rlp.encode(fields)
    else:
        return None
    words = [quantity(transaction[name]).to_bytes(32, "big") for name in ("r", "s")]
    key = public_key_of(keccak(signed), b"".join(words) + bytes([27 + parity % 2]))
    return None if key is None else key.format()


def _numbers(transaction: Mapping[str, Any], names: tuple[str, ...]) -> list[bytes]:
    return [rlp.integer(quantity(transaction[name])) for name in names]


def _call(transaction: Mapping[str, Any]) -> list[bytes]:
    to = transaction["to"]
    value = rlp.integer(quantity(transaction["value"]))
    return [data(to, 20) if to else b"", value, data(transaction["input"])]


class TransactionReader:
    """Reads one chain. `final_at` returns the known final header at a height, or None."""

    def __init__(
        self, chain: ChainId, endpoints: Endpoints, final_at: Callable[[int], Header | None]
    ) -> None:
        self._chain, self._endpoints, self._final_at = chain, endpoints, final_at

    async def receipts(self, transactions: Sequence[bytes]) -> tuple[Receipt | None, ...]:
        """Return each transaction's receipt according to a quorum, or None if it is not mined.

        Raises:
            IncompleteReceipts: too many endpoints are still indexing transactions.
        """
        if not transactions:
            return ()
        requests = [
            ("eth_getTransactionReceipt", [codec.to_hex(transaction)])
            for transaction in transactions
        ]

        async def fetch(read: Callable[[Any], Any], rpc: Rpc) -> tuple[Receipt | None, ...]:
            results = [read(answer) for answer in await rpc.batch(requests)]
            return tuple(
                [self._receipt(rpc, *pair) for pair in zip(transactions, results, strict=True)]
            )

        try:
            return await self._endpoints.agree(partial(fetch, result_or_raise))
        except RemoteFault as fault:
            if not was_refused(fault, EndpointRefusal.INDEXING):
                raise
            found = await self._endpoints.agree(partial(fetch, _result_if_indexed))
            if all(found):
                return found
            raise IncompleteReceipts(found, fault.detail) from fault

    def _receipt(self, rpc: Rpc, transaction: bytes, result: Any) -> Receipt | None:
        if result is None or (isinstance(result, dict) and result.get("blockHash") is None):
            return None
        receipt = decoded(rpc, lambda: codec.receipt(self._chain, result))
        if receipt.transaction != transaction:
            raise RemoteFault(rpc.name, Reason.ENDPOINT_LIED, "another transaction's receipt")
        final = self._final_at(receipt.block.number)
        if final is not None and final.ref != receipt.block:
            raise RemoteFault(rpc.name, Reason.ENDPOINT_LIED, f"{receipt.block} is not final")
        return receipt

    async def signers(self, transactions: Sequence[bytes]) -> tuple[bytes | None, ...]:
        """Return the public key that signed each, from any endpoint. The caller must verify it."""
        if not transactions:
            return ()
        requests = [
            ("eth_getTransactionByHash", [codec.to_hex(transaction)])
            for transaction in transactions
        ]

        async def fetch(rpc: Rpc) -> tuple[bytes | None, ...]:
            results = [result_or_raise(answer) for answer in await rpc.batch(requests)]
            return decoded(
                rpc, lambda: tuple([None if row is None else signer_key(row) for row in results])
            )

        # All endpoints are asked, because one may lack new or old transactions.
        answers = await self._endpoints.all_answers(fetch)
        columns = zip(*[keys for _, keys in answers], strict=True)
        return tuple([next((key for key in column if key), None) for column in columns])


def _result_if_indexed(answer: Any) -> Any:
    return None if was_refused(answer, EndpointRefusal.INDEXING) else result_or_raise(answer)
