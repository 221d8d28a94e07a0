"""Requests that were answered in vain: each next answer waits twice as long as the one before.

    answered ─▶ served: forgotten
             └▶ expired, nobody could bring it ─▶ life, 2 · life, 4 · life … ─▶ answered again

A token may refuse a receiver for ever, and nobody can tell before. Its request then takes a place
among the decisions in flight ever more rarely.
"""

from collections.abc import Iterable, Mapping

from keeper.common.codec import Codec, Spread
from keeper.common.hashing import keccak
from keeper.contracts.records.vault import WithdrawRequest

MOST_DOUBLINGS = 7
MAX_TRIES = 2_048
"""Requests remembered: four times what may be in flight; those tried least are forgotten first."""

Tries = Mapping[bytes, Spread[tuple[int, int]]]
"""Name of a request → (answers so far, time on its chain before which there is no other)."""
_CODEC = Codec[Tries](Tries, blank={})


def name_of(request: WithdrawRequest) -> bytes:
    """Return 16 bytes that name a request; a later one of the same account has another name."""
    place = request.chain.to_bytes(8, "big") + request.nonce.to_bytes(8, "big")
    return keccak(place + request.vault + request.account + request.token)[:16]


def answered(known: tuple[int, int] | None, expiry: int, life: int) -> tuple[int, int]:
    """Return what is remembered of a request that was just answered until `expiry`."""
    times = 0 if known is None else known[0]
    return times + 1, expiry + life * (2 ** min(times, MOST_DOUBLINGS) - 1)


def encode(tries: Tries, standing: Iterable[bytes]) -> bytes:
    """Return the canonical bytes of what still stands; none before the first request."""
    left = set(standing)
    rows = [(name, known) for name, known in tries.items() if name in left]
    return _CODEC.encode(dict(sorted(rows, key=lambda row: (-row[1][0], row[0]))[:MAX_TRIES]))


def decode(state: bytes) -> dict[bytes, tuple[int, int]]:
    """Return what `encode` wrote."""
    return dict(_CODEC.decode(state))
