"""Charge keepers for missed turns, and seal each penalty until the hub has executed it."""

from collections.abc import Collection
from dataclasses import replace

from keeper.contracts.records.bonds import is_slashed
from keeper.snapshot import clock
from keeper.snapshot.bounds import Queues
from keeper.snapshot.competition.decisions import penalty_decision
from keeper.snapshot.competition.false_heads import accusations
from keeper.snapshot.competition.missed_turns import (
    MissedTurns,
    keepers_in_cooldown,
    unexpired_records,
)
from keeper.snapshot.competition.state import AwardState, Charge, SealedCharge
from keeper.snapshot.decisions import Context, Decision

MAX_PENALTIES_PER_VIEW = 24
DELIVERY_BLOCKS = 600
"""Lifetime of an attestation or penalty on contracts that count blocks. It is then sealed again."""


class Penalties:
    """The penalties of one view: make the charges, then call `issue`.

    `due` holds the charges that are not sealed yet, oldest first.
    """

    def __init__(self, context: Context, before: AwardState) -> None:
        self.context, self.before = context, before
        self.rules = context.parameters.competition
        self.in_flight, expired = self._follow_penalties()
        self.due: list[Charge] = [*expired, *before.charges]
        charged = (*(decision.charge for decision in self.in_flight), *self.due)
        # A member is charged if it signed a final block that its chain does not have. `excused`
        # lists the blocks for which none is charged, as after a finality failure.
        accused, self.excused = accusations(context, charged, before.excused)
        self.due += accused
        self.now_s = context.now_ms // 1000
        self.missed = unexpired_records(before.missed, self.now_s)

    def cooling_down(self) -> Collection[bytes]:
        """Return the keepers that rank last because they missed a turn."""
        return keepers_in_cooldown(self.missed, self.rules.jail_after, self.now_s)

    def count_success(self, keeper: bytes) -> None:
        """Count an award that its winner executed in its own turn."""
        if keeper in self.missed:
            self.missed[keeper] = self.missed[keeper].after_success()

    def charge_turn(self, charge: Charge, unpaid: int = 0) -> None:
        """Charge a missed turn. Misses within a few minutes (an incident) cost only the largest.

        Each costs at least `unpaid`, the µUSD that the winner could otherwise save by missing it.
        """
        least = min(charge.amount, unpaid * self.rules.bond_per_unit)
        amount = max(least, self.count_missed_turn(charge.keeper, charge.amount))
        if amount:
            self._add(replace(charge, amount=amount))

    def charge_default(self, charge: Charge) -> None:
        """Charge an unpaid bid or a missed duty in full, even within an incident: a user lost."""
        self.count_missed_turn(charge.keeper, 0)
        self._add(charge)

    def _add(self, charge: Charge) -> None:
        """Queue a charge. One that must wait joins another between the same two parties."""
        if len(self.due) >= MAX_PENALTIES_PER_VIEW:
            for at, other in enumerate(self.due):
                if (other.keeper, other.beneficiary) == (charge.keeper, charge.beneficiary):
                    self.due[at] = replace(other, amount=other.amount + charge.amount)
                    return
        self.due.append(charge)

    def count_missed_turn(self, keeper: bytes, cost: int) -> int:
        """Count a missed turn, and return the part of its cost that is still to be charged."""
        record = self.missed.get(keeper, MissedTurns(keeper, 0))
        self.missed[keeper], remaining = record.after_miss(cost, self.now_s)
        return remaining

    def _follow_penalties(self) -> tuple[list[SealedCharge], list[Charge]]:
        """Return the penalties still in flight to the hub, and those that expired undelivered."""
        hub = self.context.network.hub
        records = self.context.tables.get(hub)
        if records is None:
            return list(self.before.in_flight), []
        spec, remaining, expired = self.context.network.chain(hub), [], []
        outstanding = {d.leaf for d in self.context.outstanding if d.kind == "Penalty"}
        for penalty in self.before.in_flight:
            if is_slashed(spec, records, penalty.charge.keeper, penalty.charge.task):
                continue
            if penalty.leaf in outstanding:
                remaining.append(penalty)
            else:
                expired.append(penalty.charge)
        return remaining, expired

    def issue(self) -> list[Decision]:
        """Return the penalties of this view, and remove their charges from `due`."""
        if self.context.network.hub not in self.context.cut:
            return []
        hub = self.context.network.hub
        queues = Queues(self.context, "Penalty", MAX_PENALTIES_PER_VIEW)
        until = clock.default_expiry(self.context, hub, DELIVERY_BLOCKS)
        slots = sum(queues.take(hub) for _ in self.due)
        due, self.due = self.due[:slots], self.due[slots:]
        decisions = []
        for nonce, charge in enumerate(due, self.before.nonce):
            decision = penalty_decision(self.context, charge, nonce, until)
            decisions.append(decision)
            self.in_flight.append(SealedCharge(charge, decision.leaf, until))
        return decisions
