"""Decide atomic flows: each flow id gets one permanent outcome for all chains.

A payer first pledges its leg by placing a deposit, and then locks the amount in the chain's Escrow
contract.

    pledged on some chain ──▶ waiting ─┬─ every leg is locked and final at the cut ─▶ COMMIT
                                       └─ a leg is not, and its chain's clock at
                                          the cut is past the time to lock it      ─▶ ABORT, late
    outcome ─▶ FlowOutcome leaf per chain that holds a leg ─▶ Settled there ─▶ forgotten here

Keepers read the legs from the agreed events, and the legs are complete exactly when their hashes
give the flow's id. A flow with an unlocked leg, a different amount or an invalid epoch therefore
cannot commit. Both outcomes follow from final blocks, and an escrow accepts no lock after the
deadline, so they are mutually exclusive. If all deposits were placed, a payer that has not locked
is late, and its deposit goes to the payers that did.

An outcome stays in the state until every chain that holds a leg has recorded it. A leg that appears
only after that, from a chain that had stalled, can only abort, because the other legs are gone. An
outcome is sealed again until each chain has taken it, even by a later committee, so a chain that
was unreachable for a day gets the same outcome.

Trades must fit within governance's limit (reductions.py) and the pool's (openings.py). No flow
commits while one of its chains is halted for broken finality. If that lasts past the lock
deadline, the flow aborts, which is safe regardless of that chain's later state. Sources: Herlihy,
Liskov, Shrira (arXiv:1905.09743), docs/explanation/flows.md.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from keeper.common.units import ChainId
from keeper.contracts.leaves import FLOW_OUTCOME
from keeper.contracts.records.escrow import (
    STAGE_LOCKED,
    EscrowedLeg,
    FlowLeg,
    FlowTerms,
    escrowed_legs,
    outcomes,
)
from keeper.snapshot import clock
from keeper.snapshot.bounds import Queues, in_turns, shuffled
from keeper.snapshot.breaker_levels import finality_broken
from keeper.snapshot.decision_fields import AwardFields, fields_of
from keeper.snapshot.decisions import Context, Decision, DecisionRule
from keeper.snapshot.flow_state import FLOW_STATE, FlowRow, FlowState
from keeper.snapshot.settlement.flow_sample import largest_flows, sampled
from keeper.snapshot.settlement.openings import Openings, is_blocked
from keeper.snapshot.settlement.reductions import (
    Windows,
    is_tradable,
    opens,
    position_size,
    trading_account,
)

COMMIT, ABORT = 1, 2
STALL_S = 3_600
"""A flow aborts this long after its deadline even if a chain's clock has stalled. It is then
unknown which payer was late, so none is penalized.
"""
COMMIT_WITHIN_S = 3 * 86_400
"""A flow that is undecided this long after its deadline aborts. A leg can escape six days after the
deadline, so its payer could take it back while the others commit.
"""
MAX_FLOWS = 512
"""Maximum outcomes stored. Half the slots are reserved for commits, so aborts cannot fill all.

Flood: anyone can prepare flows for a dollar and the gas. The largest get the next free slots.
"""
MAX_EVALUATED_FLOWS = 128
"""Undecided flows evaluated per view: the largest, and a shuffled sample of the others.

Flood: anyone can prepare flows for a dollar and the gas. Small ones take turns.
"""
MAX_PER_VIEW = 32
"""Maximum outcome decisions per view: a small part of a proposal's capacity.

Flood: anyone can prepare flows for a dollar and the gas. The rest follow in later views.
"""
DELIVERY_BLOCKS = 600
"""Lifetime on contracts that count blocks. An undelivered outcome is then sealed again."""


@dataclass(slots=True)
class FlowRecords:
    """One flow's records: its pending legs, and the outcomes that chains have recorded."""

    legs: dict[int, EscrowedLeg] = field(default_factory=dict)
    settled: dict[ChainId, tuple[int, int]] = field(default_factory=dict)

    @property
    def terms(self) -> FlowTerms:
        """The flow's terms. They are the same in every leg, because the flow id commits to them."""
        return next(iter(self.legs.values())).terms

    @property
    def waiting_chains(self) -> tuple[ChainId, ...]:
        """The chains that hold a part of the flow and have no outcome yet, sorted."""
        # `paid_out`: the amount has left the escrow again.
        chains = {leg.leg.chain for leg in self.legs.values() if not leg.paid_out}
        return tuple(sorted(chains - self.settled.keys()))

    @property
    def known_legs(self) -> tuple[FlowLeg, ...]:
        """The legs that are known."""
        return tuple(leg.leg for leg in self.legs.values())

    @property
    def unlocked(self) -> tuple[EscrowedLeg, ...]:
        """Known legs that are not locked."""
        return tuple(leg for leg in self.legs.values() if leg.stage != STAGE_LOCKED)

    def has_all_legs(self, network: bytes, flow: bytes) -> bool:
        """Return whether these are all legs of the flow, pledged or locked."""
        if sorted(self.legs) != list(range(len(self.legs))):
            return False
        hashes = [self.legs[at].leg.hash for at in range(len(self.legs))]
        return self.terms.flow_id(network, hashes) == flow

    def late_bitmap(self) -> int:
        """Return a bit per leg that is not locked while one of another payer is."""
        locked_payers = {leg.leg.payer for leg in self.legs.values() if leg.stage == STAGE_LOCKED}
        return sum(1 << lock.index for lock in self.unlocked if locked_payers - {lock.leg.payer})


