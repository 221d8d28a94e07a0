"""Evaluate the circuit breakers in the agreed state, and send their levels to the chains.

A breaker slows or stops an action, such as withdrawing, in a scope: the whole network, a chain, a
market or a token. The Breaker contract logs each new level as `Graded`.

    margins, prices, cut ─┬▶ readings ─▶ next_board ─▶ levels per chain ──┐
    PauseChanged events ──┘                                               │
    Breaker's Graded events, changes in flight ──▶ levels on the chain ───┴▶ BreakerChange leaves

The rule's state holds the tripped breakers (the board), the prices of the last five minutes, the
vaults' outflows (outflow.py), and the recent cut blocks. If more than f members report a different
final block at one of those heights, the chain broke finality. A change is decided when a chain's
level differs from the board's. While one is in flight (not yet executed or expired) for a scope and
action, only a stricter one is added. At most f members are Byzantine.

A restriction expires after a day and is renewed earlier if the breaker is still tripped, so a dead
network blocks nothing forever. The contract has no expiry for these leaves, so an undelivered
change could be submitted after the breaker has reset. The rule therefore remembers its nonce and
seals a newer change to supersede it.

A curse (the stop after a chain broke finality) is not changed once the chain has it: governance
lifts it there, and the board follows. A governor's pause stops its own chain, which is
not sent that pause. Before contract version 7, a global pause on the hub pauses the network.
See docs/explanation/margin.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache

from keeper.common.storage.codec import Codec, Inline, OmitDefault
from keeper.common.units import ChainId
from keeper.contracts.leaves import BREAKER_CHANGE
from keeper.contracts.records.events import rows, unsigned
from keeper.margin.breaker import (
    GLOBAL_SCOPE,
    Board,
    BreakerLevel,
    RestrictedAction,
    TripRule,
    chain_scope,
    levels_on_chain,
    next_board,
)
from keeper.margin.feeds import EXCLUSION_PREFIX
from keeper.settings.network import ChainSpec
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.snapshot import clock
from keeper.snapshot.bounds import Queues
from keeper.snapshot.breaker_levels import GRADED_TOPIC
from keeper.snapshot.clearing import outflow, readings
from keeper.snapshot.clearing.readings import ChainLevel, Cuts, Key, Samples
from keeper.snapshot.decision_fields import BreakerChangeFields, fields_of
from keeper.snapshot.decisions import MAX_NONCE, Context, Decision, DecisionRule

BREAKER_STATE = "breakers"
"""The rule's key in the agreed state."""
MAX_PER_VIEW = 64
DELIVERY_BLOCKS = 40
"""Time to deliver a change, on the contracts' clock, which counts seconds or, in their first
generation, blocks. It is then decided again if still needed."""
RESTRICTION_S = 86_400
"""A restriction on a chain expires after a day unless it is renewed."""
UNSET = ChainLevel(level=0, nonce=0, until=0)
KEPT_CUTS = 32
"""Cut blocks remembered per chain: observations name blocks of the last few views only."""


@dataclass(frozen=True, slots=True)
class BreakerRule(DecisionRule):
    """Trips and resets breakers. `BreakerLevel.CLOSED` means that an action is unrestricted."""

    name: str = BREAKER_STATE

    def initial(self) -> bytes:
        """Return the state before the first view: no trip, no price."""
        return BreakerMemory().encode()

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the next state and the level changes to send to the chains."""
        memory = decode(state)
        board, cuts = memory.board, dict(memory.cuts)
        now = context.now_ms // 1000
        samples = readings.sample(context, memory.samples, now)
        windows = outflow.advance(context, memory.windows, now)
        chain_levels = {spec.id: _levels_on_chain(context, spec) for spec in context.network.chains}
        sealed = {
            (chain, key): nonce
            for (chain, key), nonce in memory.sealed.items()
            if nonce > chain_levels[chain].get(key, UNSET).nonce
        }
        inputs = [
            *readings.lifted_curses(context, board, chain_levels, sealed),
            *readings.finality_breaks(context, cuts),
            *readings.pauses(context, board),
            *readings.feed_readings(context, board),
            *readings.readings_of(context, samples),
            *outflow.readings(context, windows),
        ]
        board = next_board(board, inputs, now, context.parameters.breakers)
        decisions: list[Decision] = []
        for spec in context.network.chains:
            decisions += _changes(context, spec, board, chain_levels[spec.id], sealed)
        for chain, block in context.cut.items():
            earlier_cuts = [pair for pair in cuts.get(chain, ()) if pair[0] != block.number]
            cuts[chain] = (*earlier_cuts, (block.number, block.hash))[-KEPT_CUTS:]
        for decision in decisions:
            scope, action, level, nonce, _ = fields_of(decision, BreakerChangeFields)
            if level == BreakerLevel.CURSED:
                # A curse that gets no slot must not look like one that governance has lifted.
                sealed.setdefault((decision.chain, (scope, action)), nonce)
        decisions = _within_slots(context, decisions)
        for decision in decisions:
            scope, action, _, nonce, _ = fields_of(decision, BreakerChangeFields)
            sealed[decision.chain, (scope, action)] = nonce
        return BreakerMemory(board, samples, cuts, windows, sealed).encode(), tuple(decisions)

    def for_later_rules(self, context: Context, state: bytes) -> Context:
        """Return the context with the levels of this view's tripped breakers."""
        if not (board := decode(state).board):
            return context
        levels = {spec.id: _target_levels(context, spec, board) for spec in context.network.chains}
        return replace(context, tripped=levels)


