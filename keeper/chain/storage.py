"""Compute storage slots, so that state derived from logs can be checked with state proofs.

    Vyper     HashMap at slot p:  keccak(p ‖ key), nested: keccak(keccak(p ‖ a) ‖ b)
    Solidity  mapping at slot p:  keccak(key ‖ p)

`audit` proves a few slots at an agreed header and returns those that differ from the derived
values. A difference means that an event was wrong, or that an endpoint omitted a log.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from keeper.chain.port import Chain, Header
from keeper.common.hashing import keccak

MAX_SLOTS = 256
"""Slots in one proof: an answer of about a megabyte."""


@dataclass(frozen=True, slots=True)
class ProofMismatch:
    """A slot whose proven value differs from the expected one."""

    slot: int
    expected: int
    proven: int


def _word(key: bytes | int) -> bytes:
    return key.to_bytes(32, "big") if isinstance(key, int) else key.rjust(32, b"\0")


def vyper_slot(position: int, *keys: bytes | int) -> int:
    """Return the slot of an entry of a (nested) HashMap; addresses are padded on the left."""
    slot = _word(position)
    for key in keys:
        slot = keccak(slot + _word(key))
    return int.from_bytes(slot, "big")


async def audit(
    chain: Chain, contract: bytes, expected: Mapping[int, int], at: Header
) -> tuple[ProofMismatch, ...]:
    """Return the slots that do not hold their `expected` values at an agreed block.

    Raises:
        RemoteFault: no endpoint returns a valid proof.
    """
    slots = sorted(expected)
    mismatches: list[ProofMismatch] = []
    for start in range(0, len(slots), MAX_SLOTS):
        proof = await chain.proof(contract, slots[start : start + MAX_SLOTS], at)
        mismatches += [
            ProofMismatch(slot, expected[slot], value)
            for slot, value in proof.slots
            if value != expected[slot]
        ]
    return tuple(mismatches)
