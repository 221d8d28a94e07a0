"""Look up the requests of known accounts without reading those of all others.

The requests are contract events that ask for credit or a withdrawal. Anyone can leave any number of
them from empty accounts, and keepers keep the newest per key (its record). The index of an event is
therefore built once per version of its records, from immutable chunks (pieces), each decoded once.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TypeVar

from keeper.common.memoize import memoize_by_identity
from keeper.contracts.records.events import Piece

Key = TypeVar("Key")
Request = TypeVar("Request")

CACHED_PIECES, CACHED_VERSIONS = 4_096, 4
"""Cache sizes per contract: about 250,000 requests, and the versions that open views read."""


def cached_index(
    decode: Callable[[Piece], Mapping[Key, Request]],
) -> Callable[[Iterable[Piece]], Mapping[Key, Request]]:
    """Return a cached function that turns the pieces of one event into a single mapping."""
    decoded = memoize_by_identity(decode, CACHED_PIECES)

    def merge(pieces: Iterable[Piece]) -> Mapping[Key, Request]:
        merged: dict[Key, Request] = {}
        for piece in pieces:
            merged.update(decoded(piece))
        return merged

    return memoize_by_identity(merge, CACHED_VERSIONS)


def indexed_accounts(index: Mapping[bytes, Request], accounts: Collection[bytes]) -> list[bytes]:
    """Return the accounts that are in an index, in time proportional to the smaller of the two."""
    few, many = (index, accounts) if len(index) <= len(accounts) else (accounts, index)
    return [account for account in few if account in many]
