"""Look up how far the circuit breakers restrict an action on a chain, for the other rules.

    Breaker: Graded(scope, action, level, nonce, until) ────────────────┐
             PauseChanged(scope, paused, time) ────────── governor ─────┼─▶ level(action, chain, …)
    BreakerChange in flight ────────────────────────────────────────────┘

The relevant scopes are the global one, the chain itself, and those that the caller names, such as
an account's markets. The stricter level applies while a change is in flight: a tightening counts as
soon as it is decided, and a loosening only once the chain shows it. A trip counts even without such
a decision: Bitcoin has no contract to send it to, and slots can be full.

`Graded` is the contract's event for a new level. As in an electrical breaker, CLOSED means that the
action is unrestricted. `context.tables` hold each chain's latest contract events, and `pieces`
returns those of one kind, in chunks. `context.outstanding` are the decisions in flight.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from keeper.common.hashing import type_hash
from keeper.common.legs import Leg, LegKind
from keeper.common.memoize import memoize_by_identity
from keeper.common.units import ChainId
from keeper.contracts.records.events import unsigned
from keeper.margin.breaker import (
    ENDLESS_PAUSE,
    GLOBAL_SCOPE,
    GRACE_LEVELS,
    REDUCE_ONLY,
    ActionLevels,
    BreakerLevel,
    RestrictedAction,
    chain_scope,
)
from keeper.margin.engine import Engine
from keeper.snapshot.bitcoin import age_s, capped_by_bonds
from keeper.snapshot.clearing.outstanding import Limits, free_collateral, without_gain
from keeper.snapshot.clearing.pools.pool_value import is_insolvent
from keeper.snapshot.decision_fields import BreakerChangeFields, fields_of
from keeper.snapshot.decisions import Context, Decision

GRADED_TOPIC = type_hash("Graded(bytes32,uint8,uint8,uint64,uint64)")
PAUSE_CHANGED_TOPIC = type_hash("PauseChanged(bytes32,bool,uint64)")
_LEVELS = frozenset(BreakerLevel)


def stopped(context: Context, action: RestrictedAction, chain: ChainId, *scopes: bytes) -> bool:
    """Return whether an action is stopped on a chain in any of these scopes."""
    return level(context, action, chain, *scopes) >= BreakerLevel.STOP


def shares_wait(context: Context, chain: ChainId) -> bool:
    """Return whether a breaker keeps a chain's pool from issuing and redeeming shares.

    A pause that ends by itself does not, because no token leaves. The governor could otherwise
    choose the moment of a share's price, and then delay the lender again on the vault's chain.
    """
    counts_pause = not context.network.contracts_on(chain).pauses_expire
    withdrawals = level(context, RestrictedAction.WITHDRAW, chain, counts_pause=counts_pause)
    return withdrawals >= BreakerLevel.STOP


def finality_broken(context: Context, chain: ChainId) -> bool:
    """Return whether a chain is halted because it reverted a final block.

    Only that breaker (the curse) restricts the action `SIGN`.
    """
    return stopped(context, RestrictedAction.SIGN, chain)


def usable_chains(context: Context) -> set[ChainId]:
    """Return the chains whose records at the cut prove what happened there."""
    return {chain for chain in context.cut if not finality_broken(context, chain)}


def slowed(context: Context, action: RestrictedAction, chain: ChainId, *scopes: bytes) -> bool:
    """Return whether an action is allowed but slowed."""
    return level(context, action, chain, *scopes) == BreakerLevel.SLOW


def level(
    context: Context,
    action: RestrictedAction,
    chain: ChainId,
    *scopes: bytes,
    counts_pause: bool = True,
) -> BreakerLevel:
    """Return the strictest level of an action on a chain."""
    relevant = {GLOBAL_SCOPE, chain_scope(chain), *scopes}
    levels = [
        BreakerLevel(change.level)
        for decision in _changes_among(context.outstanding)
        if decision.chain == chain
        and (change := fields_of(decision, BreakerChangeFields)).scope in relevant
        and change.action == action
    ]
    levels += _contract_levels(context, action, chain, relevant, counts_pause)
    if tripped := context.tripped.get(chain):
        levels += (tripped.get((scope, action), BreakerLevel.CLOSED) for scope in relevant)
    return max(levels, default=BreakerLevel.CLOSED)


# Each request needs several levels, and thousands of decisions can be in flight.
@partial(memoize_by_identity, maxsize=2)
def _changes_among(decisions: tuple[Decision, ...]) -> tuple[Decision, ...]:
    return tuple(decision for decision in decisions if decision.kind == "BreakerChange")


def reliable_legs(context: Context, engine: Engine, legs: Iterable[Leg]) -> tuple[Leg, ...]:
    """Return the legs without the collateral and gains on unreliable chains.

    A chain is unreliable if it broke finality or its cut is older than `state_hard_age_s`. Its
    collateral and gains secure no new obligations, but its debts still count. Bitcoin collateral
    counts only as far as the members' bonds cover it. The engine counts the
    payable share of a gain at an insolvent pool. With the contracts whose pools have no cover, such
    a gain secures nothing.
    """
    unreliable = _unreliable_chains(context)
    reliable, drops_gains = [], not context.covers
    for leg in legs:
        if drops_gains and _has_unpayable_gain(context, engine, leg):
            reliable.append(without_gain(engine, leg))
        elif leg.chain not in unreliable:
            reliable.append(capped_by_bonds(context, leg))
        elif leg.kind is LegKind.PERP:
            reliable.append(without_gain(engine, leg))
        elif leg.kind is LegKind.DEBT:
            reliable.append(leg)
    return tuple(reliable)


def is_free_without_breakers(
    context: Context, account: bytes, legs: Sequence[Leg], limits: Limits, needed: int = 0
) -> bool:
    """Return whether `needed` µUSD would be free if all prices and chains counted."""
    unreliable = _unreliable_chains(context)
    restored = [leg for leg in legs if leg.chain in unreliable]
    others = (leg for leg in legs if leg.chain not in unreliable)
    restored += reliable_legs(context, context.engine, others)
    restored.sort(key=lambda leg: leg.key)
    free = free_collateral(context.engine, restored, limits)
    return free is not None and free >= needed


def _unreliable_chains(context: Context) -> set[ChainId]:
    hard_age_s = context.parameters.breakers.state_hard_age_s
    return {
        chain
        for chain in context.cut
        if age_s(context, chain) > hard_age_s or finality_broken(context, chain)
    }


def _has_unpayable_gain(context: Context, engine: Engine, leg: Leg) -> bool:
    has_gain = leg.kind is LegKind.PERP and without_gain(engine, leg) != leg
    return has_gain and is_insolvent(context, leg.chain)  # only then are all positions read


def _contract_levels(
    context: Context,
    action: RestrictedAction,
    chain: ChainId,
    scopes: set[bytes],
    counts_pause: bool,
) -> Iterator[BreakerLevel]:
    """Yield the levels that the chain's own breaker contract shows at the cut."""
    records, breaker = context.tables.get(chain), context.network.chain(chain).contract("Breaker")
    block = context.cut.get(chain)
    if records is None or breaker is None or block is None:
        return
    if not (records.pieces(breaker, GRADED_TOPIC) or records.pieces(breaker, PAUSE_CHANGED_TOPIC)):
        return  # this breaker has never restricted anything
    now = context.network.clock(block.number, block.timestamp)
    for scope in scopes:
        data = records.get(breaker, GRADED_TOPIC, scope, int(action).to_bytes(32, "big"))
        if data is not None and unsigned(data, 0) in _LEVELS:
            until = unsigned(data, 2)
            if until == 0 or now <= until:
                yield BreakerLevel(unsigned(data, 0))
        if counts_pause and (data := records.get(breaker, PAUSE_CHANGED_TOPIC, scope)):
            yield dict(_pause_levels(context, chain, data)).get(action, BreakerLevel.CLOSED)


def _pause_levels(context: Context, chain: ChainId, event: bytes) -> ActionLevels:
    """Return the levels of a `PauseChanged`. Its time ends the pause, or else the grace period."""
    is_paused, ends = unsigned(event, 0), unsigned(event, 1)
    if context.network.contracts_on(chain).pauses_expire:
        return REDUCE_ONLY if is_paused and context.now_ms // 1000 < ends else ()
    if is_paused:
        return ENDLESS_PAUSE
    return GRACE_LEVELS if context.cut[chain].timestamp < ends else ()
