"""Give each leg the limit price and the largest size of its next order. No I/O.

A leg's *reference price* is the median price of the group's other legs, times its *basis*: the
smallest gap to them that has lasted. A staked or wrapped token is no reference for
the asset itself, because it can depeg.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from statistics import median

from msgspec import structs

from keeper.common.units import PPM
from keeper.guard.margin import rule
from keeper.guard.margin.group_status import HedgeInputs
from keeper.guard.margin.groups import GroupLeg, GroupSide, HedgeGroup, LegState, leg_states
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.trigger import REDUCE_STEP, distance_at, health_at
from keeper.guard.planner import PlannedAccount
from keeper.guard.port import AccountState, FundingSource
from keeper.guard.portfolio.view import micro
from keeper.venues.margin_account import ONE, ZERO, price_text

BASIS_S, BASIS_STEP = 12, Decimal("0.001")
"""A basis is corrected once a smaller gap has held this long, because readings are seconds apart,
and by at least this step, because each correction is stored."""


def worse(state: LegState, price: Decimal, cost: Decimal) -> Decimal:
    """Return a price that is worse by a fraction for an order that reduces a leg."""
    return price * (1 + cost if state.buys else 1 - cost)


def loss(state: LegState, price: Decimal, reference: Decimal) -> Decimal:
    """Return the fraction by which a price is worse than another for such an order."""
    return price / reference - 1 if state.buys else 1 - price / reference


def stricter(state: LegState, *limits: Decimal) -> Decimal:
    """Return the limit that accepts the fewest prices."""
    return min(limits) if state.buys else max(limits)


def depth_within(state: LegState, limit: Decimal) -> int | None:
    """Return the µUSD of one slice with a limit price; None if the book is unknown."""
    if state.book is None:
        return None
    ratio, levels = state.leg.ratio, state.book.levels(buy=state.buys)
    if not levels:
        return 0
    near = stricter(state, limit * ratio, worse(state, levels[0][0], rule.SLICE_DEPTH))
    within, close = (state.book.size_within(one, buy=state.buys) for one in (limit * ratio, near))
    depth = micro(max(close, within * rule.SLICE_SHARE) * state.price * ratio)
    return depth and max(depth, rule.MIN_ORDER)


def _market_price(state: LegState) -> Decimal:
    """Return a leg's price. A closed leg has only that of its book."""
    if state.price or not (state.book and state.book.bids and state.book.asks):
        return state.price
    return (state.book.bids[0][0] + state.book.asks[0][0]) / 2 / state.leg.ratio


def _swing_cost(states: Sequence[LegState], inputs: HedgeInputs) -> Decimal:
    accounts = (inputs.readings[state.leg.account].state for state in states)
    swing = max((state.swing for state in accounts if isinstance(state, MarginState)), default=0)
    return rule.MAX_COST + min(Decimal(swing) * rule.COST_PER_SWING, rule.MAX_SWING_COST)


def _with_basis(leg: GroupLeg, seen: Decimal, now_s: int) -> GroupLeg:
    """Take the first basis that is seen, and later any that stays nearer to 1."""
    baseline, seen = leg.baseline, round(seen, 6)
    if not baseline.basis:
        return leg.with_baseline(basis=seen) if abs(seen - 1) <= rule.PRICE_TOLERANCE else leg
    nearer = sorted((baseline.basis, seen, ONE))[1]
    if abs(nearer - baseline.basis) < BASIS_STEP:
        return leg.with_baseline(nearer=ZERO) if baseline.nearer else leg
    if not baseline.nearer:
        return leg.with_baseline(nearer=nearer, nearer_s=now_s)
    lasting = sorted((baseline.basis, baseline.nearer, nearer))[1]
    if abs(now_s - baseline.nearer_s) < BASIS_S:
        return leg.with_baseline(nearer=lasting)
    return leg.with_baseline(basis=lasting, nearer=ZERO)


