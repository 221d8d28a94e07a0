"""Find the accounts with a large unsettled result, without reading those of all others.

Each venue has an index of its unsettled results, sorted by amount. A call updates it for the
realised totals and settled amounts that differ from those of the previous call. The answer depends
only on the arguments, whichever block or branch the previous call was for.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache

from keeper.common.storage.rows import Rows, Topics
from keeper.common.units import ChainId
from keeper.contracts.port import Records
from keeper.contracts.records import perps
from keeper.contracts.records.events import Piece, signed
from keeper.contracts.records.request_index import per_piece
from keeper.contracts.records.settled import SettledAmounts
from keeper.settings.network import ChainSpec

_ZERO = 2**319
"""The offset of sortable amounts. Totals have 256 bits, so 320 leave room."""


def large_results(
    spec: ChainSpec, records: Records, settled: SettledAmounts, loss: int, gain: int
) -> dict[bytes, int]:
    """Return account → unsettled result, for those of at least this loss or gain, in µUSD."""
    venue = spec.contract("Perps")
    if venue is None:
        return {}
    totals = Rows(tuple(map(tuple, records.pieces(venue, perps.REALISED_TOPIC))))
    latest = _latest(spec.id, venue)
    index = latest[0] = latest[0].updated(totals, settled)
    pieces = index.by_amount.pieces
    # Only the innermost piece of each end can hold smaller results too.
    losing = bisect_right(pieces, _sortable(-loss), key=lambda piece: piece[0][0][0])
    gaining = bisect_left(pieces, _sortable(gain), key=lambda piece: piece[-1][0][0])
    parts = _decoded_at(spec.id, venue)((*pieces[:losing], *pieces[gaining:]))
    large: dict[bytes, int] = {}
    for at, part in enumerate(parts):
        if at in (losing - 1, losing):
            large |= {key: amount for key, amount in part.items() if not -loss < amount < gain}
        else:
            large |= part
    return large


@lru_cache(maxsize=perps.CACHED_VENUES)
def _decoded_at(
    chain_id: ChainId, venue: bytes
) -> Callable[[Iterable[Piece]], list[dict[bytes, int]]]:
    """Return a function that gives account → result for each piece of a venue's index."""
    return per_piece(
        lambda piece: {account: int.from_bytes(amount) - _ZERO for (amount, account), _ in piece}
    )


@dataclass(frozen=True, slots=True)
class _Index:
    """A venue's realised totals, the settled amounts, and their differences that are not zero."""

    chain: ChainId
    venue: bytes
    totals: Rows
    settled: SettledAmounts
    by_amount: Rows

    def updated(self, totals: Rows, settled: SettledAmounts) -> _Index:
        place = self.chain, self.venue
        accounts = {topics[0] for topics in totals.changed(self.totals) if topics}
        accounts |= {key[2] for key in settled.changed(self.settled) if key[:2] == place}
        changes: dict[Topics, bytes | None] = {}
        for account in accounts:
            if before := _total(self.totals, account) - self.settled.get((*place, account), 0):
                changes[_sortable(before), account] = None
            if now := _total(totals, account) - settled.get((*place, account), 0):
                changes[_sortable(now), account] = b""
        return _Index(*place, totals, settled, self.by_amount.updated(changes))


@lru_cache(maxsize=perps.CACHED_VENUES)
def _latest(chain_id: ChainId, venue: bytes) -> list[_Index]:
    """Return a list that holds a venue's index. It is replaced whole, so threads can share it."""
    return [_Index(chain_id, venue, Rows(), SettledAmounts(), Rows())]


def _total(totals: Rows, account: bytes) -> int:
    return signed(totals.get((account,)) or b"", 0)


def _sortable(amount: int) -> bytes:
    """Return bytes that sort as the amounts do."""
    return (amount + _ZERO).to_bytes(40, "big")
