"""Parse and serialize Bitcoin transactions, and compute taproot signature hashes (BIP341).

version ‖ [0 flags] ‖ inputs ‖ outputs ‖ [witnesses] ‖ [extension] ‖ lock time
          flag 1: witnesses          flag 8: Litecoin's extension block, not hashed
"""

import hashlib
import struct
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from keeper.chain.bitcoin.encoding import Reader, compact_size, length_prefixed, tagged_hash
from keeper.chain.bitcoin.networks import sha256d

RBF_SEQUENCE: Final = 0xFFFFFFFD
"""A sequence that signals replace-by-fee and disables every script path with a relative lock time.
"""
LEAF_VERSION: Final = 0xC0  # tapscript (BIP342)
_WITNESS_FLAG, _EXTENSION_FLAG = 1, 8


@dataclass(frozen=True, slots=True, order=True)
class Outpoint:
    """A transaction ID in hashing byte order, and an output index."""

    txid: bytes
    index: int

    def encode(self) -> bytes:
        """Return its 36 bytes."""
        return self.txid + self.index.to_bytes(4, "little")

    def __str__(self) -> str:
        return f"{self.txid[::-1].hex()}:{self.index}"


@dataclass(frozen=True, slots=True)
class Input:
    """A transaction input. `script` is empty for a segwit spend."""

    outpoint: Outpoint
    sequence: int = RBF_SEQUENCE
    script: bytes = b""

    def encode(self) -> bytes:
        """Return its bytes."""
        return (
            self.outpoint.encode()
            + length_prefixed(self.script)
            + self.sequence.to_bytes(4, "little")
        )


@dataclass(frozen=True, slots=True)
class BitcoinOutput:
    """An amount, and the script that locks it."""

    value: int
    locking: bytes

    def encode(self) -> bytes:
        """Return its bytes."""
        return struct.pack("<q", self.value) + length_prefixed(self.locking)


@dataclass(frozen=True, slots=True)
class Transaction:
    """A transaction. `witnesses` is empty or has one stack per input."""

    inputs: tuple[Input, ...]
    outputs: tuple[BitcoinOutput, ...]
    witnesses: tuple[tuple[bytes, ...], ...] = ()
    version: int = 2
    lock_time: int = 0

    def encode(self, *, witness: bool = True) -> bytes:
        """Return the bytes, with witnesses as nodes relay it or without as its id hashes it."""
        witness = witness and bool(self.witnesses)
        raw = struct.pack("<i", self.version) + (b"\0\1" if witness else b"")
        raw += compact_size(len(self.inputs)) + b"".join(
            [input_.encode() for input_ in self.inputs]
        )
        raw += compact_size(len(self.outputs)) + b"".join(
            [output.encode() for output in self.outputs]
        )
        if witness:
            stacks = [
                compact_size(len(w)) + b"".join(map(length_prefixed, w)) for w in self.witnesses
            ]
            raw += b"".join(stacks)
        return raw + self.lock_time.to_bytes(4, "little")

    @property
    def txid(self) -> bytes:
        """The id in hashing byte order; explorers show it reversed."""
        return sha256d(self.encode(witness=False))

    @property
    def vsize(self) -> int:
        """The virtual size, on which the fee is based."""
        return -(-(3 * len(self.encode(witness=False)) + len(self.encode())) // 4)

    def signed(self, witnesses: Sequence[tuple[bytes, ...]]) -> Transaction:
        """Return a copy with a witness stack for every input."""
        return replace(self, witnesses=tuple(witnesses))

    def sighashes(self, spent: Sequence[BitcoinOutput], leaf: bytes = b"") -> list[bytes]:
        """Return the signature hash of each input (SIGHASH_DEFAULT).

        Args:
            spent: the outputs that the inputs spend, in order.
            leaf: the leaf hash for a script-path spend (BIP342); empty for a key-path spend.
        """
        outpoints = b"".join([input_.outpoint.encode() for input_ in self.inputs])
        sequences = b"".join([input_.sequence.to_bytes(4, "little") for input_ in self.inputs])
        raw = b"\0\0" + struct.pack("<iI", self.version, self.lock_time)
        for part in (
            outpoints,
            b"".join([struct.pack("<q", output.value) for output in spent]),
            b"".join([length_prefixed(output.locking) for output in spent]),
            sequences,
            b"".join([output.encode() for output in self.outputs]),
        ):
            raw += hashlib.sha256(part).digest()
        tail = leaf + b"\0" + b"\xff" * 4 if leaf else b""
        raw += bytes([2 if leaf else 0])
        indices = range(len(self.inputs))
        return [tagged_hash("TapSighash", raw + at.to_bytes(4, "little") + tail) for at in indices]


def read_transaction(reader: Reader) -> tuple[Transaction, bytes, int]:
    """Return the next transaction, its id, and its size without witnesses.

    The reader is left at the end of the transaction.

    Raises:
        ValueError: the bytes are not a valid transaction.
    """
    begin = reader.at
    head = reader.read(4)
    flags = 0
    if reader.raw[reader.at : reader.at + 1] == b"\0":
        reader.read(1)
        flags = reader.read_int(1)
        if not flags or flags & ~(_WITNESS_FLAG | _EXTENSION_FLAG):
            raise ValueError(f"a transaction has the invalid flags {flags}")
    body = reader.at
    inputs = tuple([_input(reader) for _ in range(reader.read_compact_size())])
    outputs = tuple([_output(reader) for _ in range(reader.read_compact_size())])
    end = reader.at
    witnesses: tuple[tuple[bytes, ...], ...] = ()
    if flags & _WITNESS_FLAG:
        witnesses = tuple(
            [
                tuple([reader.read_prefixed() for _ in range(reader.read_compact_size())])
                for _ in inputs
            ]
        )
    if flags & _EXTENSION_FLAG and reader.read_int(1):
        raise ValueError("a transaction of Litecoin's extension block is in the main block")
    tail = reader.read(4)
    raw = reader.raw
    stripped = raw[begin : reader.at] if not flags else head + raw[body:end] + tail
    version, lock_time = struct.unpack("<i", head)[0], int.from_bytes(tail, "little")
    return (
        Transaction(inputs, outputs, witnesses, version, lock_time),
        sha256d(stripped),
        len(stripped),
    )


def _input(reader: Reader) -> Input:
    outpoint = Outpoint(reader.read(32), reader.read_int(4))
    script = reader.read_prefixed()
    return Input(outpoint, reader.read_int(4), script)


def _output(reader: Reader) -> BitcoinOutput:
    value = int.from_bytes(reader.read(8), "little", signed=True)
    return BitcoinOutput(value, reader.read_prefixed())
