"""Recover the public key that signed a transaction from its JSON-RPC fields.

    type 0   rlp(nonce, price, gas, to, value, data[, chain, 0, 0])       EIP-155
    type 1   1 ‖ rlp(chain, nonce, price, gas, to, value, data, access)   EIP-2930
    type 2   2 ‖ rlp(chain, nonce, tip, fee, gas, to, value, data, access)   EIP-1559

The endpoint need not be trusted, because the caller knows the address that the key must hash to.
"""

from collections.abc import Mapping
from typing import Any

from keeper.chain.evm import rlp
from keeper.chain.evm.codec import data, quantity
from keeper.common.crypto.ecdsa import public_key_of
from keeper.common.hashing import keccak

_LEADING_FIELDS_BY_TYPE = {
    1: ("chainId", "nonce", "gasPrice", "gas"),
    2: ("chainId", "nonce", "maxPriorityFeePerGas", "maxFeePerGas", "gas"),
}


def signer_key(transaction: Mapping[str, Any]) -> bytes | None:
    """Return the signer's compressed public key, or None for an unsupported transaction type.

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
