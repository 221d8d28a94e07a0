"""Prepare the inputs of a view's rules, and advance the parts of the state that have no rule.

observations ─▶ approvals, parameters ─▶ prices ───────────┐
tables at the cut ─▶ decisions in flight, forgeries ─▶ legs ┴▶ margins ─▶ Context
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain as concatenate

from keeper.chain.index.table import Table
from keeper.common.units import ChainId
from keeper.contracts.records.committee import last_valid_time
from keeper.contracts.records.positions import ledger_in
from keeper.margin.book import Book
from keeper.margin.cover import payable_shares
from keeper.margin.engine import Engine
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot import block_rate, dust, forgery
from keeper.snapshot.clearing.breakers import is_cursed
from keeper.snapshot.clearing.outstanding import deducted_releases
from keeper.snapshot.clearing.recovery import collateral_corrections
from keeper.snapshot.clearing.valuation import covers_in
from keeper.snapshot.committee import approvals, governance
from keeper.snapshot.committee.governance import GovernanceState, governance_in
from keeper.snapshot.decisions import (
    AgreedPrice,
    AttachedObservation,
    Context,
    CutBlock,
    Decision,
    Stranded,
)
from keeper.snapshot.feed_prices import agree_feed_prices, excluded_feeds
from keeper.snapshot.holdings import LegSources, legs_at, stranded_at
from keeper.snapshot.marks import marks_of
from keeper.snapshot.outstanding import (
    has_lost_request,
    is_expired,
    is_used,
    still_outstanding,
)
from keeper.snapshot.state import RULE_SET_KEY
from keeper.snapshot.types import (
    EpochSetting,
    Snapshot,
)


@dataclass(frozen=True, slots=True)
class Prepared:
    """The rules' inputs, the states that belong to no rule, and how the legs were read."""

    context: Context
    states: Mapping[str, bytes]
    sources: LegSources
    changed: Collection[bytes] | None
    small: frozenset[bytes] | None


def prepare(
    setting: EpochSetting,
    parent: Snapshot,
    view: int,
    tick: int,
    observed: Sequence[AttachedObservation],
    cut: Mapping[ChainId, CutBlock],
    at_cut: Mapping[ChainId, Table],
) -> Prepared:
    """Agree on the prices, and read and evaluate the accounts at them and at the cut."""
    network = setting.network
    before = parent.state.rules
    cache = parent.cache
    now_ms = network.genesis_time_ms + tick * network.tick_ms
    now_s = now_ms // 1000

    governed, approved = _govern(setting, before, observed, at_cut, now_s)
    parameters = governance.in_force(setting.parameters, governed)
    excluded = excluded_feeds(network, at_cut, approved.carried)
    inputs = network, parameters, parent.state.prices, observed, excluded
    prices = agree_feed_prices(*inputs, faults=setting.faults, quorum=setting.quorum, now_ms=now_ms)

    in_flight, checked = _in_flight_after(setting, parent, at_cut), _checked(setting, parent, cut)
    stranded = stranded_at(network, at_cut, setting.epoch, before, in_flight)
    if ended := {decision.leaf for decision in stranded.ended}:
        in_flight, checked = tuple(one for one in in_flight if one.leaf not in ended), {}
    forged = _forgeries(setting, before, at_cut, in_flight, now_s)
    sources = _leg_sources(setting, before, at_cut, in_flight, forged, parameters, prices, stranded)
    legs, changed = legs_at(network, sources, (cache.sources, parent.legs) if cache else None)
    small = dust.small_accounts(sources.dust, legs, changed, cache.small if cache else None)
    marks = marks_of(network, parameters.margin, prices, at_cut, cut, now_ms)
    engine = Engine(marks.replace(payable=payable_shares(covers_in(before))))
    context = Context(
        network=network,
        parameters=parameters,
        approvals=approved,
        block_rates=block_rate.advance(block_rate.block_rates_in(before), cut),
        epoch=setting.epoch,
        view=view,
        tick=tick,
        now_ms=now_ms,
        faults=setting.faults,
        members=setting.members,
        cut=cut,
        tables=at_cut,
        prices=prices,
        legs=legs,
        engine=engine,
        book=Book(engine.marks, legs, parent.book if cache else None, changed, setting.audit),
        observed=tuple(observed),
        attachments={},
        outstanding=(),
        stranded=stranded,
        forgery=forged,
        previous_cut=parent.cut,
        previous_states=before,
        deducted=sources.releases,
    )
    dust_state = dust.next_state(sources.dust, small) if sources.dust else b""
    states = _states_without_rule(context, in_flight, governed, dust_state)
    context = _with_open_decisions(context, in_flight, checked)
    return Prepared(context, states, sources, changed, small)


def _govern(
    setting: EpochSetting,
    before: Mapping[str, bytes],
    observed: Sequence[AttachedObservation],
    tables: Mapping[ChainId, Table],
    now_s: int,
) -> tuple[GovernanceState, approvals.Approvals]:
    """Count the approvals, and judge the proposal. A new `rotation.admitted` replaces the list."""
    initial, state = setting.parameters, governance_in(before)
    listed = governance.in_force(initial, state).rotation.admitted
    seen = {one.address: one.body.approvals for one in observed}
    approved = approvals.advance(approvals.approvals_in(before), listed, setting.members, seen)
    state = governance.advance(state, setting.network, tables, now_s, initial, approved.carried)
    if (adopted := governance.in_force(initial, state).rotation.admitted) not in (listed, ()):
        approved = replace(approved, members=tuple(sorted(adopted)))
    return state, approved


