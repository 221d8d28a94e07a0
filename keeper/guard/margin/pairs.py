"""Define hedged pairs, and add the actions that keep their legs equal to the guard's plan. No I/O.

A pair is a long and a short (its legs) in one asset. A leg's *scale* is its size relative to the
declared size. The *open delta* is the value by which the legs differ. A pair is matched while that
is within its *band*, the tolerance.

1. A margin account is reduced only if it is a leg of a pair, and only up to the pair's limit.
2. If a leg has shrunk since the pair was last matched, the other leg is reduced to the same scale.
   The sizes come from readings, so partial fills, deleveraging and liquidations need no own rules.
3. If a leg has only grown, the guard reports the open delta and sends no order.
4. Where the owner allows it, the winning leg's profit is withdrawn for the losing one.

A leg that is a loan is reduced by an unwind: a sale of its collateral under an order that the owner
signed. A hedge order is such an order that may also sell beyond the debt.

A source is one way to help an account, and a rescue is one use of it. `micro` converts dollars to
µUSD, or a fraction to ppm. An unwind applies only below the health factor `below_ppm`, which is
`NO_DEBT`, the highest value, if its order has no such limit.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal

import msgspec

from keeper.common.units import PPM
from keeper.guard.formatting import NO_DEBT, USD, approx_dollars, percent, ratio
from keeper.guard.history import DAY_S
from keeper.guard.margin.state import margin_account_of
from keeper.guard.planner import ANY_OWN_FUNDS, AccountPlan, Action, PlannedAccount, plan
from keeper.guard.port import AccountReading, FundingSource
from keeper.guard.portfolio.view import micro, size_text
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.venues.margin_account import ZERO

TRADER_GRACE_S = 6
"""A change that the guard did not cause must last this long. The trader's own program may be
about to change the other leg."""
RECENT_S = 120
"""A leg that shrinks within this time after a reduction is taken to shrink because of it."""
SHRUNK_PPM = 10
"""The smallest change of scale that counts as a change."""
SELLABLE_PPM = 800_000
"""The guard warns if one sale under a hedge order covers less than this part of a leg. The rest,
which the slippage limit or an old quote leaves unsold, takes a second sale."""
MIN_ORDER = 11 * USD
MIN_WITHDRAWAL = 50 * USD


class PairLeg(msgspec.Struct, frozen=True):
    """A guarded account's key and venue, and its signed size when the pair was declared."""

    account: bytes
    venue: str
    size: Decimal


class Pair(msgspec.Struct, frozen=True):
    """Two opposite positions in one underlying.

    Args:
        id: random bytes.
        underlying: the asset.
        legs: the long and the short.
        band: the open delta that is tolerated, in µUSD.
        max_reduce_ppm: the part of its largest size that the guard may close in all.
        matched_ppm, peak_ppm: its scale when it was last matched, and the largest such scale.
        reduced_ppm: the sum of the scale that the guard has closed.
    """

    id: bytes
    underlying: str
    legs: tuple[PairLeg, PairLeg]
    band: int
    max_reduce_ppm: int = PPM
    matched_ppm: int = PPM
    peak_ppm: int = PPM
    reduced_ppm: int = 0

    @property
    def name(self) -> str:
        """The venues and the asset of both legs, for display."""
        return " / ".join(f"{leg.venue}:{self.underlying}" for leg in self.legs)


@dataclass(frozen=True, slots=True)
class PairStatus:
    """A pair after one plan.

    Args:
        pair: with the record of its scale brought up to date.
        delta: the value of the unmatched size in µUSD; positive if it is long.
        open_since_s: since when the delta has been outside the band; None while it is inside.
        text: a clause about the open delta, or an empty string.
        cannot_reduce_reason: why a leg could not follow the other one, or an empty string.
        is_rebalancing: the guard is closing the delta, or is about to.
    """

    pair: Pair
    delta: int = 0
    open_since_s: int | None = None
    text: str = ""
    cannot_reduce_reason: str = ""
    is_rebalancing: bool = False


