"""Apply exponential backoff to withdrawal requests whose releases expired undelivered.

A release is valid for a limited lifetime.

    answered ─▶ executed: forgotten
             └▶ expired ─▶ growing wait, in lifetimes: 0, 1, 3, 7 … ─▶ answered again

A token may reject a receiver forever, which cannot be known in advance. Such a request then
occupies a slot among the limited number of unexecuted decisions less and less often.
"""

from collections.abc import Iterable, Mapping

from keeper.common.hashing import keccak
from keeper.common.storage.codec import Codec, Inline
from keeper.contracts.records.vault import WithdrawRequest

RELEASE_STATE = "release"
"""Key of the backoffs in the agreed state. They are the state of the rule for releases."""
ID_BYTES = 16
MAX_DOUBLINGS = 7
MAX_TRACKED = 2_048
"""Requests tracked: four times the limit in flight. Those with the fewest attempts are evicted."""

Backoffs = Mapping[bytes, Inline[tuple[int, int]]]
"""Request id → (answers so far, chain time before which it is not answered again)."""
_CODEC = Codec[Backoffs](Backoffs, blank={})


def request_id(request: WithdrawRequest) -> bytes:
    """Return a request's 16-byte id. A later request of the same account has a different one."""
    place = request.chain.to_bytes(8, "big") + request.nonce.to_bytes(8, "big")
    return keccak(place + request.vault + request.account + request.token)[:ID_BYTES]


def after_answer(entry: tuple[int, int] | None, expiry: int, lifetime: int) -> tuple[int, int]:
    """Return the backoff entry of a request that was just answered until `expiry`."""
    answers = 0 if entry is None else entry[0]
    return answers + 1, expiry + lifetime * (2 ** min(answers, MAX_DOUBLINGS) - 1)


def encode(backoffs: Backoffs, open_ids: Iterable[bytes]) -> bytes:
    """Return the canonical bytes of the entries whose requests are still open."""
    still_open = set(open_ids)
    rows = [
        (request_key, entry) for request_key, entry in backoffs.items() if request_key in still_open
    ]
    return _CODEC.encode(dict(sorted(rows, key=lambda row: (-row[1][0], row[0]))[:MAX_TRACKED]))


def decode(state: bytes) -> dict[bytes, tuple[int, int]]:
    """Decode the output of `encode`."""
    return dict(_CODEC.decode(state))


def backoffs_in(states: Mapping[str, bytes]) -> Backoffs:
    """Return the backoffs among a snapshot's rule states."""
    return decode(states.get(RELEASE_STATE, b""))
