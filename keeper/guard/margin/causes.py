"""Find out why a side has shrunk, and how much of that the other side follows now. No I/O.

A *cause* is an order of the guard or a forced fill. Each explains its size once: when the recorded
scale includes it, the group notes it as *counted*. A side's loss beyond its causes is the owner's
change. The part of a loss that is not followed is *held*, and counts towards the side's scale.
A loss that equals new holdings outside the group is a *move*, and is held while those are there.
Coins that have left without a trade are *withdrawn*, and are held for ever.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal

from msgspec import structs

from keeper.common.formatting import duration
from keeper.common.units import PPM
from keeper.guard.margin.group_status import HedgeInputs
from keeper.guard.margin.groups import GroupSide, HedgeGroup, LegState
from keeper.guard.margin.net_delta import DRIFT, net_size
from keeper.guard.margin.rule import CONFIRM_S, MOVED_SHARE, RECENT_S, SHRUNK_PPM
from keeper.guard.planner import PlannedAccount
from keeper.guard.portfolio.view import micro, size_text
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.venues.loans.position import Position
from keeper.venues.margin_account import ZERO

ESTIMATE_TOLERANCE = Decimal("1.25")
"""A sale whose size is known only from its proceeds explains this multiple of them."""
_EFFECTIVE = RescueState.OPEN, RescueState.DONE, RescueState.SUPERSEDED
"""The states of an order that has filled or may fill, or whose sale another keeper has made."""
AFTER_A_MOVE = "move it back, or add it to the group as a leg if a guarded account can trade it"
WITHDRAWN = "coins have left without a known trade"
COIN_STEPS = 20
"""Interest changes the coins in every block, so they are stored in steps of the band over this."""
SETTLED_S = 20
"""A fill that has changed no scale is counted after this time, unless its leg has an obstacle."""


@dataclass(frozen=True, slots=True)
class Cause:
    """An order of the guard or a forced fill. `ended_s` is None while it can still fill."""

    id: str
    state: LegState
    size: Decimal
    at_s: int
    ended_s: int | None
    is_own: bool


@dataclass(frozen=True, slots=True)
class _Gap:
    """The parts of a side's loss of scale that are not followed at once.

    Args:
        moved: holdings that are new outside the group replace it.
        offset: holdings outside the group offset it. This includes `moved`.
        exposed: the rest of the owner's change, which is followed after the grace period.
        outside: the size that offsets it.
        is_move: the owner's change equals the new holdings.
    """

    moved: Decimal
    offset: Decimal
    exposed: Decimal
    outside: Decimal
    is_move: bool


def is_order_for(group: HedgeGroup, state: LegState, rescue: Rescue) -> bool:
    """Return whether a rescue reduces a leg."""
    return (
        rescue.method is RescueMethod.UNWIND
        and rescue.account == state.leg.account
        and (not rescue.venue or rescue.source == group.source_id(state.leg))
    )


class Causes:
    """The causes of one group in one plan.

    `group` has the time of the owner's last change, and `sides` include what is held. `reason` says
    why something is held, and `is_offset` that no order will follow for it. `added` is the change
    of the net size outside the group. With `keeps_record`, the present scales are not recorded.
    """

    def __init__(
        self,
        group: HedgeGroup,
        sides: tuple[GroupSide, GroupSide],
        accounts: Mapping[bytes, PlannedAccount],
        inputs: HedgeInputs,
    ) -> None:
        self.group, self.sides, self._accounts, self._inputs = group, sides, accounts, inputs
        long, short = sides
        legs = self.legs = [*long.legs, *short.legs]
        self.price = long.price or short.price or group.last_price
        self.keys = long.keys | short.keys
        self.band = group.band_at(legs, self.price)
        self._fresh = all(key in inputs.fresh for key in self.keys)
        self._closing = group.id in inputs.slices
        if not group.counted_s:  # an earlier release's scale includes all up to its last order
            causes = (cause for state in legs for cause in self._causes_of(state))
            ended = {cause.id: cause.at_s for cause in causes if cause.is_own and cause.ended_s}
            self._store(counted_s=max([0, *ended.values()]) + RECENT_S + 1, counted=tuple(ended))
        self._recent = [cause for state in legs for cause in self._causes_of(state)]
        self.uncounted = [cause for cause in self._recent if cause.id not in self.group.counted]
        self.reason, self.is_offset, self.keeps_record = "", False, False
        size = net_size(group, accounts, inputs, self.price)
        self._outside, self._inexact = size.outside, size.inexact
        added = ZERO if group.outside is None else size.outside - group.outside
        self.added = added if abs(added) > size.inexact * DRIFT else ZERO
        self._coins, self._withdrawn = size.coins, self._measure_withdrawn(size.coins)
        self._hold()
        if self.group.withdrawn_ppm and not self._closing:
            self.reason, self.is_offset = WITHDRAWN, False
        is_read = self._fresh and self.price and not inputs.unread
        if group.outside is None and is_read and not self.group.changed_s:
            self._store(outside=self._outside)

    @property
    def is_unequal(self) -> bool:
        """Whether the group is to keep a declared net size beyond its band."""
        return not self._closing and micro(abs(self.group.declared_net) * self.price) > self.band

    @property
    def withdrawn(self) -> Decimal:
        """The size of the coins that have left without a trade, as far as it is known."""
        size = self._withdrawn or ZERO
        return size if micro(size * self.price) > self.band else ZERO

    @property
    def lacks_coins(self) -> bool:
        """Whether coins may have been withdrawn."""
        return bool(self.withdrawn) or self.reason == WITHDRAWN

    @property
    def drift(self) -> Decimal:
        """The size by which prices and interest can move the holdings outside the group."""
        return self._inexact * DRIFT

    @property
    def knows_fills(self) -> bool:
        """Whether the spot legs' fills are known, without which `withdrawn` is 0."""
        return self._coins is not None

    def _store(self, **changes: object) -> None:
        self.group = structs.replace(self.group, **changes)

    def _measure_withdrawn(self, coins: Decimal | None) -> Decimal | None:
        """Return the size withdrawn since the long side was last whole; None if it is unknown."""
        long, known = self.sides[0], self.group.coins
        is_whole = self._fresh and not (self._owners_change(long) or self.group.withdrawn_ppm)
        if coins is None or known is None:
            self._store(coins=coins if is_whole else known)
            return None
        if self._fresh and micro((known - coins) * self.price) <= self.band:
            self._store(withdrawn_ppm=0)
        is_current = coins > known or (is_whole and not self._inputs.unread)
        # New coins outside the group may be a move whose departure does not show yet.
        whole = max(coins - max(self.added, ZERO), min(known, coins))
        if is_current and self._exceeds_band(long, (whole - known) * COIN_STEPS / long.declared):
            self._store(coins=whole)
        return known - coins

    def _has_withdrawal(self, side: GroupSide) -> bool:
        """Return whether the owner's change of a side may include withdrawn coins."""
        if self._withdrawn is None or side.declared < 0:
            states = (self._accounts[key].state for key in side.keys & self._accounts.keys())
            has_loan = any(isinstance(state, Position) for state in states)
            return has_loan or any(state.leg.spot for state in side.legs)
        twice = max(2 * self._withdrawn / side.declared, ZERO)  # less can be a fee or rounding
        return twice > self._owners_change(side) or self._exceeds_band(side, twice)

    def _hold(self) -> None:
        """Add to each side what it holds, and note the owner's change."""
        long, short = self.sides = self._with_move(self.sides[0]), self._with_move(self.sides[1])
        if self._fresh:
            self._count_seen_growth()
            self._note_growth()
        excess, net = self.group.excess_ppm, self._owners_change(long) - self._owners_change(short)
        if self._fresh and self.uncounted and net * excess > 0:  # a follower keeps what is left
            self._store(excess_ppm=excess - min(excess, micro(net), key=abs))
        losses = self._owners_change(long), self._owners_change(short)
        net = losses[0] - losses[1]  # what is closed of both sides leaves no delta
        is_changed = self._exceeds_band(long, net)
        has_closed_both = not is_changed and self._exceeds_band(short, losses[1])
        if has_closed_both and self.withdrawn and not self._closing:  # they may be unhedged now
            self._note_withdrawn(self.withdrawn / long.declared)
        is_open = is_changed or self._exceeds_band(long, long.scale - short.scale)
        if not (is_open or self.group.moved_ppm or self.group.changed_s):
            return
        gaps = self._gap(long, short, max(net, ZERO)), self._gap(short, long, max(-net, ZERO))
        if self._fresh:
            unoffset = net - gaps[0].offset + gaps[1].offset if net else ZERO
            grown = [max(side.scale, self.group.recorded_scale(side)) for side in self.sides]
            difference = micro(unoffset + grown[1] - grown[0])
            self._note_change(difference if is_open and any(losses) else None)
            moved = micro(long.held - short.held + (net if any(gap.is_move for gap in gaps) else 0))
            if not self._inputs.unread and abs(moved - self.group.moved_ppm) >= SHRUNK_PPM:
                self._store(moved_ppm=moved)
        if is_open:
            self.sides = self._with_hold(long, gaps[0]), self._with_hold(short, gaps[1])
        if not is_changed or self._closing:
            return
        if net > gaps[0].moved and self._caused(short) and self._has_withdrawal(long):
            self._note_withdrawn(max(net, self.withdrawn / long.declared))
        elif net < 0 and self.withdrawn:  # the owner has closed more than their short
            self._note_withdrawn(self.withdrawn / long.declared)
        elif net * self.group.excess_ppm > 0 and not all(losses):  # the first of two steps
            age_s = self._inputs.now_s - self.group.changed_s
            self.keeps_record = age_s <= (self.group.grace_s or 0)

    def _note_growth(self) -> None:
        """Store a side's growth at its first reading, because the keeper may stop before more."""
        group, seen = self.group, 0
        grown = [
            side
            for side in self.sides
            if group.grown_scale(side, self.band) > group.recorded_scale(side)
        ]
        if len(grown) == 1:
            sign = 1 if grown[0].declared > 0 else -1
            seen = sign * max(micro(grown[0].scale), sign * group.seen_ppm)
        self._store(seen_ppm=seen)

    def _count_seen_growth(self) -> None:
        """Record as much of a seen growth as the owner has since closed of both sides.

        The first reading may have been false, so this is at most the growth that is still there.
        """
        group = self.group
        side, other = self.sides if group.seen_ppm > 0 else reversed(self.sides)
        left = side.scale + self._caused(side)
        growth = group.grown_scale(side, self.band) - group.recorded_scale(side)
        both = min(Decimal(abs(group.seen_ppm)) / PPM - left, self._owners_change(other), growth)
        if both > 0 and self._exceeds_band(side, both):
            own, others = micro(left + both), micro(group.recorded_scale(other))
            matched = min(own, others)
            excess = own - others if side.declared > 0 else others - own
            peak = max(group.peak_ppm, matched)
            self._store(matched_ppm=matched, peak_ppm=peak, excess_ppm=excess)

    def _note_withdrawn(self, scale: Decimal) -> None:
        """Keep an alert after these coins' short is closed, until they return or count as sold."""
        known = self.group.coins
        if (
            self._fresh
            and self._coins is not None
            and (known is None or not self.group.withdrawn_ppm)
        ):
            whole = self._coins + scale * self.sides[0].declared
            self._store(coins=whole if known is None else min(whole, known))
        self._store(withdrawn_ppm=max(self.group.withdrawn_ppm, micro(scale) * self._fresh))

    def _offsets(self, side: GroupSide) -> tuple[Decimal, Decimal, Decimal]:
        """Return the scale that all outside holdings offset, that new ones do, and that both do."""
        before = self._outside if self.group.outside is None else self.group.outside
        change = self._outside - before
        held, added = (max(size / side.declared, ZERO) for size in (self._outside, change))
        return held, added, min(held, added) if abs(change) > abs(before) * DRIFT else ZERO

    def _covered(self, side: GroupSide, scale: Decimal, cover: Decimal) -> Decimal:
        """Return the part of a scale that some outside holdings cover."""
        estimated = min(cover, self._inexact / abs(side.declared))
        return scale if cover + estimated * (1 / MOVED_SHARE - 1) >= scale else cover

    def _offset_text(self, size: Decimal) -> str:
        return (
            f"{size_text(size, self.group.underlying)} outside the group offset it, so an order"
            f" would enlarge your net delta; {AFTER_A_MOVE}"
        )

    def _with_move(self, side: GroupSide) -> GroupSide:
        """Count an earlier move as a part of its side, as far as its holdings are still there."""
        moved = Decimal(self.group.moved_ppm if side.declared > 0 else -self.group.moved_ppm) / PPM
        if moved <= 0:
            return side
        there = self._offsets(side)[2]
        if not (self._inputs.unread and self.group.outside is not None):
            moved = self._covered(side, moved, there)
        if not self._exceeds_band(side, moved):
            return side
        self._outside -= min(moved, there) * side.declared
        self.reason, self.is_offset = self._offset_text(moved * side.declared), True
        return GroupSide(side.legs, moved, moved)

    def _exceeds_band(self, side: GroupSide, scale: Decimal) -> bool:
        return abs(side.value(scale, self.price)) > self.band

    def _causes_of(self, state: LegState) -> list[Cause]:
        group, leg, inputs, causes = self.group, state.leg, self._inputs, []
        if leg.account not in self._accounts:
            return []
        since_s = min(group.counted_s, inputs.now_s) - RECENT_S
        for rescue in inputs.rescues:
            may_have_filled = rescue.state in _EFFECTIVE or rescue.missing
            is_recent = rescue.began_s >= since_s or rescue.id in inputs.recent
            if not (is_recent and may_have_filled and is_order_for(group, state, rescue)):
                continue
            price = rescue.price / leg.ratio or state.price or self.price
            size = Decimal(rescue.amount) / PPM / price if price else ZERO
            size *= 1 if rescue.price and not state.is_loan else ESTIMATE_TOLERANCE
            ended_s: int | None = rescue.ended_s or rescue.began_s
            if rescue.state is RescueState.OPEN and self._accounts[leg.account].usage.acting:
                ended_s = None
            name = f"{rescue.id[:8].hex()} {rescue.began_s}"
            causes.append(Cause(name, state, size, rescue.began_s, ended_s, is_own=True))
        return causes + [
            Cause(
                f"{leg.account[:4].hex()} {fill.id}", state, fill.size * leg.ratio, fill.at_s,
                fill.at_s, is_own=False,
            )
            for fill in inputs.readings[leg.account].forced
            if fill.at_s >= since_s
            and fill.underlying in ("", group.asset_of(leg))
            and fill.spot == leg.spot
        ]  # fmt: skip

    def _caused(self, side: GroupSide) -> Decimal:
        sizes = (cause.size for cause in self.uncounted if cause.state.leg.size * side.declared > 0)
        return sum(sizes, ZERO) / abs(side.declared)

    def _owners_change(self, side: GroupSide) -> Decimal:
        """Return the scale that a side has lost without a cause."""
        caused = self._caused(side)
        rest = max(self.group.recorded_scale(side) - side.scale - caused, ZERO)
        is_rounding = caused and not self._exceeds_band(side, rest)
        return ZERO if is_rounding or micro(rest) < SHRUNK_PPM else rest

    def _note_change(self, net_ppm: int | None) -> None:
        """Start the grace period again whenever the owner changes the sides' difference."""
        group, now_s = self.group, self._inputs.now_s
        if net_ppm is None:
            self._store(changed_s=0, changed_ppm=0)
        elif not 0 < group.changed_s <= now_s or self._exceeds_band(
            self.sides[0], Decimal(net_ppm - group.changed_ppm) / PPM
        ):
            self._store(changed_s=now_s, changed_ppm=net_ppm)

    def _wait(self, side: GroupSide) -> str:
        """Return why the owner's change of a side is not followed yet, or an empty string."""
        group, inputs = self.group, self._inputs
        if any(state.no_balances for state in side.legs):
            return "a spot leg's venue lists no balance at all; check that account"
        if not self._fresh:
            return "a leg has no current reading"
        if self._has_withdrawal(side) and not self._closing:
            return WITHDRAWN
        change = "no order of the guard and no forced fill explains it"
        grace_s = 0 if self._closing else group.grace_s
        if grace_s is None:
            return f"{change}; match the sides yourself"
        due_s = (group.changed_s or inputs.now_s) + max(grace_s, CONFIRM_S)
        if any(inputs.read_at_s.get(key, inputs.now_s) < due_s for key in self.keys):
            left = duration(max(due_s - inputs.now_s, 1))
            return f"{change}, so the guard follows in {left}; `keeper guard unpair` prevents that"
        if inputs.unread and (left_s := due_s + max(grace_s, RECENT_S) - inputs.now_s) > 0:
            place = f"{min(inputs.unread)}, which has no current reading"
            return f"it may have moved to {place}, so the guard follows in {duration(left_s)}"
        return ""

    def follows(self, side: GroupSide) -> str:
        """Return why the other side may not follow the rest of a side's loss, if that is so."""
        return "" if self._caused(side) else self._wait(side)

    def _gap(self, side: GroupSide, other: GroupSide, change: Decimal) -> _Gap:
        group = self.group
        gap = other.scale - group.excess(other, side, self.band) - side.scale
        gap = max(min(gap, group.recorded_scale(side) - side.scale), ZERO)
        held, added, certain = self._offsets(side)
        if self._closing and group.outside is not None:  # it is meant to leave the other holdings
            held = added
        # Holdings inside the band count only if they are new, and leave nothing to follow.
        is_decisive = change and not self._exceeds_band(side, change - certain)
        if not (self._exceeds_band(side, certain) or is_decisive):
            certain = ZERO
        possible = max(held, added) if self._exceeds_band(side, max(held, added)) else ZERO
        if self._inputs.unread and not change:  # an account that is missing looks like a change
            certain = ZERO

        moved = self._covered(side, change, certain)
        is_move = 0 < change == moved and not self._exceeds_band(side, max(certain - change, ZERO))
        if not self._closing:
            moved = max(moved, self._covered(side, gap, certain))
        # What a cause has opened is followed at once, also beside a change by the owner.
        unmatched = change and min(
            change, gap - max(self._caused(side) - self._caused(other), ZERO)
        )
        offsets = max(moved, self._covered(side, unmatched, possible), ZERO)
        outside = self._outside if held else added * side.declared
        return _Gap(moved, offsets, max(unmatched - offsets, ZERO), outside, is_move)

    def _with_hold(self, side: GroupSide, gap: _Gap) -> GroupSide:
        is_empty = any(state.no_balances for state in side.legs)
        wait = self._wait(side) if gap.exposed or is_empty else ""
        if not (held := gap.offset + (gap.exposed if wait else ZERO)):
            return side
        self.is_offset = not wait
        self.reason = wait or self._offset_text(gap.outside + side.held * side.declared)
        return GroupSide(side.legs, side.held + held, side.moved + gap.moved)

    def counted(self, group: HedgeGroup, *, recorded: bool) -> HedgeGroup:
        """Note the causes that the scales include, while neither side has anything to follow.

        `recorded` is set if this plan has changed the record, which shows that their fills are in.
        """
        now_s = self._inputs.now_s

        def is_included(cause: Cause) -> bool:
            if cause.ended_s is None:  # a loan's sale fills whole, and then waits for confirmations
                account = self._accounts[cause.state.leg.account]
                return recorded and isinstance(account.state, Position)
            if self._fresh and self.is_offset and not cause.is_own:
                return True  # only the owner can remove the offset, so the grace period applies
            wait_s = RECENT_S if cause.state.obstacle and cause.state.size else SETTLED_S
            return recorded or (self._fresh and abs(now_s - cause.ended_s) > wait_s)

        rest = [cause for cause in self.uncounted if not is_included(cause)]
        if len(rest) == len(self.uncounted):
            return group
        at_s = max(min([now_s, *(cause.at_s for cause in rest)]), min(group.counted_s, now_s))
        ids = {cause.id for cause in self._recent} - {cause.id for cause in rest}
        return structs.replace(group, counted_s=at_s, counted=tuple(sorted(ids)))
