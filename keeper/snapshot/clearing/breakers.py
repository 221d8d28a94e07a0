"""Breakers decided inside the agreed payload: readings, the board, and what chains learn.

    margins, prices, cut ─┬▶ readings ─▶ next_board ─▶ grades per chain ─┐
    PauseChanged records ─┘                                              │
    Breaker's Graded records, changes in flight ─▶ what the chain knows ─┴▶ BreakerChange leaves

The rule's state is the board, the prices of the last five minutes, what left the vaults in the
running windows (outflow.py), and the last blocks it was cut at: if more than f members see another
final block there, the chain broke its finality. A change is decided when a chain knows another
level than the board says; while one is in flight for a scope and action only a stricter one is
added.

What holds something back ends by itself after a day, and is told again before that while the board
still says so: a network that is gone stops nothing for ever. A change that nobody brought in time
could be brought when all is well again, for the contract knows no end of a leaf: the rule remembers
its number and seals a newer one in its place.

A curse is left alone once the chain holds it: governance lifts it there, and the board follows the
chain. A pause of everything on the hub is a pause of the network; on another chain it is that
chain's, as is a pause of one scope there. What a chain paused itself it is not told.
Source: docs/explanation/margin.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache

from keeper.common.codec import Codec, Later, Spread
from keeper.common.units import ChainId
from keeper.contracts.leaves import BREAKER_CHANGE
from keeper.contracts.records.events import rows, unsigned
from keeper.margin.breaker import (
    Action,
    Board,
    BreakerLevel,
    TripRule,
    chain_scope,
    grades_on,
    next_board,
)
from keeper.settings.network import ChainSpec
from keeper.snapshot import clock
from keeper.snapshot.bounds import room
from keeper.snapshot.breaker_levels import GRADED
from keeper.snapshot.clearing import outflow, readings
from keeper.snapshot.clearing.readings import Cuts, Key, Samples, Told
from keeper.snapshot.decisions import MAX_NONCE, Context, Decision, DecisionRule

MAX_PER_VIEW = 64
FLIGHT_BLOCKS = 40
"""After so many blocks an undelivered change is forgotten and, if still needed, decided again."""
HELD_S = 86_400
"""What is held back on a chain ends after a day, unless it is told again."""
UNTOLD = Told(0, 0, 0)
KEPT_CUTS = 32
"""Cut blocks remembered per chain: observations name blocks of the last few views only."""


@dataclass(frozen=True, slots=True)
class BreakerRule(DecisionRule):
    """Trips and releases breakers."""

    name: str = "breakers"

    def initial(self) -> bytes:
        """Return the state before the first view: no trip, no price."""
        return BreakerMemory().encode()

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the next board and the changes chains are to learn."""
        memory = decode(state)
        board, cuts = memory.board, dict(memory.cuts)
        now = context.now_ms // 1000
        samples = readings.sample(context, memory.samples, now)
        windows = outflow.follow(context, memory.windows, now)
        known = {spec.id: _known(context, spec) for spec in context.network.chains}
        said = [
            *readings.lifted(context, board, known),
            *readings.broken(context, cuts),
            *readings.paused(context),
            *readings.readings_of(context, samples),
            *outflow.readings(context, windows),
        ]
        board = next_board(board, said, now, context.parameters.breakers)
        sealed = {
            (chain, key): nonce
            for (chain, key), nonce in memory.sealed.items()
            if nonce > known[chain].get(key, UNTOLD).nonce
        }
        made: list[Decision] = []
        for spec in context.network.chains:
            made += _changes(context, spec, board, known[spec.id], sealed)
        for chain, block in context.cut.items():
            kept = [pair for pair in cuts.get(chain, ()) if pair[0] != block.number]
            cuts[chain] = (*kept, (block.number, block.hash))[-KEPT_CUTS:]
        made.sort(key=lambda decision: decision.order)
        made = made[: room(context, "BreakerChange", MAX_PER_VIEW)]
        for decision in made:
            scope, action, _, nonce, _ = _fields(decision)
            sealed[decision.chain, (scope, action)] = nonce
        return BreakerMemory(board, samples, cuts, windows, sealed).encode(), tuple(made)


