"""Add the orders of each group to the guard's plan, by the rule in `rule.py`. No I/O.

1. A margin account is reduced only as a leg of a group.
2. If a side is below its recorded scale, the other side follows by as much. The sizes come from
   readings, so partial fills need no rule of their own.
3. If a side has only grown, the guard reports the open delta and sends no order. It records the
   new scales once they are confirmed, or when it reduces a leg on the strength of them.
4. A group that is being closed is reduced by one slice whenever it is matched. A side that has
   grown is first reduced to the other, also in slices.
5. Nothing follows while a loan's holdings are being loaded again, or while it owes one of the
   group's assets against another.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from itertools import product

from msgspec import structs

from keeper.common.amounts import approx_dollars
from keeper.common.units import PPM
from keeper.guard.history import due_s
from keeper.guard.margin.allowance import allowed_reduction, follow_problem, obstacle_of
from keeper.guard.margin.causes import Causes, is_order_for
from keeper.guard.margin.closing import RAISE_LIMIT, Closing
from keeper.guard.margin.delta_advice import with_advice
from keeper.guard.margin.group_status import GroupStatus, HedgeInputs
from keeper.guard.margin.groups import HedgeGroup, LegState
from keeper.guard.margin.prices import depth_within, loss, priced_sides, rescue_limit
from keeper.guard.margin.profit import ProfitPlanner
from keeper.guard.margin.rule import CONFIRM_S, GROWTH_BANDS, MIN_ORDER, SHRUNK_PPM
from keeper.guard.margin.state import MarginState
from keeper.guard.planner import AccountPlan, Action, PlannedAccount, plan
from keeper.guard.portfolio.view import micro, size_text
from keeper.guard.rescue import RescueMethod
from keeper.venues.loans.position import Position
from keeper.venues.margin_account import ZERO

__all__ = ["REVERSED", "GroupStatus", "HedgeInputs", "plan_hedged"]

STRANDED = "its size has moved outside the group, where the guard cannot reduce it"
REVERSED = "a leg has changed its direction; close it yourself, or declare the group again"


def plan_hedged(
    accounts: Mapping[bytes, PlannedAccount],
    reserves: Mapping[str, int],
    groups: Sequence[HedgeGroup],
    hedge_inputs: HedgeInputs,
) -> tuple[dict[bytes, PlannedAccount], dict[bytes, AccountPlan], list[GroupStatus]]:
    """Plan for all accounts; return the planner's inputs, the decisions, and the groups' statuses.

    The `sources` of `accounts` include their reductions. The planner gets only those of perpetuals
    that are legs. `reserves` are the keeper's balances that the accounts share, in µUSD.
    """
    reloading = {
        key
        for key, account in accounts.items()
        if isinstance(account.state, Position) and account.state.is_reloading
    }
    hedge_inputs = replace(hedge_inputs, fresh=set(hedge_inputs.fresh) - reloading)
    inputs, all_causes = dict(accounts), []
    for group in groups:
        priced, long, short = priced_sides(group, accounts, hedge_inputs)
        all_causes.append(Causes(priced, (long, short), accounts, hedge_inputs))
    allowed = {
        (state.leg.account, state.source.id): allowed_reduction(
            causes.group, state, state.source, side, other, hedge_inputs
        )
        for causes in all_causes
        for side, other in (causes.sides, causes.sides[::-1])
        for state in side.legs
        if state.source is not None and not state.leg.spot
    }
    for key, account in accounts.items():
        if reductions := {reduction.id for reduction in hedge_inputs.readings[key].reductions}:
            sources = [
                allowed[key, source.id] if source.id in reductions else source
                for source in account.sources
                if source.id not in reductions or (key, source.id) in allowed
            ]
            inputs[key] = replace(account, sources=sources)
    decisions = dict(zip(inputs, plan(list(inputs.values()), reserves), strict=True))
    profit = ProfitPlanner(
        accounts, hedge_inputs.readings, reserves, decisions,
        [leg for group in groups for leg in group.legs], hedge_inputs.rescues, hedge_inputs.now_s,
    )  # fmt: skip
    statuses = []
    for causes in all_causes:
        match, (long, short) = _Match(causes, accounts, decisions, hedge_inputs), causes.sides
        status = match.status()
        problems = [status.cannot_reduce_reason, *match.notices(status)]
        for one, other in product(long.legs, short.legs) if match.fresh else ():
            for winner, loser in ((one.leg, other.leg), (other.leg, one.leg)):
                action, problem = profit.withdrawal(winner, loser)
                problems.append(problem)
                if action:
                    _prepend_action(decisions, winner.account, action)
        reason = "; ".join(dict.fromkeys(filter(None, problems)))
        status = with_advice(status, causes, match.previous) if status.text else status
        statuses.append(replace(status, cannot_reduce_reason=reason))
    return inputs, decisions, statuses


def _prepend_action(decisions: dict[bytes, AccountPlan], key: bytes, action: Action) -> None:
    decision = decisions[key]
    decisions[key] = replace(decision, actions=(action, *decision.actions), why=action.why)


def _with_limit(action: Action, state: LegState, limit: Decimal) -> Action:
    """Return a leg's order with its prices. A loan's signed order has a limit of its own."""
    ratio = state.leg.ratio
    return replace(
        action,
        price=state.price * ratio,
        fair=state.fair * ratio,
        limit=ZERO if state.is_loan else limit * ratio,
    )


def _venues(legs: Sequence[LegState]) -> str:
    return " and ".join(dict.fromkeys(state.leg.venue for state in legs))


class _Match:
    """One group within one plan. `status` adds the group's order to `decisions`."""

    def __init__(
        self,
        causes: Causes,
        accounts: Mapping[bytes, PlannedAccount],
        decisions: dict[bytes, AccountPlan],
        inputs: HedgeInputs,
    ) -> None:
        self.accounts, self.decisions, self.inputs = accounts, decisions, inputs
        self.causes, group, sides = causes, causes.group, causes.sides
        self.group, self.legs = group, causes.legs
        self.small, self.large = sorted(sides, key=lambda side: side.scale)
        self.price, self.keys, self.band = causes.price, causes.keys, causes.band
        self.loop = self.small.loop or self.large.loop
        self.fresh = not self.loop and all(key in inputs.fresh for key in self.keys)
        self.previous = inputs.previous.get(group.id, GroupStatus(group)).until(inputs.now_s)
        self.closing = Closing(group, self.legs, inputs) if group.id in inputs.slices else None
        self.is_held = any(side.held for side in sides)
        low, high = sorted(sides, key=lambda side: side.scale - side.held)
        self.net = (high.scale - high.held - low.scale + low.held) * high.declared
        """The signed size by which the legs are unmatched, or else the sides with what moved."""
        if abs(micro(self.net * self.price)) <= self.band and self.is_held:
            self.net = (self.large.scale - self.small.scale) * self.large.declared or self.net
        if abs(micro(self.net * self.price)) <= self.band and group.withdrawn_ppm:
            self.net = group.withdrawn_ppm * sides[0].declared / PPM
        self._sides_delta = micro(self.net * self.price)
        if causes.is_unequal:  # one scale then stands for a different size of each side
            change = sum(state.size for state in self.legs) - group.declared_net
            self.net = change if micro(abs(change) * self.price) > self.band else self.net

    def status(self) -> GroupStatus:
        self._price_rescues()
        gap = self.large.value(self.large.scale - self.small.scale, self.price)
        status = self._matched() if gap <= self.band else self._open()
        if self.causes.keeps_record and not self._plans_reduction(self.legs):
            status = replace(status, group=self.group)
        elif gap <= self.band or self._has_only_grown() or self._is_stranded():
            old, new = self.group, status.group
            recorded = (old.matched_ppm, old.excess_ppm) != (new.matched_ppm, new.excess_ppm)
            status = replace(status, group=self.causes.counted(new, recorded=recorded))
        if gap <= self.band and (self.is_held or self.causes.reason):
            status = self._held(status)
        return status if status.text and not status.is_warning else self._with_net_size(status)

    def _with_net_size(self, status: GroupStatus) -> GroupStatus:
        """Report a net size that differs from the declared one, although no order is due."""
        group, added = status.group, self.causes.added
        declared = group.target_delta if self.closing else group.declared_net
        net = added + sum(state.size for state in self.legs) - declared
        unreported = added + group.target_delta - declared if status.text else net
        if micro(min(abs(net), abs(unreported)) * self.price) <= self.band:
            return status
        if not status.text and micro(abs(added) * self.price) <= self.band:
            status = replace(status, matched_delta=self._sides_delta)
        opened = self._opened(net)
        text = f"{opened.text} against its declared net size; no order follows for that"
        if added:
            unread = "".join(f", without {name}" for name in sorted(self.inputs.unread)[:1])
            text = (
                f"{opened.text} with your holdings outside it{unread}; no order follows for those"
            )
        return replace(
            status, delta=opened.delta, open_since_s=opened.open_since_s, is_warning=True,
            text="; ".join(filter(None, (text, self.causes.reason))),
        )  # fmt: skip

    def notices(self, status: GroupStatus) -> list[str]:
        """Return the risks to the open legs, also those that an open delta does not explain."""
        notices = []
        for state in self.legs:
            problem = follow_problem(state, self.inputs.fresh) if state.value else ""
            is_named = state.obstacle and state.obstacle in status.text
            if problem and status.text and not (is_named or status.is_rebalancing):
                notices.append(problem)
            if state.value and (reading := self.inputs.readings.get(state.leg.account)):
                if notice := reading.notices.get(self.group.source_id(state.leg)):
                    notices.append(f"{self.group.leg_name(state.leg)} {notice}")
                if isinstance(reading.state, MarginState) and reading.state.account.caveat:
                    notices.append(f"at {state.leg.venue}, {reading.state.account.caveat}")
        return notices

    def _price_rescues(self) -> None:
        """Give a limit price to the reductions that the planner has chosen."""
        for state in self.legs:
            if not (state.value and self._plans_reduction([state])):
                continue
            key, actions = state.leg.account, []
            for action in self.decisions[key].actions:
                is_order = state.source and action.source.id == state.source.id
                limit = is_order and rescue_limit(
                    state, self.accounts[key].state, action.amount, self.inputs
                )
                actions.append(_with_limit(action, state, limit) if limit else action)
            self.decisions[key] = replace(self.decisions[key], actions=tuple(actions))

    def _opened(self, net: Decimal) -> GroupStatus:
        """Return the status of an open delta, with its size as the text."""
        group, delta, since_s = self.group, micro(net * self.price), self.previous.open_since_s
        size = size_text(net, group.underlying)
        return GroupStatus(
            group, delta, self.inputs.now_s if since_s is None else since_s,
            f"the group {group.name} has an open delta of {size} ({approx_dollars(abs(delta))})",
            matched_at_s=self.previous.matched_at_s,
        )  # fmt: skip

    def _held(self, matched: GroupStatus) -> GroupStatus:
        """Report the open delta of a group that is matched only with what a side holds."""
        status = self._opened(self.net)
        other = min(self.small, self.large, key=lambda side: (side.held, side.declared))
        text = f"{status.text}; {_venues(other.legs)} is left as it is: {self.causes.reason}"
        is_warning = self.causes.is_offset and self.fresh
        return replace(status, group=matched.group, text=text, is_warning=is_warning)

    def _matched(self) -> GroupStatus:
        group, scale, delta = self.group, self.small.scale, micro(self.net * self.price)
        if self.fresh and self.large.value(-self.large.scale, self.price) > self.band:
            # The trader has reversed both sides, so the longs are now the shorts.
            legs = tuple(structs.replace(leg, size=-leg.size) for leg in reversed(group.legs))
            group, scale = structs.replace(group, legs=legs), -scale
        if self.fresh or self._plans_reduction(self.legs):
            group = self._recorded(group.without_surplus(), max(scale, ZERO), max(scale, ZERO))
        reason = "; ".join(
            text
            for state in self.legs
            if state.size * state.leg.size > 0
            and (text := follow_problem(state, self.inputs.fresh))
        )
        matched_at_s = self.inputs.now_s if self.fresh else self.previous.matched_at_s
        status = GroupStatus(group, delta, cannot_reduce_reason=reason, matched_at_s=matched_at_s)
        if self.closing and self.fresh and not self.is_held:
            return self._closing(status, self.closing)
        return status

    def _recorded(self, group: HedgeGroup, long: Decimal, short: Decimal) -> HedgeGroup:
        """Return a group with new scales of its sides as its record."""
        scale, excess = micro(min(long, short)), micro(long - short)
        if max(abs(scale - group.matched_ppm), abs(excess - group.excess_ppm)) < SHRUNK_PPM:
            return group
        peak, change = max(group.peak_ppm, scale), Decimal(scale - group.matched_ppm) / PPM
        led = {cause.state.buys for cause in self.causes.uncounted if cause.is_own}
        # The other side does not follow an order that ends inside the band.
        is_unfollowed = micro(group.recorded_scale(self.large) - self.large.scale) < SHRUNK_PPM
        has_led = len(led) == 2 or (bool(led) and is_unfollowed)
        if self.large.value(change, self.price) > GROWTH_BANDS * self.band:
            peak = scale
        elif change < 0 and not has_led:  # what the guard only follows leaves its share
            peak = group.peak_ppm * scale // group.matched_ppm
        return structs.replace(group, matched_ppm=scale, peak_ppm=peak, excess_ppm=excess)

    def _long_first(self, small: Decimal, large: Decimal) -> tuple[Decimal, Decimal]:
        return (small, large) if self.small.declared > 0 else (large, small)

    def _grown(self, status: GroupStatus, excess: Decimal) -> GroupStatus:
        """Bring the record up to date while neither side has anything to follow."""
        group, small, large, now_s = self.group, self.small, self.large, self.inputs.now_s
        if small.scale < 0 or any(leg.no_balances for leg in self.legs):
            return status
        high = min(small.scale + excess, large.scale)
        if self._plans_reduction(self.legs):
            if not self._plans_reduction(large.legs):  # its growth is still unconfirmed
                high = min(high, max(group.recorded_scale(large), small.scale))
            scales = self._long_first(small.scale, high)
            return replace(status, group=self._recorded(group, *scales))
        long, short = self._long_first(small.scale, high)
        # Positions in the accounts of a closed group are a hedge again only once they match.
        was_closed = small.value(Decimal(group.matched_ppm) / PPM, self.price) <= self.band
        if not self.fresh or was_closed or self._recorded(group, long, short) is group:
            return status
        seen_s, lowest_long, lowest_short = self.previous.unconfirmed or (now_s, long, short)
        long, short = min(long, lowest_long), min(short, lowest_short)
        if self._is_confirmed(seen_s):
            if large.value(large.scale - high, self.price) <= self.band:
                group = group.without_surplus()
            return replace(status, group=self._recorded(group, long, short))
        return replace(status, unconfirmed=(seen_s, long, short))

    def _closing(self, status: GroupStatus, closing: Closing) -> GroupStatus:
        """Reduce the larger side by one slice. The other side then follows as always."""
        # Coins below the smallest order cannot be sold, and a sale leaves a rest of collateral.
        left = [
            state
            for state in self.legs
            if state.value > (self.band if state.is_loan else MIN_ORDER * state.leg.spot)
            and abs(state.size) >= state.lot * state.leg.spot
        ]
        if not left:
            since_s = self.previous.empty_since_s or self.inputs.now_s
            return replace(status, empty_since_s=since_s, closed=self._is_confirmed(since_s))
        own = [state for state in left if state in self.large.legs] or left
        stop = self._close_slice(closing, own, closing.slice, left)
        reason = "; ".join(
            filter(None, (stop and f"closing waits: {stop}", status.cannot_reduce_reason))
        )
        return replace(status, cannot_reduce_reason=reason)

    def _close_slice(
        self, closing: Closing, legs: Sequence[LegState], most: int, needed: Sequence[LegState]
    ) -> str:
        """Reduce one of some legs if all `needed` ones can trade; return why closing waits."""
        amount, stop = closing.next_slice()
        state = max(legs, key=lambda state: state.value)
        if amount and not any(one.obstacle for one in needed) and not self._is_busy(self.keys):
            why = f"the group {self.group.name} is being closed"
            self._reduce(state, min(amount, most), closing.limit(state), why, "as a slice")
        if not stop and self._has_failed(state):
            return f"{state.leg.venue} filled no order within the cost limit; {RAISE_LIMIT}"
        return stop

    def _has_failed(self, state: LegState) -> bool:
        """Return whether a leg's last order has just failed."""
        failed = self.accounts[state.leg.account].usage.failed
        return any(is_order_for(self.group, state, order) for order in failed)

    def _has_only_grown(self) -> bool:
        """Return whether the sides differ although the larger one has nothing to follow."""
        small, large = self.small, self.large
        excess = self.group.excess(large, small, self.band)
        gap = large.value(large.scale - excess - max(small.scale, ZERO), self.price)
        has_shrunk = micro(self.group.recorded_scale(small) - small.scale) >= SHRUNK_PPM
        return not has_shrunk or large.scale <= 0 or bool(excess and gap <= self.band)

    def _is_stranded(self) -> bool:
        """Return whether all that is left of the larger side has moved out of the group."""
        left = sum(state.value for state in self.large.legs)
        return self.fresh and bool(self.large.moved) and left <= self.band

    def _open(self) -> GroupStatus:
        group, small, large = self.group, self.small, self.large
        stall = self.previous.stall_of(large)
        if any(map(self._is_overdue, large.keys)):
            stall = "its last transaction or order is overdue", large.scale
        status = replace(self._opened(self.net), stall=stall)
        usable = [state for state in large.legs if state.value and not state.obstacle]
        text = f"{status.text}; {_venues(usable or large.legs)}"
        recorded, excess = group.recorded_scale(small), group.excess(large, small, self.band)
        gap = large.scale - excess - max(small.scale, ZERO)
        if self._is_stranded() and not (self._has_only_grown() or self.causes.follows(small)):
            # The gap becomes an excess, so that what the owner adds later is not sold for it.
            group = self._recorded(group, *self._long_first(max(small.scale, ZERO), large.scale))
            return replace(status, group=group, text=f"{text} is left as it is: {STRANDED}")
        if self._has_only_grown():
            return self._after_growth(status, text, usable, excess)
        if not self.fresh:
            cause = self.loop or "a leg has no current reading"
        elif not usable:
            cause = "; ".join(dict.fromkeys(state.obstacle for state in large.legs if state.value))
            cause = cause or STRANDED
            status = replace(status, stall=(cause, large.scale))
        else:
            cause = self.causes.follows(small)
        if cause:
            return replace(status, text=f"{text} is left as it is: {cause}")
        if not self._is_busy(large.keys):
            follower = max(usable, key=lambda state: state.value)
            amount, limit = large.value(gap, follower.price), self._following_limit(follower)
            self._reduce(follower, amount, limit, status.text, "to match the other leg")
        if self._plans_reduction(large.legs):  # the fill would hide that this side had grown
            high = group.grown_scale(large, self.band)
            scales = self._long_first(min(recorded, high), high)
            status = replace(status, group=self._recorded(group, *scales))
        return replace(status, text=f"{text} is being reduced", is_rebalancing=True)

    def _following_limit(self, state: LegState) -> Decimal:
        """Return a follower's limit. In a closing, it first tries to stay within the cost limit."""
        if self.closing is None or self._has_failed(state):
            return state.limit
        limit = self.closing.limit(state)
        is_beyond = loss(state, state.price, limit) >= 0 or depth_within(state, limit) == 0
        return state.limit if is_beyond else limit

    def _after_growth(
        self, status: GroupStatus, text: str, usable: Sequence[LegState], excess: Decimal
    ) -> GroupStatus:
        """Report a side that has only grown. If the group is being closed, reduce that side."""
        small, large, closing = self.small, self.large, self.closing
        cause = "it has grown, and the guard never changes a position for that"
        if self.is_held:
            cause = STRANDED if self._is_stranded() else self.causes.reason
        elif closing:
            gap = large.value(large.scale - max(small.scale, ZERO), self.price)
            obstacles = (obstacle_of(leg, self.inputs.fresh) for leg in self.legs if leg.size)
            cause = next(filter(None, obstacles), REVERSED)
            if self.fresh and usable and gap > self.band:
                cause = self._close_slice(closing, usable, gap, usable)
            if not cause:
                status = self._grown(status, excess)
                return replace(status, text=f"{text} is being reduced", is_rebalancing=True)
        is_warning = self.fresh and small.scale > 0 and not closing
        is_warning &= (self.causes.is_offset or not self.is_held) and not self._is_stranded()
        # No order will be sent that could end a stall.
        status = replace(status, stall=None, is_warning=is_warning)
        return replace(self._grown(status, excess), text=f"{text} is left as it is: {cause}")

    def _is_confirmed(self, seen_s: int) -> bool:
        inputs = self.inputs
        return all(
            inputs.read_at_s.get(key, inputs.now_s) >= seen_s + CONFIRM_S for key in self.keys
        )

    def _plans_reduction(self, legs: Sequence[LegState]) -> bool:
        """Return whether this plan reduces one of some legs."""
        return any(
            action.source.id == state.source.id
            for state in legs
            if state.source is not None
            for action in self.decisions[state.leg.account].actions
        )

    def _is_busy(self, keys: Collection[bytes]) -> bool:
        """Return whether a top-up or a reduction of one of some accounts is pending or planned."""
        return any(
            self.accounts[key].usage.acting
            or any(
                action.source.method is not RescueMethod.TRANSFER
                for action in self.decisions[key].actions
            )
            for key in keys
        )

    def _is_overdue(self, key: bytes) -> bool:
        """Return whether an account cannot be reduced because an earlier action is overdue."""
        pending = self.accounts[key].usage.pending if key in self.accounts else None
        return (
            pending is not None
            and pending.method is not RescueMethod.TRANSFER
            and self.inputs.now_s > due_s(pending)
        )

    def _reduce(
        self, state: LegState, amount: int, limit: Decimal, cause: str, purpose: str
    ) -> None:
        """Reduce a leg by an amount, or by the slice of it that its book allows."""
        amount = min(amount, depth_within(state, limit) or amount)
        source, amount = state.source, min(amount, state.value + 1)
        assert source is not None
        if state.is_loan:  # its amount is what the sale raises
            amount = amount * PPM // (PPM + source.taken_ppm)
        amount = min(amount, source.capacity)
        reason = f"{cause}: close {approx_dollars(amount)} at {state.leg.venue} {purpose}"
        action = _with_limit(Action(source, amount, reason), state, limit)
        _prepend_action(self.decisions, state.leg.account, action)
