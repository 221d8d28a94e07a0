"""Decide when a winning leg's profit is withdrawn for a losing one (`move_profit`). No I/O."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import ratio
from keeper.common.units import USD
from keeper.guard.budget import DailyBudget
from keeper.guard.history import DAY_S
from keeper.guard.margin.groups import GroupLeg
from keeper.guard.margin.state import MarginState
from keeper.guard.planner import ANY_OWN_FUNDS, AccountPlan, Action, PlannedAccount
from keeper.guard.port import AccountReading, FundingSource, ProfitRoute
from keeper.guard.rescue import GuardedAccount, Rescue, RescueState, reserve_id
from keeper.venues.loans.position import Position

MIN_WITHDRAWAL = 50 * USD
PAUSE_S, FAILURE_PAUSE_S = 6, 120
"""The time between the end of a withdrawal and the next one."""
ARBITRUM = 42_161
"""The chain on which withdrawn USDC arrives."""


@dataclass(frozen=True, slots=True)
class ProfitPlanner:
    """The withdrawals of one plan. `legs` are those of all groups, and amounts are µUSD."""

    accounts: Mapping[bytes, PlannedAccount]
    readings: Mapping[bytes, AccountReading]
    reserves: Mapping[str, int]
    decisions: Mapping[bytes, AccountPlan]
    legs: Collection[GroupLeg]
    rescues: Collection[Rescue]
    now_s: int

    def withdrawal(self, winner: GroupLeg, loser: GroupLeg) -> tuple[Action | None, str]:
        """Withdraw what the loser will need and can use; also return a clause about a problem."""
        if winner.account == loser.account:
            return None, ""
        offers = self.readings[winner.account].withdrawals
        if (offer := offers.get(_section(loser))) is None:
            unknown = ", ".join(sorted(offers.keys() - set(map(_section, self.legs))))
            text = f"move_profit lists {unknown}, where no leg is, and not {_section(loser)}"
            return None, unknown and text
        account, problem = self.accounts[loser.account], ""
        state, available = account.state, self.decisions[loser.account].available
        # `level` is the health factor below which the guard acts if funds take this long to arrive.
        # It then restores `step_ppm` more than that.
        level = state.rule.level(offer.source.seconds)
        needed = 0
        if state.health_ppm < level:
            needed = state.needs(ANY_OWN_FUNDS, level + state.rule.step_ppm) - available
        is_refused = self.readings[loser.account].profit_obstacle
        if is_refused or not _is_direct(offer, loser, account):
            if needed >= MIN_WITHDRAWAL and (cause := self._obstacle(loser)):
                return None, f"no profit is withdrawn for {loser.venue}: {cause}"
            unseen, overdue = self._unseen(loser)
            needed = min(needed, account.budget.left - available) - unseen
            if overdue >= MIN_WITHDRAWAL and not is_refused:  # else it was for another leg there
                problem = (
                    f"{approx_dollars(overdue)} of profit was withdrawn for {loser.venue} and has"
                    " not appeared in its reserves; check the destination, and move it yourself"
                )
        amount = min(needed, self._allowed(winner, offer))
        if amount < MIN_WITHDRAWAL:
            return None, problem
        reason = (
            f"the health factor at {loser.venue} is {ratio(state.health_ppm)}, below"
            f" {ratio(level)}: withdraw {approx_dollars(amount)} of profit at {winner.venue} for it"
        )
        return Action(offer.source, amount, reason), problem

    def _obstacle(self, loser: GroupLeg) -> str:
        """Return why a leg could not use withdrawn USDC, or an empty string."""
        account = self.accounts[loser.account]
        if account.budget.left < MIN_WITHDRAWAL:
            return "its daily limit is used up"
        if (stated := self.readings[loser.account].profit_obstacle) is not None:
            return stated
        causes = [source.unusable for source in _receiving_sources(account)]
        return min(causes, default="it has no route for USDC from Arbitrum")

    def _unseen(self, loser: GroupLeg) -> tuple[int, int]:
        """Return the profit for a leg's venue that its reserves lack, and the overdue part."""
        section = _section(loser)
        offers = (reading.withdrawals.get(section) for reading in self.readings.values())
        planned = self._planned({offer.source.id for offer in offers if offer})
        recent = [rescue for rescue in self.rescues if self._counts(rescue)]
        sent = [one for one in recent if one.outgoing and one.source.endswith(f" {section}")]
        if not sent:
            return planned, 0
        sources = _receiving_sources(self.accounts[loser.account])
        reserves, since_s = {one.reserve for one in sources}, min(one.began_s for one in sent)
        usable = {source.reserve for source in sources if not source.unusable}
        own = {(loser.account, source.id) for source in sources}  # not all record their reserve
        seen = sum(self.reserves.get(reserve, 0) for reserve in usable) + sum(
            rescue.amount + rescue.fee
            for rescue in recent
            if (rescue.reserve in reserves or (rescue.account, rescue.source) in own)
            and rescue.began_s > since_s
        )
        in_transit = sum(one.amount for one in sent if one.state is RescueState.OPEN)
        overdue = max(sum(one.amount for one in sent) - in_transit - seen, 0)
        return planned + in_transit + overdue, overdue

    def _allowed(self, winner: GroupLeg, offer: ProfitRoute) -> int:
        """Return the most that may leave the winner now, within the daily cap."""
        if offer.source.unusable or self.decisions[winner.account].actions:
            return 0
        earlier = [one for one in self.rescues if one.outgoing and one.venue == _section(winner)]
        has_failed = earlier and earlier[-1].state is RescueState.FAILED
        pause_s = FAILURE_PAUSE_S if has_failed else PAUSE_S
        if any(
            one.state is RescueState.OPEN or self.now_s - one.ended_s < pause_s for one in earlier
        ):
            return 0
        withdrawn = sum(one.amount for one in earlier if self._counts(one))
        budget = DailyBudget(offer.daily_limit, withdrawn).after(self._planned({offer.source.id}))
        return min(offer.source.capacity, budget.left)

    def _counts(self, rescue: Rescue) -> bool:
        """Return whether a rescue's funds may have left within the last day."""
        may_have_left = rescue.state in (RescueState.OPEN, RescueState.DONE) or rescue.missing
        return may_have_left and self.now_s - rescue.began_s < DAY_S

    def _planned(self, source_ids: Collection[str]) -> int:
        actions = (action for decision in self.decisions.values() for action in decision.actions)
        return sum(action.amount for action in actions if action.source.id in source_ids)


def _section(leg: GroupLeg) -> str:
    return leg.venue.partition("/")[0]


def _is_direct(offer: ProfitRoute, loser: GroupLeg, account: PlannedAccount) -> bool:
    """Return whether a withdrawal becomes the loser's margin without a further action."""
    return (
        isinstance(account.state, MarginState)
        and account.state.account.name == "cross"
        and GuardedAccount(offer.recipient, loser.venue, account.settings).key == loser.account
    )


def _receiving_sources(account: PlannedAccount) -> list[FundingSource]:
    """Return an account's sources whose reserve a withdrawal may add to."""
    sources = [source for source in account.sources if source.reserve]
    if not isinstance(account.state, Position):
        return sources
    prefix = reserve_id(ARBITRUM, b"")
    return [
        one for one in sources if one.asset.startswith("USDC") and one.reserve.startswith(prefix)
    ]