@dataclass(frozen=True, slots=True)
class BreakerMemory:
    """The rule's state: see the module.

    Args:
        board: open breakers.
        samples, cuts, windows: prices, cut blocks and outflows of the last minutes.
        sealed: newest change per chain, scope and action that its chain has not shown: its number.
    """

    board: Board = ()
    samples: Samples = field(default_factory=dict)
    cuts: Cuts = field(default_factory=dict)
    windows: outflow.Windows = field(default_factory=dict)
    sealed: Later[Mapping[Spread[tuple[ChainId, Spread[Key]]], int]] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Return the bytes for the book."""
        return _CODEC.encode(self)


_CODEC = Codec[BreakerMemory](BreakerMemory)
decode = lru_cache(maxsize=8)(_CODEC.decode)


def _own_pauses_apart(context: Context, board: Board, chain: ChainId) -> Board:
    """Return the board without the pauses that this very chain declared."""
    hub = chain == context.network.hub
    return tuple(
        trip
        for trip in board
        if trip.rule is not TripRule.PAUSE or not (hub or trip.scope == chain_scope(chain))
    )


def _known(context: Context, spec: ChainSpec) -> dict[Key, Told]:
    """Return what the chain's Breaker shows per (scope, action)."""
    records, now = context.tables.get(spec.id), context.clocks.get(spec.id)
    if records is None or now is None:
        return {}

    def told(level: int, nonce: int, until: int) -> Told:
        over = until != 0 and until < now
        return Told(int(BreakerLevel.CLOSED) if over else level, nonce, until)

    return {
        (scope, int.from_bytes(action, "big")): told(*(unsigned(data, at) for at in range(3)))
        for (scope, action), data in rows(records, spec.contract("Breaker"), GRADED, 2, 3)
    }


def _changes(
    context: Context,
    spec: ChainSpec,
    board: Board,
    known: Mapping[Key, Told],
    sealed: Mapping[tuple[ChainId, Key], int],
) -> list[Decision]:
    """Return the changes one chain is to learn."""
    contract, now = spec.contract("Breaker"), context.clocks.get(spec.id)
    parameters = context.parameters.margin.chain_of.get(spec.id)
    if contract is None or now is None or parameters is None:
        return []
    others = _tokens_elsewhere(context, spec)
    trips = [t for t in _own_pauses_apart(context, board, spec.id) if t.scope not in others]
    wanted = grades_on(tuple(trips), spec.id, parameters.bridge_class)
    flying = _flying(context, spec.id)
    made = []
    day = clock.spell(context, spec.id, HELD_S) or HELD_S  # until it is known: a block a second
    mine = {key for chain, key in sealed if chain == spec.id}
    keys = {(scope, int(action)) for scope, action in wanted} | set(known) | set(flying) | mine
    for key in sorted(keys):
        scope, action = key
        level = int(wanted.get((scope, Action(action)), BreakerLevel.CLOSED))
        told, newest = known.get(key, UNTOLD), sealed.get((spec.id, key), 0)
        if told.level == BreakerLevel.CURSED:
            continue
        if key in flying:
            on_way, nonce = flying[key]
            needed = level > on_way
            newest = max(newest, nonce)
        else:
            ends = level != BreakerLevel.CLOSED and told.until < now + day // 2
            needed = level != told.level or newest > 0 or ends
        if needed and max(told.nonce, newest) < MAX_NONCE:
            until = (
                clock.present(context, spec.id) + day
                if level in (BreakerLevel.SLOW, BreakerLevel.STOP)
                else 0
            )
            fields = (scope, action, level, max(told.nonce, newest) + 1, until)
            made.append(_decision(context, spec, contract, fields))
    return made


def _flying(context: Context, chain: ChainId) -> dict[Key, tuple[int, int]]:
    """Return (level, nonce) of the newest change on its way to a chain, per scope and action."""
    found: dict[Key, tuple[int, int]] = {}
    for decision in context.outstanding:
        if decision.kind == "BreakerChange" and decision.chain == chain:
            scope, action, level, nonce, _ = _fields(decision)
            if nonce > found.get((scope, action), (0, 0))[1]:
                found[scope, action] = level, nonce
    return found


def _fields(decision: Decision) -> tuple[bytes, int, int, int, int]:
    """Return scope, action, level, nonce and end of a change."""
    scope, action, level, nonce, until = decision.fields
    assert isinstance(scope, bytes)
    assert isinstance(action, int)
    assert isinstance(level, int)
    assert isinstance(nonce, int)
    assert isinstance(until, int)
    return scope, action, level, nonce, until


def _tokens_elsewhere(context: Context, spec: ChainSpec) -> set[bytes]:
    """Return the scopes of tokens that only other chains have."""
    own = {token.address for token in spec.tokens}
    every = {token.address for chain in context.network.chains for token in chain.tokens}
    return {outflow.token_scope(token) for token in every - own}


def _decision(
    context: Context, spec: ChainSpec, contract: bytes, fields: tuple[bytes, int, int, int, int]
) -> Decision:
    scope, action, level, nonce, _ = fields
    return context.decide(
        BREAKER_CHANGE,
        spec.id,
        contract,
        key=spec.id.to_bytes(8, "big") + scope + bytes([action]) + nonce.to_bytes(8, "big"),
        fields=fields,
        expiry=0 if level == BreakerLevel.CURSED else clock.until(context, spec.id, FLIGHT_BLOCKS),
    )