@dataclass(frozen=True, slots=True)
class BreakerMemory:
    """The rule's state.

    Args:
        board: the tripped breakers.
        samples, cuts, windows: prices, cut blocks and outflows of the last minutes.
        sealed: per chain, scope and action, the nonce of the newest change not yet seen on chain.
    """

    board: Board = ()
    samples: Samples = field(default_factory=dict)
    cuts: Cuts = field(default_factory=dict)
    windows: outflow.Windows = field(default_factory=dict)
    sealed: OmitDefault[Mapping[Inline[tuple[ChainId, Inline[Key]]], int]] = field(
        default_factory=dict
    )

    def encode(self) -> bytes:
        """Return the bytes for the agreed state."""
        return _CODEC.encode(self)


_CODEC = Codec[BreakerMemory](BreakerMemory)
decode = lru_cache(maxsize=8)(_CODEC.decode)


def breakers_in(states: Mapping[str, bytes]) -> BreakerMemory:
    """Return the breakers' state among a snapshot's rule states."""
    raw = states.get(BREAKER_STATE)
    return decode(raw) if raw else BreakerMemory()


def is_cursed(states: Mapping[str, bytes], chain: ChainId) -> bool:
    """Return whether a chain is cursed, given the rules' states after a view."""
    trips = breakers_in(states).board
    return any(trip.rule is TripRule.CURSE and trip.scope == chain_scope(chain) for trip in trips)


