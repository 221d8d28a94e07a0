"""Exponential backoff for withdrawal requests whose releases expired undelivered.

    answered ─▶ executed: forgotten
             └▶ expired ─▶ growing wait, in lifetimes: 0, 1, 3, 7 … ─▶ answered again

A token may reject a receiver forever, which cannot be known in advance. Such a request then
occupies a slot among the decisions in flight less and less often.
"""

from collections.abc import Iterable, Mapping

from keeper.common.codec import Codec, Spread
from keeper.common.hashing import keccak
from keeper.contracts.records.vault import WithdrawRequest

MAX_DOUBLINGS = 7
MAX_TRIES = 2_048
"""Requests tracked: four times the limit in flight. Those with the fewest attempts are evicted."""

Tries = Mapping[bytes, Spread[tuple[int, int]]]
"""Request id → (answers so far, chain time before which it is not answered again)."""
_CODEC = Codec[Tries](Tries, blank={})


def name_of(request: WithdrawRequest) -> bytes:
    """Return a request's 16-byte id. A later request of the same account has a different one."""
    place = request.chain.to_bytes(8, "big") + request.nonce.to_bytes(8, "big")
    return keccak(place + request.vault + request.account + request.token)[:16]


def answered(known: tuple[int, int] | None, expiry: int, life: int) -> tuple[int, int]:
    """Return the backoff entry of a request that was just answered until `expiry`."""
    times = 0 if known is None else known[0]
    return times + 1, expiry + life * (2 ** min(times, MAX_DOUBLINGS) - 1)


def encode(tries: Tries, standing: Iterable[bytes]) -> bytes:
    """Return the canonical bytes of the entries whose requests are still open."""
    left = set(standing)
    rows = [(name, known) for name, known in tries.items() if name in left]
    return _CODEC.encode(dict(sorted(rows, key=lambda row: (-row[1][0], row[0]))[:MAX_TRIES]))


def decode(state: bytes) -> dict[bytes, tuple[int, int]]:
    """Return what `encode` wrote."""
    return dict(_CODEC.decode(state))
