"""Encode and decode the messages of the bridges Hyperlane (v3) and CCIP. Numbers are byte sizes.

    Hyperlane   version 1 | nonce 4 | origin 4 | sender 32 | destination 4 | recipient 32 | body
                id = keccak(message)
                validators sign: EIP-191 of keccak(domain hash, root, index, id)
    CCIP user   EVM2AnyMessage, an ABI struct; extraArgs begin with a 4-byte tag
    CCIP wire   MessageV1: fixed head of 69 bytes, then fields each with its length; id = keccak
                TokenTransferV1 inside it: version, amount, then fields each with its length

A Hyperlane domain and a CCIP selector are each bridge's number for a chain. A decoder rejects
anything that is not exactly one message. Sources: Message.sol and CheckpointLib.sol of Hyperlane's
core (Apache-2.0); Client.sol's struct layout and MessageV1Codec's field order.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from eth_abi.abi import encode

from keeper.common.hashing import keccak

HYPERLANE_VERSION = 3
CCIP_VERSION = 1

EXTRA_ARGS_V1 = bytes.fromhex("97a657c9")
EXTRA_ARGS_V2 = bytes.fromhex("181dcf10")
EVM2ANY = "(bytes,bytes,(address,uint256)[],address,bytes)"
_HEAD = (("version", 1), ("source", 8), ("destination", 8), ("number", 8))
_LIMITS = (("execution_gas", 4), ("receive_gas", 4))
_FIELDS = (
    *(("on_ramp", 1), ("off_ramp", 1), ("sender", 1), ("receiver", 1)),
    *(("destination_blob", 2), ("token_transfer", 2), ("data", 2)),
)
"""Variable fields in order, with the width of their length."""
_TOKEN_FIELDS = (
    *(("source_pool", 1), ("source_token", 1), ("token", 1), ("receiver", 1)),
    ("pool_data", 2),
)


class MessageReader:
    """Reads bytes from the front of a buffer, with bounds checks."""

    def __init__(self, raw: bytes) -> None:
        self._raw, self._at = raw, 0

    def read(self, size: int) -> bytes:
        """Return the next bytes.

        Raises:
            ValueError: fewer are left.
        """
        part = self._raw[self._at : self._at + size]
        if len(part) != size:
            raise ValueError(f"a message of {len(self._raw)} bytes is cut short")
        self._at += size
        return part

    def read_int(self, size: int) -> int:
        """Return the next big-endian number."""
        return int.from_bytes(self.read(size), "big")

    def read_remaining(self) -> bytes:
        """Return everything that is left."""
        return self.read(len(self._raw) - self._at)


@dataclass(frozen=True, slots=True)
class HyperlaneMessage:
    """A message as Hyperlane's Mailbox contract emits it; sender and recipient have 32 bytes."""

    nonce: int
    origin: int
    sender: bytes
    destination: int
    recipient: bytes
    body: bytes

    def encode(self) -> bytes:
        """Return the wire form."""
        if len(self.sender) != 32 or len(self.recipient) != 32:
            raise ValueError("sender and recipient are 32 bytes")
        return b"".join(
            (
                HYPERLANE_VERSION.to_bytes(1, "big"),
                self.nonce.to_bytes(4, "big"),
                self.origin.to_bytes(4, "big"),
                self.sender,
                self.destination.to_bytes(4, "big"),
                self.recipient,
                self.body,
            )
        )

    @property
    def id(self) -> bytes:
        """Message id."""
        return keccak(self.encode())


def decode_hyperlane(raw: bytes) -> HyperlaneMessage:
    """Return the message of its wire form.

    Raises:
        ValueError: it is too short or of another version.
    """
    reader = MessageReader(raw)
    if reader.read_int(1) != HYPERLANE_VERSION:
        raise ValueError(f"the Hyperlane message is not of version {HYPERLANE_VERSION}")
    nonce, origin, sender = reader.read_int(4), reader.read_int(4), reader.read(32)
    destination, recipient = reader.read_int(4), reader.read(32)
    return HyperlaneMessage(nonce, origin, sender, destination, recipient, reader.read_remaining())


def checkpoint_digest(origin: int, hook: bytes, root: bytes, index: int, message: bytes) -> bytes:
    """Return the digest that a Hyperlane validator signs for a message in the origin's Merkle tree.

    `origin` is a Hyperlane domain, and `hook` is the contract that keeps the tree, as a 32-byte
    word. `message` is the message's ID, and `index` is its place in the tree with this `root`.
    """
    domain = keccak(origin.to_bytes(4, "big") + hook + b"HYPERLANE")
    inner = keccak(domain + root + index.to_bytes(4, "big") + message)
    return keccak(b"\x19Ethereum Signed Message:\n32" + inner)


