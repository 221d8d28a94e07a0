"""Record the executions, no-shows and gas refunds of each keeper, by which rewards are paid."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

from keeper.common.formulas.rewards import gas_refund
from keeper.common.storage.codec import BigInt
from keeper.common.timing.round_robin import turn_of
from keeper.common.units import PPM
from keeper.contracts.leaves import STANDBY_CLAIM
from keeper.contracts.records.awards import executions, no_shows
from keeper.snapshot.decisions import Context

MAX_WEIGHT = 100_000 * PPM
"""The most µUSD that one award counts, so that a wrong price cannot decide all later rewards."""


@dataclass(frozen=True, slots=True)
class TrackRecord:
    """A keeper's all-time record: awards executed, awards missed, and gas to refund in µUSD.

    An award counts as its bonus in µUSD.
    """

    executed: int = 0
    missed: int = 0
    gas: BigInt = 0


EMPTY_RECORD = TrackRecord()


def add_executions(
    context: Context, track_records: Mapping[bytes, TrackRecord], *, pruning_chains: bool
) -> dict[bytes, TrackRecord]:
    """Add executions and no-shows of the chains that prune old events, or of the others."""
    rules, after = context.parameters.competition, dict(track_records)
    for spec, records in context.chains_at_cut():
        if spec.folds != pruning_chains:  # a chain "folds" if its index drops old events
            continue
        if context.forgery.is_new_at(spec.id, spec.contract("Awards")):
            continue  # the thief chose the keepers that these events reward and blame
        weights: dict[bytes, int] = {}  # a no-show is logged with its task's execution
        for execution in executions(spec, records):
            weight = weights[execution.task] = min(execution.bonus, MAX_WEIGHT)
            if execution.rank == 0:
                spent = execution.spent // rules.bond_per_unit  # wei to µUSD
                # `gas_allowance` is the gas cost allowed for one execution, and the rest of it
                # counts as saved. The liquidation's bonus caps the refund.
                refund = gas_refund(spent, rules.gas_allowance, execution.bonus)
                record = after.get(execution.keeper, EMPTY_RECORD)
                after[execution.keeper] = replace(
                    record, executed=record.executed + weight, gas=record.gas + refund
                )
        for absent in no_shows(spec, records):
            record = after.get(absent.keeper, EMPTY_RECORD)
            missed = record.missed + weights.get(absent.task, 1)
            after[absent.keeper] = replace(record, missed=missed)
    return after


def add_relaying(context: Context, track_records: dict[bytes, TrackRecord]) -> None:
    """Add a gas refund for each decision that has just reached its chain.

    The contracts do not record the sender. The refund goes to the member that had the first turn
    to relay the decision, among the members that take part in this view.

    A fill on the cheapest chain can cause a standby claim on any other, and its payee decides whose
    turn is first. A higher refund than that chain's would therefore pay a member for false fills.
    """
    chains = context.parameters.margin.chain_of
    size, present = len(context.members), [observation.member for observation in context.observed]
    for decision in context.executed if present else ():
        chain = chains.get(decision.chain)
        cost = 0 if chain is None else chain.transaction_cost
        if cost and decision.kind == STANDBY_CLAIM.name:
            cost = min(at.transaction_cost for at in chains.values() if at.transaction_cost)
        if cost and decision.kind != "Award":
            first = int.from_bytes(decision.leaf[:4], "big")
            keeper = context.members[min(present, key=partial(turn_of, size=size, first=first))]
            record = track_records.get(keeper, EMPTY_RECORD)
            track_records[keeper] = replace(record, gas=record.gas + cost)