def _in_flight_after(
    setting: EpochSetting, parent: Snapshot, tables: Mapping[ChainId, Table]
) -> tuple[Decision, ...]:
    """Return the decisions that were neither executed nor expired (in flight) after the parent.

    Those of an earlier epoch expire with that epoch's key, at a different time on each chain.
    """
    epoch, in_flight = parent.header.epoch, parent.state.outstanding
    if epoch == setting.epoch:
        return in_flight
    ends = {
        spec.id: last_valid_time(spec, tables[spec.id], epoch)
        for spec in setting.network.chains
        if spec.id in tables
    }
    return tuple(
        replace(decision, expiry=min(decision.expiry or end, end))
        if (end := ends.get(decision.chain)) is not None
        else decision
        for decision in in_flight
    )


def _checked(
    setting: EpochSetting, parent: Snapshot, cut: Mapping[ChainId, CutBlock]
) -> dict[ChainId, int]:
    """Return for each chain whose cut stays how many decisions in flight precede the parent's."""
    if parent.header.epoch != setting.epoch:
        return {}
    older = len(parent.state.outstanding) - len(parent.decisions)
    return {block.chain: older for block in parent.header.cut if cut.get(block.chain) == block}


def _forgeries(
    setting: EpochSetting,
    before: Mapping[str, bytes],
    tables: Mapping[ChainId, Table],
    in_flight: Sequence[Decision],
    now_s: int,
) -> forgery.Forgery:
    """Find the leaves that contracts have executed with a stolen key.

    A leaf is legitimate if it was in flight or is *unspent*: no longer tracked as in flight, but
    still accepted by its contract.
    """
    unspent = forgery.unspent_in(before)
    legitimate = concatenate((decision.leaf for decision in in_flight), unspent)
    replaying = [chain for chain in tables if is_cursed(before, chain)]
    known = forgery.forgery_in(before)
    return forgery.advance(known, setting.network, tables, legitimate, now_s, replaying)


def _leg_sources(
    setting: EpochSetting,
    before: Mapping[str, bytes],
    tables: Mapping[ChainId, Table],
    in_flight: Sequence[Decision],
    forged: forgery.Forgery,
    parameters: Parameters,
    prices: Mapping[bytes, AgreedPrice],
    stranded: Stranded,
) -> LegSources:
    """Return the tables, with the corrections that the rules make to their balances."""
    network = setting.network
    releases = concatenate.from_iterable(deducted_releases(network, in_flight).values())
    unused = (decision for decision in releases if not is_used(decision, tables))
    unused = (one for one in unused if not has_lost_request(network, one, tables))
    corrections = collateral_corrections(network, tables, forged, before)
    for account, leg in stranded.corrections:
        corrections[account] = (*corrections.get(account, ()), leg)
    return LegSources(
        tables,
        ledger_in(before),
        corrections=corrections,
        dust=dust.advance(dust.dust_filter_in(before), parameters, prices),
        releases=deducted_releases(network, unused),
    )


def _states_without_rule(
    context: Context, in_flight: Sequence[Decision], governed: GovernanceState, dust_state: bytes
) -> dict[str, bytes]:
    """Return the parts of the next state that no rule derives."""
    states = {
        governance.STATE_KEY: governed.encode(),
        approvals.STATE_KEY: context.approvals.encode(),
        block_rate.STATE_KEY: block_rate.encode(context.block_rates),
        RULE_SET_KEY: RULE_SET.to_bytes(4),
    }
    optional = {
        forgery.STATE_KEY: context.forgery.encode(),
        forgery.QUEUED_KEY: context.forgery.encode_queued(),
        forgery.UNSPENT_KEY: _unspent_after(context, in_flight),
        dust.STATE_KEY: dust_state,
    }
    return states | {name: encoded for name, encoded in optional.items() if encoded}


def _unspent_after(context: Context, in_flight: Sequence[Decision]) -> bytes:
    """Return the unspent leaves, with those that have now expired for the rules only."""
    clocks = context.clocks
    expired = [
        decision.leaf
        for decision in in_flight
        if decision.kind in forgery.WITHOUT_EXPIRY and is_expired(decision, clocks)
    ]
    return forgery.with_unspent(context.previous_states, expired)


def _with_open_decisions(
    context: Context, in_flight: tuple[Decision, ...], checked: Mapping[ChainId, int]
) -> Context:
    """Add the decisions that are still in flight at the cut, and those that were executed."""

    def is_dropped(decision: Decision) -> bool:
        return has_lost_request(context.network, decision, context.tables)

    outstanding = still_outstanding(in_flight, context.tables, context.clocks, checked, is_dropped)
    if len(outstanding) == len(in_flight):
        return replace(context, outstanding=outstanding)
    still_open = {decision.leaf for decision in outstanding}
    executed = tuple(
        decision
        for decision in in_flight
        if decision.leaf not in still_open and is_used(decision, context.tables)
    )
    return replace(context, outstanding=outstanding, executed=executed)