@dataclass(frozen=True, slots=True)
class HedgeInputs:
    """What the pairs need besides the planner's input.

    Args:
        now_s: unix seconds.
        readings: by account key, with the reductions and withdrawals that its venue offers.
        fresh: the accounts whose reading is current.
        rescues: all recorded ones.
        open_since_s: by pair id, from the previous `PairStatus`.
    """

    now_s: int
    readings: Mapping[bytes, AccountReading]
    fresh: Collection[bytes]
    rescues: Collection[Rescue] = ()
    open_since_s: Mapping[bytes, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _LegState:
    """A leg now. One that was never read is assumed to have kept its size."""

    leg: PairLeg
    scale: Decimal
    price: Decimal = ZERO
    lot: Decimal = ZERO

    def value(self, scale: Decimal) -> int:
        return micro(scale * abs(self.leg.size) * self.price)


def _leg_states(pair: Pair, accounts: Mapping[bytes, PlannedAccount]) -> list[_LegState]:
    sides = []
    for leg in pair.legs:
        account = (
            margin_account_of(accounts[leg.account].state) if leg.account in accounts else None
        )
        if account is None:
            sides.append(_LegState(leg, Decimal(pair.matched_ppm) / PPM))
            continue
        holdings = [
            holding for holding in account.holdings if holding.underlying == pair.underlying
        ]
        price_and_lot = (
            (holdings[0].price, max(holding.lot for holding in holdings)) if holdings else ()
        )
        sides.append(_LegState(leg, account.size_of(pair.underlying) / leg.size, *price_and_lot))
    return sides


def _reduction(pair: Pair, account: PlannedAccount) -> FundingSource | None:
    unwinds = (source for source in account.sources if source.method is RescueMethod.UNWIND)
    return next((unwind for unwind in unwinds if unwind.underlying in (pair.underlying, "")), None)


def _within_pair_limit(pair: Pair, side: _LegState, source: FundingSource) -> FundingSource:
    """Return a reduction within what is left of the pair's limit."""
    unrecorded = max(pair.matched_ppm - micro(side.scale), 0)
    left = pair.max_reduce_ppm * pair.peak_ppm // PPM - pair.reduced_ppm - unrecorded
    capacity = side.value(Decimal(left + SHRUNK_PPM) / PPM)
    if capacity < min(MIN_ORDER, source.capacity):
        reason = (
            f"the pair's limit of {percent(pair.max_reduce_ppm)} is used up;"
            " `keeper guard pair` renews it"
        )
        return replace(source, unusable=source.unusable or reason)
    return replace(source, capacity=min(source.capacity, capacity))


def plan_hedged(
    accounts: Mapping[bytes, PlannedAccount],
    reserves: Mapping[str, int],
    pairs: Sequence[Pair],
    hedge_inputs: HedgeInputs,
) -> tuple[dict[bytes, PlannedAccount], dict[bytes, AccountPlan], list[PairStatus]]:
    """Plan for all accounts; return the planner's inputs, the decisions, and the pairs' statuses.

    The `sources` of `accounts` include their reductions. Those outside any pair are dropped.
    `reserves` are the keeper's balances that the accounts share, in µUSD.
    """
    inputs, all_sides = dict(accounts), [_leg_states(pair, accounts) for pair in pairs]
    paired = {
        (side.leg.account, pair.underlying): (pair, side)
        for pair, sides in zip(pairs, all_sides, strict=True)
        for side in sides
    }
    for key, account in accounts.items():
        if reductions := {reduction.id for reduction in hedge_inputs.readings[key].reductions}:
            sources = [
                _within_pair_limit(*paired[key, source.underlying], source)
                if source.id in reductions
                else source
                for source in account.sources
                if source.id not in reductions or (key, source.underlying) in paired
            ]
            inputs[key] = replace(account, sources=sources)
    decisions = dict(zip(inputs, plan(list(inputs.values()), reserves), strict=True))
    statuses = []
    for pair, sides in zip(pairs, all_sides, strict=True):
        statuses.append(_match_legs(pair, sides, accounts, decisions, hedge_inputs))
        if all(leg.account in hedge_inputs.fresh for leg in pair.legs):
            for winner, loser in (pair.legs, pair.legs[::-1]):
                _move_profit(winner, loser, accounts[loser.account], decisions, hedge_inputs)
    return inputs, decisions, statuses


def _prepend_action(decisions: dict[bytes, AccountPlan], key: bytes, action: Action) -> None:
    decision = decisions[key]
    decisions[key] = replace(decision, actions=(action, *decision.actions), why=action.why)


def _obstacle(pair: Pair, side: _LegState, account: PlannedAccount | None) -> str:
    """Return why a leg cannot be reduced now, or an empty string."""
    if account is None:
        return "it has not been read"
    source = _reduction(pair, account)
    if source is None:
        return "it has no unwind order; see `keeper guard order --hedge`"
    if not source.unusable and NO_DEBT > source.below_ppm <= account.state.health_ppm:
        return (
            f"its unwind order applies only below a health factor of {ratio(source.below_ppm)};"
            " sign one with `keeper guard order --hedge`"
        )
    return source.unusable


def _loan_limit(pair: Pair, side: _LegState, account: PlannedAccount) -> str:
    """Return why a loan with a usable order could follow only a part of the way, if that is so."""
    source, value = _reduction(pair, account), side.value(side.scale)
    if source is None or not source.threshold_ppm:  # only a loan has a liquidation threshold
        return ""
    if source.below_ppm < NO_DEBT:
        return (
            f"its unwind order sells at most {approx_dollars(min(source.capacity, value))} of its"
            f" {approx_dollars(value)}, and only below a health factor of"
            f" {ratio(source.below_ppm)}, so"
            " the rest could be left unhedged; sign one with `keeper guard order --hedge`"
        )
    if source.capacity * PPM < value * SELLABLE_PPM:
        return (
            f"its unwind order can sell only {approx_dollars(source.capacity)} of its"
            f" {approx_dollars(value)}"
            " now, because of its limits, the pools' depth, or a debt in another token"
        )
    return ""


def _match_legs(
    pair: Pair,
    sides: Sequence[_LegState],
    accounts: Mapping[bytes, PlannedAccount],
    decisions: dict[bytes, AccountPlan],
    hedge_inputs: HedgeInputs,
) -> PairStatus:
    keys, now_s = [leg.account for leg in pair.legs], hedge_inputs.now_s
    small, large = sorted(sides, key=lambda side: side.scale)
    gap = large.scale - small.scale
    price = large.price or small.price
    delta = micro(gap * large.leg.size * price)
    fresh = all(key in hedge_inputs.fresh for key in keys)
    caused_by_guard = any(
        rescue.method is RescueMethod.UNWIND
        and rescue.account in keys
        and rescue.state in (RescueState.OPEN, RescueState.DONE)
        and now_s - (rescue.ended_s or now_s) < RECENT_S
        for rescue in hedge_inputs.rescues
    )
    obstacles = [(side, _obstacle(pair, side, accounts.get(side.leg.account))) for side in sides]
    cannot_reduce_reason = "; ".join(
        f"{side.leg.venue} cannot {'' if obstacle else 'fully '}follow its partner: {text}"
        for side, obstacle in obstacles
        if side.scale > 0
        and (text := obstacle or _loan_limit(pair, side, accounts[side.leg.account]))
    )
    if abs(delta) <= max(pair.band, MIN_ORDER, micro(max(small.lot, large.lot) * price)):
        scale = max(micro(small.scale), 0)
        if fresh and abs(scale - pair.matched_ppm) >= SHRUNK_PPM:
            closed = max(pair.matched_ppm - scale, 0) if caused_by_guard else 0
            pair = msgspec.structs.replace(
                pair, matched_ppm=scale, peak_ppm=max(pair.peak_ppm, scale),
                reduced_ppm=pair.reduced_ppm + closed,
            )  # fmt: skip
        return PairStatus(pair, delta, cannot_reduce_reason=cannot_reduce_reason)
    since_s, key = hedge_inputs.open_since_s.get(pair.id, now_s), large.leg.account
    size = size_text(gap * large.leg.size, pair.underlying)
    text = f"the pair {pair.name} has an open delta of {size} ({approx_dollars(abs(delta))})"
    cause = next(text for side, text in obstacles if side is large)
    if micro(small.scale) > pair.matched_ppm - SHRUNK_PPM or large.scale <= 0:
        cause = "it has grown, and the guard never changes a position for that"
    elif not fresh:
        cause = "a leg has no current reading"
    if cause:
        return PairStatus(
            pair, delta, since_s, f"{text}; {large.leg.venue} is left as it is: {cause}"
        )
    account, source = accounts[key], _reduction(pair, accounts[key])
    assert source is not None
    # `acting`: a repayment or an unwind of the account is still pending.
    busy = account.usage.acting or any(
        action.source.method is not RescueMethod.TRANSFER for action in decisions[key].actions
    )
    if not busy and (caused_by_guard or now_s - since_s >= TRADER_GRACE_S):
        amount = large.value(large.scale - max(small.scale, ZERO))
        if source.threshold_ppm:  # a loan's amount is what the sale raises
            amount = amount * PPM // (PPM + source.cost_ppm)
        amount = min(amount, source.capacity)
        reason = (
            f"{text}: close {approx_dollars(amount)} at {large.leg.venue} to match the other leg"
        )
        _prepend_action(decisions, key, Action(source, amount, reason))
    return PairStatus(
        pair, delta, since_s, f"{text}; {large.leg.venue} is being reduced", is_rebalancing=True
    )


def _move_profit(
    winner: PairLeg,
    loser: PairLeg,
    account: PlannedAccount,
    decisions: dict[bytes, AccountPlan],
    hedge_inputs: HedgeInputs,
) -> None:
    """Withdraw what the losing leg will need and the reserves do not have, within the daily cap."""
    offer = hedge_inputs.readings[winner.account].withdrawals.get(loser.venue.partition("/")[0])
    if offer is None or offer.source.unusable or decisions[winner.account].actions:
        return
    earlier = [
        rescue
        for rescue in hedge_inputs.rescues
        if rescue.outgoing  # a withdrawal of profit
        and rescue.venue == winner.venue.partition("/")[0]
    ]
    pause_s = RECENT_S if earlier and earlier[-1].state is RescueState.FAILED else TRADER_GRACE_S
    if any(
        withdrawal.state is RescueState.OPEN or hedge_inputs.now_s - withdrawal.ended_s < pause_s
        for withdrawal in earlier
    ):
        return
    spent = sum(
        withdrawal.amount
        for withdrawal in earlier
        if hedge_inputs.now_s - withdrawal.began_s < DAY_S
        and (withdrawal.state is RescueState.DONE or withdrawal.missing)  # it may have left
    )
    pending = [action for decision in decisions.values() for action in decision.actions]
    spent += sum(action.amount for action in pending if action.source.id == offer.source.id)
    state = account.state
    # `level` is the health factor below which the guard acts if funds take this long to arrive.
    # It then restores `step_ppm` more than that. `needs` returns the µUSD that this takes from any
    # of the keeper's own funds.
    level = state.rule.level(offer.source.seconds)
    needed = (
        state.needs(ANY_OWN_FUNDS, level + state.rule.step_ppm) - decisions[loser.account].available
    )
    amount = min(needed, offer.source.capacity, offer.daily_limit - spent)
    if state.health_ppm < level and amount >= MIN_WITHDRAWAL:
        reason = (
            f"the health factor at {loser.venue} is {ratio(state.health_ppm)}, below"
            f" {ratio(level)}: withdraw {approx_dollars(amount)} of profit at {winner.venue} for it"
        )
        _prepend_action(decisions, winner.account, Action(offer.source, amount, reason))
