"""Choose the flows that a view reads, so that worthless ones cost it no work.

Anyone can pledge a leg for gas alone. While a chain's escrow has few open legs, a view reads them
all. Otherwise it reads the decided flows, and a sample of those with a *substantial* leg: about a
dollar or more of a listed token, or a trade that the chain's venue has accepted. Each view's sample
starts where the last one ended. That place is a count of legs and not an id, because a payer can
search for ids next to another flow's. Other flows wait until the escrow has few legs again, or are
refunded by `Escrow.escape`. The flows that hold the most are read in every view.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from heapq import merge
from itertools import chain as concatenate

from keeper.chain.index.table import Table
from keeper.common.storage.rows import Row
from keeper.contracts.port import Records
from keeper.contracts.records.escrow import PREPARED_TOPIC, STAGE_LOCKED, decoded
from keeper.contracts.records.events import Piece, well_formed
from keeper.contracts.records.request_index import per_piece
from keeper.settings.network import ChainSpec
from keeper.settings.rules import MIN_CAPITAL_UUSD
from keeper.snapshot import dust
from keeper.snapshot.decisions import Context
from keeper.snapshot.dust import dust_filter_in

SAMPLE = 128
"""Legs per chain up to which all are read, and flows per chain that a sample has."""
LARGE_MULTIPLE = MIN_CAPITAL_UUSD // dust.DUST_UUSD
"""A large leg holds this many dust thresholds, about 100 dollars. No view ranks smaller ones."""
MAX_LARGEST = 64
"""Undecided flows that every view reads for their size: half of those that it evaluates.

Flood: anyone can prepare flows for a dollar and the gas. Smaller ones are left to the sample.
"""
_Minimums = tuple[tuple[bytes, int], ...]
"""Each listed token with its dust threshold."""
_Legs = tuple[list[bytes], list[tuple[int, bytes]]]
"""The flow of each substantial leg, and (−thresholds held, flow) of each large one, both sorted."""


@dataclass(frozen=True, slots=True)
class _SomeFlows:
    """A chain's records with the legs of some flows only."""

    table: Table
    flows: Collection[bytes]

    def get(self, address: bytes, *topics: bytes) -> bytes | None:
        return self.table.get(address, *topics)

    def records(self, address: bytes, topic: bytes) -> Iterator[Row]:
        if topic != PREPARED_TOPIC:
            return self.table.records(address, topic)
        legs = (self.table.starting(address, topic, (flow,)) for flow in sorted(self.flows))
        finished = self.table.finished.get(address + topic, {}).items()
        paid = sorted((key, data) for key, (_, data) in finished if key and key[0] in self.flows)
        return merge(concatenate.from_iterable(legs), paid)

    def pieces(self, address: bytes, topic: bytes) -> Iterable[Sequence[Row]]:
        return (tuple(self.records(address, topic)),)


def largest_flows(context: Context, decided: Collection[bytes]) -> list[bytes]:
    """Return the flows with a large leg, largest first, up to the last undecided one that fits.

    A trade counts only with its deposit, because one position can back any number of legs.
    """
    pieces = (
        large
        for spec, table in context.chains_at_cut()
        if spec.folds and (legs := _open_legs(spec, table))
        for _, large in _classified(spec, _minimums(context, spec))(legs)
        if large
    )
    flows, undecided = dict[bytes, None](), 0
    for _, flow in merge(*pieces):
        undecided += flow not in flows and flow not in decided
        if undecided > MAX_LARGEST:
            break
        flows[flow] = None
    return list(flows)


def sampled(context: Context, included: Iterable[bytes]) -> list[tuple[ChainSpec, Records]]:
    """Return each chain at the cut, with the records of the flows that this view reads."""
    chains = list(context.chains_at_cut())
    open_legs = [(spec, _open_legs(spec, table)) for spec, table in chains]
    # A table that does not fold keeps the legs of settled flows, which would fill the sample.
    can_sample = all(spec.folds for spec, legs in open_legs if legs)
    if not can_sample or all(sum(map(len, legs)) <= SAMPLE for _, legs in open_legs):
        return list(chains)
    flows = set(included)
    for spec, legs in open_legs:
        pieces = _classified(spec, _minimums(context, spec))(legs)
        ids = list(concatenate.from_iterable(substantial for substantial, _ in pieces))
        first = context.view * SAMPLE % max(1, len(ids))
        flows.update((ids[first : first + SAMPLE] + ids[: min(first, SAMPLE)])[:SAMPLE])
    return [(spec, _SomeFlows(table, flows)) for spec, table in chains]


def _open_legs(spec: ChainSpec, table: Table) -> Sequence[Piece]:
    rows = table.events.get((spec.contract("Escrow") or b"") + PREPARED_TOPIC)
    return () if rows is None else rows.pieces


def _minimums(context: Context, spec: ChainSpec) -> _Minimums:
    least = dust_filter_in(context.previous_states).tokens
    return tuple((t.address, least[t.asset]) for t in spec.tokens if t.asset in least)


@lru_cache(maxsize=64)
def _classified(spec: ChainSpec, minimums: _Minimums) -> Callable[[Iterable[Piece]], list[_Legs]]:
    """Return a function that gives the substantial and the large legs, piece by piece."""
    least, escrow, venue = dict(minimums), spec.contract("Escrow") or b"", spec.contract("Perps")

    def flows(piece: Piece) -> _Legs:
        substantial, large = list[bytes](), list[tuple[int, bytes]]()
        for (flow, index), data in well_formed(piece, topics=2, words=12):
            escrowed = decoded(spec.id, escrow, flow, index, data)
            leg, locked = escrowed.leg, escrowed.stage == STAGE_LOCKED
            held = leg.deposit + (leg.due if locked else 0)
            accepted = locked and leg.trades and leg.vault == venue
            thresholds = held // least[leg.token] if leg.token in least else 0
            if accepted or thresholds:
                substantial.append(flow)
            if thresholds >= LARGE_MULTIPLE:
                large.append((-thresholds, flow))
        return substantial, sorted(large)

    return per_piece(flows)
