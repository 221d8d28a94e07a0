"""Look up the requests of known accounts without reading those of all others.

The requests are contract events that ask for credit or a withdrawal. Anyone can leave any number of
them from empty accounts, and keepers keep the newest per key (its record). The index of an event is
therefore built once per version of its records, from immutable chunks (pieces), each decoded once.
"""

from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from itertools import chain
from typing import TypeVar

from keeper.common.memoize import memoize_by_identity
from keeper.contracts.records.events import Piece

Request = TypeVar("Request")
Result = TypeVar("Result")

CACHED_VERSIONS = 4
"""The versions of one event's records that open views read. No older piece stays in memory."""
_LOOKUP_COST = 10
"""A lookup takes about as long as a pass over this many requests."""


def per_piece[Result](
    decode: Callable[[Piece], Result],
) -> Callable[[Iterable[Piece]], list[Result]]:
    """Return a function that decodes each piece once, and gives the results that are not empty."""
    # An entry keeps its piece, so the id stays unique.
    versions: tuple[dict[int, tuple[Piece, Result]], ...] = ({},)
    newest: tuple[tuple[Piece, ...], list[Result]] = (), []

    def changed(piece: Piece) -> tuple[Piece, Result]:
        known = (version[id(piece)] for version in versions if id(piece) in version)
        return next(known, None) or (piece, decode(piece))

    def results(pieces: Iterable[Piece]) -> list[Result]:
        nonlocal versions, newest
        pieces, (newest_pieces, found) = tuple(pieces), newest
        if pieces is not newest_pieces:
            known = map(versions[0].get, map(id, pieces))
            entries = [hit or changed(at) for hit, at in zip(known, pieces, strict=True)]
            current = dict(zip(map(id, pieces), entries, strict=True))
            older = (version for version in versions if version.keys() != current.keys())
            versions = (current, *older)[:CACHED_VERSIONS]
            found = [result for _, result in entries if result]
            newest = pieces, found
        return found.copy()

    return results


def cached_index[Request](
    decode: Callable[[Piece], Mapping[bytes, Request]],
) -> Callable[[Iterable[Piece]], AccountRecords[Request]]:
    """Return a cached function that turns the pieces of one event into account → request."""
    decoded = per_piece(lambda piece: Part(decode(piece)))

    def index(pieces: Iterable[Piece]) -> AccountRecords[Request]:
        return AccountRecords(decoded(pieces))

    return memoize_by_identity(index, CACHED_VERSIONS)


class Part(dict[bytes, Request]):
    """The requests of one piece, sorted by account.

    `waiting` caches its unanswered requests, with the parts of the nonces that they follow from.
    `tested` caches the last test of `has_any`, with its result.
    """

    waiting: tuple[list[Part[int]], Part[Request]] | None = None
    tested: tuple[Callable[[Request], bool], bool] | None = None


class AccountRecords(Mapping[bytes, Request]):
    """The requests of sorted pieces. Merging them would copy every request for each version."""

    def __init__(self, parts: list[Part[Request]]) -> None:
        self._parts, self._length = parts, sum(map(len, parts))
        self._firsts = list(map(next, map(iter, parts)))
        self._unanswered: tuple[AccountRecords[int], AccountRecords[Request]] | None = None

    def unanswered(
        self, nonces: AccountRecords[int], nonce_of: Callable[[Request], int]
    ) -> AccountRecords[Request]:
        """Return the requests whose nonce is above the account's entry in `nonces`.

        Answered requests stay in the records for good, so only changed pieces are compared again.
        """
        known = self._unanswered
        if known is None or known[0] is not nonces:
            parts = (nonces._unanswered_in(part, nonce_of) for part in self._parts)
            known = self._unanswered = nonces, AccountRecords([part for part in parts if part])
        return known[1]

    def _unanswered_in(
        self: AccountRecords[int], part: Part[Result], nonce_of: Callable[[Result], int]
    ) -> Part[Result]:
        first = max(0, bisect_right(self._firsts, next(iter(part))) - 1)
        answers = self._parts[first : bisect_right(self._firsts, next(reversed(part)))]
        known = part.waiting
        if known is None or known[0] != answers:  # lists compare their items by identity first
            nonces = {account: nonce for answer in answers for account, nonce in answer.items()}
            waiting = {at: one for at, one in part.items() if nonce_of(one) > nonces.get(at, 0)}
            known = part.waiting = answers, Part(waiting)
        return known[1]

    def has_any(self, test: Callable[[Request], bool]) -> bool:
        """Return whether a request passes a pure test. Only changed pieces are tested again."""
        for part in self._parts:
            known = part.tested
            if known is None or known[0] is not test:
                known = part.tested = test, any(map(test, part.values()))
            if known[1]:
                return True
        return False

    def of(self, accounts: AbstractSet[bytes]) -> list[Request]:
        """Return the requests of some accounts that have one, sorted by account."""
        if len(accounts) * _LOOKUP_COST < self._length:
            return [self[account] for account in sorted(accounts)]
        return [one for part in self._parts for account, one in part.items() if account in accounts]

    def __contains__(self, account: object) -> bool:
        at = bisect_right(self._firsts, account) if isinstance(account, bytes) else 0
        return at > 0 and account in self._parts[at - 1]

    def __getitem__(self, account: bytes) -> Request:
        if not self._parts:
            raise KeyError(account)
        return self._parts[bisect_right(self._firsts, account) - 1][account]

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._parts)

    def __len__(self) -> int:
        return self._length


def indexed_accounts[Request](
    index: Mapping[bytes, Request], accounts: Collection[bytes]
) -> list[bytes]:
    """Return the accounts that are in an index, in time proportional to the smaller of the two."""
    few, many = (index, accounts) if len(index) <= len(accounts) else (accounts, index)
    return [account for account in few if account in many]