def pending_flows(context: Context, included: Iterable[bytes]) -> dict[bytes, FlowRecords]:
    """Return this view's flows (flow_sample.py) whose outcome some chain has not recorded yet."""
    chains = sampled(context, included)
    settled = {spec.id: outcomes(spec, records) for spec, records in chains}
    flows: dict[bytes, FlowRecords] = {}
    for spec, records in chains:
        for lock in escrowed_legs(spec, records, settled[spec.id]):
            flows.setdefault(lock.flow, FlowRecords()).legs[lock.index] = lock
    for chain, recorded in settled.items():
        for flow in recorded.keys() & flows.keys():
            flows[flow].settled[chain] = recorded[flow]
    return {flow: records for flow, records in flows.items() if records.waiting_chains}


def decide_outcome(context: Context, flow: bytes, records: FlowRecords) -> FlowRow | None:
    """Return the outcome of a flow that has none here, or None while it waits."""
    if any(
        context.forgery.is_new_at(chain, context.network.chain(chain).contract("Escrow"))
        for chain in records.settled
    ):
        # Votes would repeat a forged outcome on the other chains, past their limits on seals.
        # The next view no longer has that record, and decides from the legs that remain.
        return None
    if records.settled:  # decided and forgotten before this leg came
        return FlowRow(flow, *min(records.settled.values()))
    terms, missing = records.terms, records.unlocked
    has_all_legs = records.has_all_legs(context.network.id, flow)
    if has_all_legs and not missing:
        is_recent = terms.epoch in (context.epoch, context.epoch - 1)
        is_recent = is_recent and context.now_ms <= (terms.lock_by + COMMIT_WITHIN_S) * 1000
        intact = is_recent and not any(leg.paid_out for leg in records.legs.values())
        can_commit = intact and is_tradable(context, records.known_legs)
        return FlowRow(flow, COMMIT if can_commit else ABORT)
    chains = {leg.leg.chain for leg in missing}
    if not has_all_legs:  # a leg that has not appeared may be on any chain
        chains = {spec.id for spec in context.network.chains if spec.contract("Escrow")}
    # `arm_by` is the deadline for deposits, or 0 if the flow has none.
    until = terms.lock_by if has_all_legs or not terms.arm_by else terms.arm_by
    if _deadline_passed(context, chains, until):
        return FlowRow(flow, ABORT, records.late_bitmap() if has_all_legs and terms.arm_by else 0)
    if context.now_ms > (until + STALL_S) * 1000:
        return FlowRow(flow, ABORT)
    return None


def _deadline_passed(context: Context, chains: Iterable[ChainId], until: int) -> bool:
    """Return whether the clocks of these chains are past a time at the cut."""
    return all(chain in context.cut and context.cut[chain].timestamp > until for chain in chains)


def apply_limits(
    context: Context, row: FlowRow, records: FlowRecords, windows: Windows, openings: Openings
) -> FlowRow | None:
    """Return a flow's outcome, or None while it waits to commit.

    It waits until its deadline while one of its chains is halted, or a limit or a breaker stops one
    of its trades. For a pool's lower credit to become final, it waits up to `STALL_S` longer.
    """
    if row.outcome == ABORT or records.settled:
        openings.release(row.flow)
        return row
    chains = {leg.chain for leg in records.known_legs}
    halted = any(finality_broken(context, chain) for chain in chains)
    stalled = context.now_ms > (records.terms.lock_by + STALL_S) * 1000
    if not halted and (held := openings.hold(row.flow, records.known_legs)) is not None:
        if not openings.have_room(held):
            if not stalled:
                return None
        elif windows.reserve(records.known_legs):
            openings.commit(held)
            return row
    openings.release(row.flow)
    expired = stalled or _deadline_passed(context, chains, records.terms.lock_by)
    return FlowRow(row.flow, ABORT) if expired else None


def _liquidated_legs(
    context: Context, waiting: Mapping[bytes, FlowRecords]
) -> Iterator[tuple[bytes, int]]:
    """Yield the pledged closes whose position an award in this view's cut has left too small."""
    awards = context.executed if waiting else ()
    closed = {
        (decision.chain, award.account, award.market)
        for decision in awards
        if decision.kind == "Award" and (award := fields_of(decision, AwardFields))
    }
    for flow, records in waiting.items() if closed else ():
        for leg in (one.leg for one in records.unlocked if not opens(context, one.leg)):
            position = leg.chain, trading_account(context, leg), leg.market
            if position in closed and position_size(context, leg) < leg.amount:
                yield flow, leg.index