def _within_slots(context: Context, changes: list[Decision]) -> list[Decision]:
    """Return the changes that fit among the decisions in flight, in order.

    A key thief can stop any number of invented scopes. Their resets leave half of the slots free,
    so that they delay no trip and no reset of a chain, market or token.
    """
    changes, kind = sorted(changes, key=lambda change: change.order), BREAKER_CHANGE.name
    if changes:
        scopes = {GLOBAL_SCOPE, *context.prices}
        for spec in context.network.chains:
            scopes |= {chain_scope(spec.id), *(outflow.token_scope(t.address) for t in spec.tokens)}
        urgent, other = list[Decision](), list[Decision]()
        for change in changes:
            scope, _, level, _, _ = fields_of(change, BreakerChangeFields)
            (urgent if level != BreakerLevel.CLOSED or scope in scopes else other).append(change)
        spare = Queues(context, kind, MAX_IN_FLIGHT[kind], reserved=MAX_IN_FLIGHT[kind] // 2)
        spare.fitting(urgent)
        changes = urgent + spare.fitting(other)
    fitting = Queues(context, kind, MAX_PER_VIEW).fitting(changes)
    return sorted(fitting, key=lambda change: change.order)


def _without_own_pauses(context: Context, board: Board, chain: ChainId) -> Board:
    """Return the board without the pauses that this chain declared itself."""
    if context.network.chain(chain).ledger:
        return board  # its pauses are in the hub's contract
    hub = chain == context.network.hub
    return tuple(
        trip
        for trip in board
        if trip.rule is not TripRule.PAUSE or not (hub or trip.scope == chain_scope(chain))
    )


def _levels_on_chain(context: Context, spec: ChainSpec) -> dict[Key, ChainLevel]:
    """Return the state of the chain's Breaker contract per (scope, action)."""
    records, now = context.tables.get(spec.id), context.clocks.get(spec.id)
    if records is None or now is None:
        return {}

    def on_chain(level: int, nonce: int, until: int) -> ChainLevel:
        expired = until != 0 and until < now
        return ChainLevel(int(BreakerLevel.CLOSED) if expired else level, nonce, until)

    return {
        (scope, int.from_bytes(action, "big")): on_chain(*(unsigned(data, at) for at in range(3)))
        for (scope, action), data in rows(records, spec.contract("Breaker"), GRADED_TOPIC, 2, 3)
    }


def _target_levels(
    context: Context, spec: ChainSpec, board: Board
) -> dict[tuple[bytes, RestrictedAction], BreakerLevel]:
    """Return the levels that the tripped breakers set for one chain, per (scope, action)."""
    parameters = context.parameters.margin.chain_of.get(spec.id)
    if parameters is None:
        return {}
    foreign_tokens = _tokens_elsewhere(context, spec)
    trips = [
        t for t in _without_own_pauses(context, board, spec.id) if t.scope not in foreign_tokens
    ]
    # A trip of the chain's bridge class (its bridge's trust model) applies to the whole chain.
    levels = levels_on_chain(tuple(trips), spec.id, parameters.bridge_class)
    for chain, scope in readings.curse_places(context, board).values():
        if chain == spec.id:
            levels[scope, RestrictedAction.SIGN] = BreakerLevel.CURSED
    if spec.id == context.network.hub:  # clients read there which feeds the members exclude
        for subject in context.approvals.carried:
            if subject.startswith(EXCLUSION_PREFIX):
                levels[subject, RestrictedAction.OPEN] = BreakerLevel.STOP
    return levels


def _changes(
    context: Context,
    spec: ChainSpec,
    board: Board,
    chain_levels: Mapping[Key, ChainLevel],
    sealed: Mapping[tuple[ChainId, Key], int],
) -> list[Decision]:
    """Return the level changes to send to one chain."""
    contract, now = spec.contract("Breaker"), context.clocks.get(spec.id)
    if contract is None or now is None or spec.id not in context.parameters.margin.chain_of:
        return []
    target_levels = _target_levels(context, spec, board)
    in_flight = _in_flight(context, spec.id)
    decisions = []
    # While the block rate is unknown, the rule assumes one block a second.
    day = clock.duration(context, spec.id, RESTRICTION_S) or RESTRICTION_S
    sealed_here = {key for chain, key in sealed if chain == spec.id}
    keys = (
        {(scope, int(action)) for scope, action in target_levels}
        | set(chain_levels)
        | set(in_flight)
        | sealed_here
    )
    for key in sorted(keys):
        scope, action = key
        level = int(target_levels.get((scope, RestrictedAction(action)), BreakerLevel.CLOSED))
        on_chain, newest = chain_levels.get(key, UNSET), sealed.get((spec.id, key), 0)
        if on_chain.level == BreakerLevel.CURSED:
            continue
        signing = chain_levels.get((scope, RestrictedAction.SIGN), UNSET)
        if level == signing.level == BreakerLevel.CURSED and not newest:
            continue  # governance lifts one action at a time, and has lifted this one
        if key in in_flight:
            pending_level, nonce = in_flight[key]
            needed = level > pending_level
            newest = max(newest, nonce)
        else:
            expires_soon = level != BreakerLevel.CLOSED and on_chain.until < now + day // 2
            needed = level != on_chain.level or newest > 0 or expires_soon
        if needed and max(on_chain.nonce, newest) < MAX_NONCE:
            until = (
                clock.now_on(context, spec.id) + day
                if level in (BreakerLevel.SLOW, BreakerLevel.STOP)
                else 0
            )
            fields = (scope, action, level, max(on_chain.nonce, newest) + 1, until)
            decisions.append(_decision(context, spec, contract, fields))
    return decisions


def _in_flight(context: Context, chain: ChainId) -> dict[Key, tuple[int, int]]:
    """Return (level, nonce) of the newest change in flight to a chain, per scope and action."""
    newest: dict[Key, tuple[int, int]] = {}
    for decision in context.outstanding:
        if decision.kind == "BreakerChange" and decision.chain == chain:
            scope, action, level, nonce, _ = fields_of(decision, BreakerChangeFields)
            if nonce > newest.get((scope, action), (0, 0))[1]:
                newest[scope, action] = level, nonce
    return newest


def _tokens_elsewhere(context: Context, spec: ChainSpec) -> set[bytes]:
    """Return the scopes of tokens that only other chains have."""
    own = {token.address for token in spec.tokens}
    all_tokens = {token.address for chain in context.network.chains for token in chain.tokens}
    return {outflow.token_scope(token) for token in all_tokens - own}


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
        expiry=0
        if level == BreakerLevel.CURSED
        else clock.expiry_after(context, spec.id, DELIVERY_BLOCKS),
    )