def ccip_extra_args(gas_limit: int, out_of_order: bool | None = None) -> bytes:
    """Return extraArgs: version 1 with a gas limit, or version 2, which adds `out_of_order`."""
    if out_of_order is None:
        return EXTRA_ARGS_V1 + encode(("uint256",), (gas_limit,))
    return EXTRA_ARGS_V2 + encode(("uint256", "bool"), (gas_limit, out_of_order))


def _length_prefixed(value: object, layout: Sequence[tuple[str, int]]) -> bytes:
    """Return fields one after the other, each after its length."""
    fields = [(getattr(value, name), size) for name, size in layout]
    return b"".join(len(field).to_bytes(size, "big") + field for field, size in fields)


@dataclass(frozen=True, slots=True)
class CcipTokens:
    """CCIP's TokenTransferV1: the tokens that a message transfers, after its pool's fee.

    Args:
        amount: in the source token's unit.
        source_pool, source_token: addresses on the source chain, padded to 32 bytes.
        token, receiver: addresses on the destination.
        pool_data: data for the destination pool: the source token's decimals.
    """

    amount: int
    source_pool: bytes
    source_token: bytes
    token: bytes
    receiver: bytes
    pool_data: bytes = b""

    def encode(self) -> bytes:
        """Return the wire form.

        Raises:
            OverflowError: a field is too long for its length prefix.
        """
        head = CCIP_VERSION.to_bytes(1, "big") + self.amount.to_bytes(32, "big")
        return head + _length_prefixed(self, _TOKEN_FIELDS)


def decode_ccip_tokens(raw: bytes) -> CcipTokens:
    """Return the token transfer of its wire form.

    Raises:
        ValueError: it is truncated, of another version, or more than one transfer.
    """
    reader = MessageReader(raw)
    if reader.read_int(1) != CCIP_VERSION:
        raise ValueError(f"the CCIP token transfer is not of version {CCIP_VERSION}")
    amount = reader.read_int(32)
    fields = {name: reader.read(reader.read_int(size)) for name, size in _TOKEN_FIELDS}
    if reader.read_remaining():
        raise ValueError("bytes after the token transfer")
    return CcipTokens(amount, **fields)


@dataclass(frozen=True, slots=True)
class CcipMessage:
    """CCIP's MessageV1.

    Args:
        source: chain selector.
        destination: chain selector.
        number: the message's sequence number between these two chains.
        execution_gas, receive_gas: gas limits.
        finality: the confirmation level that the sender requests, 4 bytes; zero is full finality.
        verifiers: a hash of the contracts that verify and execute the message, 32 bytes.
        on_ramp, sender: CCIP's sending contract and its user on the source, padded to 32 bytes.
        off_ramp, receiver: CCIP's delivering contract and the recipient on the destination.
        destination_blob: extra data for the destination's kind of chain.
        token_transfer: one encoded `CcipTokens`, or empty.
        data: payload.
    """

    source: int
    destination: int
    number: int
    execution_gas: int
    receive_gas: int
    finality: bytes
    verifiers: bytes
    on_ramp: bytes
    off_ramp: bytes
    sender: bytes
    receiver: bytes
    destination_blob: bytes = b""
    token_transfer: bytes = b""
    data: bytes = b""

    def encode(self) -> bytes:
        """Return the wire form.

        Raises:
            ValueError: a fixed field has another size.
            OverflowError: a field is too long for its length prefix.
        """
        if len(self.finality) != 4 or len(self.verifiers) != 32:
            raise ValueError("finality is 4 bytes and the verifiers' hash 32")
        parts = [CCIP_VERSION.to_bytes(1, "big")]
        for name, size in (*_HEAD[1:], *_LIMITS):
            parts.append(int(getattr(self, name)).to_bytes(size, "big"))
        parts += [self.finality, self.verifiers, _length_prefixed(self, _FIELDS)]
        return b"".join(parts)

    @property
    def id(self) -> bytes:
        """Message id."""
        return keccak(self.encode())


def decode_ccip(raw: bytes) -> CcipMessage:
    """Return the message of its wire form.

    Raises:
        ValueError: it is truncated, of another version, or more than one message.
    """
    reader = MessageReader(raw)
    version, *head = [reader.read_int(size) for _, size in _HEAD]
    if version != CCIP_VERSION:
        raise ValueError(f"the CCIP message has version {version}, not {CCIP_VERSION}")
    source, destination, number = head
    execution_gas, receive_gas = (reader.read_int(size) for _, size in _LIMITS)
    finality, verifiers = reader.read(4), reader.read(32)
    fields = {name: reader.read(reader.read_int(size)) for name, size in _FIELDS}
    if reader.read_remaining():
        raise ValueError("bytes after the message")
    return CcipMessage(
        source=source,
        destination=destination,
        number=number,
        execution_gas=execution_gas,
        receive_gas=receive_gas,
        finality=finality,
        verifiers=verifiers,
        **fields,
    )