def _excused(
    context: Context, row: FlowRow, records: FlowRecords, liquidated: Container[tuple[bytes, int]]
) -> FlowRow:
    """Return an outcome in which no leg is late that the venue would not let its payer lock."""
    if not row.late or records.settled:
        return row
    blocked = sum(
        1 << leg.index
        for leg in records.known_legs
        if leg.vault == context.network.chain(leg.chain).contract("Perps")
        and leg.market in context.prices
        and (
            is_blocked(context, leg) if opens(context, leg) else (row.flow, leg.index) in liquidated
        )
    )
    return replace(row, late=row.late & ~blocked)


@dataclass(frozen=True, slots=True)
class FlowRule(DecisionRule):
    """Decides flows; its state is the outcomes that some chain still waits for.

    Invariants: a flow has one outcome for ever; COMMIT only if every leg is locked in the tables.
    """

    name: str = FLOW_STATE

    def initial(self) -> bytes:
        """Return the state before the first view."""
        return FlowState().encode()

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the outcomes that are still waited for, and the decisions of this view."""
        before = FlowState.decode(state)
        decided = {row.flow for row in before.rows}
        largest = largest_flows(context, decided)
        held = {one.flow for one in before.openings if not one.committed}
        waiting = pending_flows(context, (*decided, *largest, *held, *dict(before.liquidated)))
        rows = [row for row in before.rows if row.flow in waiting]
        windows, openings = Windows(context, before), Openings(context, before.openings, waiting)
        liquidated = {*before.liquidated, *_liquidated_legs(context, waiting)}
        undecided = shuffled(context, waiting.keys() - decided, bytes)
        undecided.sort(key=set(largest).__contains__, reverse=True)
        outcomes_now = (
            decide_outcome(context, flow, waiting[flow]) for flow in undecided[:MAX_EVALUATED_FLOWS]
        )
        aborts = sum(row.outcome == ABORT for row in rows)
        for row in _by_priority(context, list(filter(None, outcomes_now)), largest):
            fits = len(rows) < MAX_FLOWS and (row.outcome == COMMIT or aborts < MAX_FLOWS // 2)
            if fits and (
                allowed := apply_limits(context, row, waiting[row.flow], windows, openings)
            ):
                rows.append(_excused(context, allowed, waiting[row.flow], liquidated))
                aborts += allowed.outcome == ABORT
        # Outstanding decisions are sealed, and not yet executed or expired.
        in_flight = {d.leaf for d in context.outstanding if d.kind == "FlowOutcome"}
        queues = Queues(context, "FlowOutcome", MAX_PER_VIEW)
        due = {
            row: [
                decision
                for chain in waiting[row.flow].waiting_chains
                if (decision := outcome_decision(context, chain, row)).leaf not in in_flight
            ]
            for row in (shuffled(context, rows, lambda row: row.flow) if queues.left else ())
        }
        in_order = _by_priority(context, [row for row in due if due[row]], largest)
        decisions = queues.fitting(decision for row in in_order for decision in due[row])
        rows.sort(key=lambda row: row.flow)
        excuses = tuple(sorted(leg for leg in liquidated if leg[0] in waiting)[:MAX_FLOWS])
        after = FlowState(tuple(rows), windows.rows(), openings.rows(), windows.closes(), excuses)
        return after.encode(), tuple(sorted(decisions, key=lambda decision: decision.order))


def _by_priority(
    context: Context, rows: Sequence[FlowRow], largest: Iterable[bytes]
) -> Iterable[FlowRow]:
    """Return shuffled outcomes in the order in which they get the free places.

    The largest flows, the commits and the aborts take turns, so that no flood of one kind takes all
    places.
    """
    commits, aborts = ([row for row in rows if row.outcome == at] for at in (COMMIT, ABORT))
    by_flow = {row.flow: row for row in rows}
    large = [by_flow[flow] for flow in largest if flow in by_flow]
    return dict.fromkeys(in_turns(context, [large, commits, aborts]))


def outcome_decision(context: Context, chain: ChainId, row: FlowRow) -> Decision:
    """Return the leaf of a decided flow for one chain."""
    escrow = context.network.chain(chain).contract("Escrow")
    assert escrow is not None, f"chain {chain} has no escrow"
    return context.decide(
        FLOW_OUTCOME,
        chain,
        escrow,
        key=chain.to_bytes(8, "big") + row.flow,
        fields=(row.flow, row.outcome, row.late),
        expiry=clock.default_expiry(context, chain, DELIVERY_BLOCKS),
    )