def _priced(
    state: LegState, legs: Sequence[LegState], inputs: HedgeInputs, stated: Decimal
) -> LegState:
    """Return a leg with its prices. `stated` is the cost per dollar that a closing allows."""
    if not state.value:
        return state
    others = [
        other
        for other in legs
        if other is not state
        and other.leg.account in inputs.fresh
        and (state.leg.asset or not other.leg.asset)
        and _market_price(other)
    ]
    markets = [other for other in others if _is_market(other, inputs)] or others
    leg, limit = state.leg, worse(state, state.price, max(_swing_cost([state], inputs), stated))
    if not (markets or leg.asset) and abs(inputs.now_s - leg.baseline.awaited_s) > rule.RECENT_S:
        leg = leg.with_baseline(awaited=ZERO)  # only a token that can depeg waits for an old price
    reference = median(map(_market_price, markets)) if markets else leg.baseline.awaited
    # If the reference is the newer reading, a gap may be a move that the leg does not show yet.
    is_judged = bool(leg.baseline.awaited) or all(
        inputs.read_at_s.get(other.leg.account, 0) <= inputs.read_at_s.get(leg.account, 0)
        for other in markets
    )
    own_limit, off_price, fair = limit, "", state.price
    if reference:
        if markets and leg.account in inputs.fresh:
            leg = _with_basis(leg, state.price / reference, inputs.now_s)
        # A premium that disappears, as that of a dated future, is no loss.
        known = leg.baseline.basis or ONE
        usual = reference * (max(known, ONE) if state.buys else min(known, ONE))
        # An account's swing is that of what it holds, so it includes the depeg of its own tokens.
        depegs = leg.account if leg.asset else None
        held = [other for other in markets if other.price and other.leg.account != depegs]
        cost = max(_swing_cost(held, inputs), stated)
        if not all(_is_market(one, inputs) for one in (state, *markets)):
            cost += rule.PRICE_TOLERANCE
        else:  # two legs that are each other's reference share their gap
            fair = usual if leg.asset else (usual + state.price) / 2
        limit = stricter(state, limit, worse(state, usual, cost))
        if is_judged and loss(state, state.price, usual) >= cost:
            off_price = (
                f"its price is {loss(state, state.price, reference):.0%}"
                f" {'above' if state.buys else 'below'} the other legs'"
                f" {'price' if markets else 'last price'}"
            )
        if markets and off_price:
            leg = leg.with_baseline(awaited=reference, awaited_s=inputs.now_s)
        elif leg.baseline.awaited and not off_price:
            leg = leg.with_baseline(awaited=ZERO)
    depth = depth_within(state, limit)
    if depth == 0 and not is_judged:
        depth = depth_within(state, own_limit)
    if depth == 0 and not off_price:
        off_price = f"its order book has nothing within ${price_text(limit * leg.ratio)}"
    return replace(
        state, leg=leg, limit=limit, depth=depth, off_price=off_price,
        obstacle=state.obstacle or off_price, fair=stricter(state, state.price, fair),
    )  # fmt: skip


def _is_market(state: LegState, inputs: HedgeInputs) -> bool:
    return isinstance(inputs.readings[state.leg.account].state, MarginState)


def _stated_cost(group: HedgeGroup, legs: Sequence[LegState], inputs: HedgeInputs) -> Decimal:
    """Return a closing's cost limit as a fraction of the legs at their largest; 0 without one."""
    if (limit := inputs.cost_limits.get(group.id)) is None:
        return ZERO
    size = sum((abs(leg.size) * leg.ratio for leg in group.legs), ZERO) * group.peak_ppm / PPM
    value = micro(size * max(state.price for state in legs))
    return min(Decimal(limit.amount) / value, rule.PRICE_TOLERANCE) if value else ZERO


def priced_sides(
    group: HedgeGroup, accounts: Mapping[bytes, PlannedAccount], inputs: HedgeInputs
) -> tuple[HedgeGroup, GroupSide, GroupSide]:
    """Return a group with what its prices have shown, and its long and its short side."""
    legs = []
    for state in leg_states(group, accounts):
        reading = inputs.readings.get(state.leg.account)
        book = reading.books.get(group.source_id(state.leg)) if reading else None
        legs.append(replace(state, book=book) if book else state)
    stated = _stated_cost(group, legs, inputs)
    priced = [_priced(state, legs, inputs, stated) for state in legs]
    learnt = {old.leg: new.leg for old, new in zip(legs, priced, strict=True) if old.leg != new.leg}
    if learnt:
        group = structs.replace(group, legs=tuple(learnt.get(leg, leg) for leg in group.legs))
    long, short = ([one for one in priced if one.buys is buys] for buys in (False, True))
    price = max(priced, key=lambda state: state.value).price
    if price and abs(group.last_price / price - 1) > rule.PRICE_TOLERANCE:
        group = structs.replace(group, last_price=price)
    return group, GroupSide(long), GroupSide(short)


def least_reduction(account: AccountState, source: FundingSource) -> int:
    """Return the µUSD to close so that liquidation is not imminent; 0 if it is not."""
    imminent = distance_at(account.rule.unwind_below_ppm) * rule.IMMINENT_SHARE
    if account.health_ppm >= max(health_at(imminent), PPM):
        return 0
    return account.needs(source, health_at(float(imminent) + REDUCE_STEP))


def rescue_limit(
    state: LegState, account: AccountState, amount: int, inputs: HedgeInputs
) -> Decimal:
    """Return the limit of an order that reduces a leg for its own account's sake.

    If liquidation is imminent, the order may pay more than the ordinary limit around the leg's own
    price, at which it would be liquidated too. Each dollar that it closes may pay its share of the
    liquidation's cost, so all such orders together pay at most that cost in addition. It stays
    short of the price at which closing would bring the liquidation nearer.
    """
    if state.source is None or not least_reduction(account, state.source):
        return state.limit
    share = Decimal(account.at_stake) / account.debt
    ordinary = min(_swing_cost([state], inputs), distance_at(account.health_ppm))
    cost = min(Decimal(account.at_stake) / amount, ordinary + share)
    wide = worse(state, state.price, max(cost, ZERO))
    return max(state.limit, wide) if state.buys else min(state.limit, wide)
