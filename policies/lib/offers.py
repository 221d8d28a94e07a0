"""Find the most profitable liquidation of one account. Each candidate is an offer.

    perp     close the least notional that restores health, and earn a bonus on it
    lending  repay the least debt that restores health, seize collateral and sell it;
             there is one offer per collateral and per point of its depth curve

A larger liquidation is not always better, because beyond some depth the sale costs more than the
bonus. Every breakpoint of the depth curve is therefore tried.

The liquidation policies bid on the best offer. A depth curve gives a sale's price impact by size. A
`Term` holds a venue's parameters for one collateral or market: its bonus and threshold, its dust
limit (`min_left`), the most that one call may repay (`cover`) and the collateral that the venue can
pay out (`room`). A task's `loan` is the available flash loan, and `close_ppm` its close factor.
`loan_ppm` is that loan's fee, and a term's `fee_ppm` is the protocol's share of the bonus.
A task's `min_left` is the dust limit of the debt or position. An account's `requirement` is its
maintenance margin. `Wide` marks a 128-bit integer.
"""

from collections.abc import Mapping, Sequence

import msgspec

from keeper.common.units import PPM, ceil_div, symbol_text
from policies.interface.decisions import PlanStep
from policies.interface.legs import COLLATERAL, DEBT, PERP, Account, Leg
from policies.interface.units import Wide
from policies.interface.view import Depth, Price, Task, Term
from policies.lib import sizing
from policies.lib.view_index import ViewIndex, is_lending, own_funds_needed

MIN_OUTPUT_PPM = 995_000
"""A sale's minimum output, as a share of the depth curve's quote."""
MAX_SHARED_IMPACT_PPM = 44_000
"""The most that a sale loses with a price gap, or behind the others of its view. With the margin
above, it stays within the 5 % at which the keeper refuses a sale."""
Sold = Mapping[tuple[int, bytes, bytes], int]
"""By chain, sold asset and bought asset: an amount that other liquidations sell."""


class OfferLimits(msgspec.Struct, frozen=True):
    """The operator's limits.

    Args:
        target_ppm: health to restore.
        max_impact_ppm: largest price impact of one sale, beyond its curve's price gap.
        value: µUSD that may still be closed in this market, or None for no cap.
        funds: the free balance of the debt asset, or None if nothing is repaid.
        close_most: close the maximum that the venue allows, even beyond the target.
        sold: the sales of earlier offers on this view, which use up the depth curves.
    """

    target_ppm: int
    max_impact_ppm: int
    value: int | None = None
    funds: int | None = None
    close_most: bool = False
    sold: Sold = {}


class CloseOffer(msgspec.Struct, frozen=True):
    """A possible liquidation: its size in the market's unit, and its value in µUSD.

    `gross` is its profit in µUSD before gas and the bid.
    """

    value: int
    size: int
    gross: int
    steps: tuple[PlanStep, ...]
    description: str


def best_offer(
    index: ViewIndex, task: Task, account: Account, legs: list[Leg], limits: OfferLimits
) -> CloseOffer | str:
    """Return the most profitable offer, or the reason why there is none. Prices must be present."""
    if not task.terms:
        return "the task lists no liquidation terms (bonus and threshold)"
    if is_lending(task):
        return _lending(index, task, legs, limits)
    return _perp(index, task, account, legs, limits)


def _liquidate(task: Task, size: int, collateral: bytes | None = None) -> PlanStep:
    blobs = [("account", task.account), ("market", task.market), ("task", task.task)]
    if collateral is not None:
        blobs.append(("collateral", collateral))
    return PlanStep(
        id="liquidate",
        chain=task.chain,
        kind="liquidate",
        venue=task.venue,
        numbers=(("size", Wide(size)),),
        blobs=tuple(sorted(blobs)),
    )


def _max_close_size(task: Task, position_size: int, price: Price, limits: OfferLimits) -> int:
    allowed = min(int(task.max_size), ceil_div(position_size * task.close_ppm, PPM))
    if limits.value is not None:
        within = sizing.size_within(max(0, limits.value), price.price, price.decimals)
        allowed = min(allowed, within)
    return allowed


def _perp(
    index: ViewIndex, task: Task, account: Account, legs: list[Leg], limits: OfferLimits
) -> CloseOffer | str:
    leg = next((leg for leg in legs if leg.kind == PERP and leg.market == task.market), None)
    if leg is None or leg.size == 0:
        return "the account holds nothing in this market"
    price, term, position_size = index.prices[task.market], task.terms[0], abs(leg.size)
    # A term without a margin rate means that the keepers already agreed on the task's size.
    size_is_agreed = term.threshold_ppm >= PPM
    if not size_is_agreed and account.equity >= account.requirement:
        return "the account is healthy"
    value = sizing.min_close(
        account.equity,
        account.requirement,
        sizing.value_ceil(position_size, price.price, price.decimals),
        term.threshold_ppm,
        term.bonus_ppm,
        limits.target_ppm,
    )
    allowed = _max_close_size(task, position_size, price, limits)
    curves = index.depth.get((task.chain, task.market))
    if curves:
        headroom = max(
            sizing.largest_within(curve.points, limits.max_impact_ppm) for curve in curves
        )
        allowed = min(allowed, headroom)
    target_size = sizing.size_for(value, price.price, price.decimals)
    size = min(
        position_size,
        position_size if limits.close_most or size_is_agreed else target_size,
        allowed,
    )
    size = sizing.whole_if_dust(size, position_size, task.min_left, allowed)
    if size <= 0:
        return "the limits on size, volume, price impact and dust leave nothing to close"
    value = sizing.value_floor(size, price.price, price.decimals)
    return CloseOffer(
        value=value,
        size=size,
        gross=value * term.bonus_ppm // PPM,
        steps=(_liquidate(task, size),),
        description=f"close {size / 10**price.decimals:,.6g} of"
        f" {position_size / 10**price.decimals:,.6g} {symbol_text(task.market)}"
        f" at a health factor of {account.health_ppm // 1_000 / 1_000:.3f}",
    )


def _lending(
    index: ViewIndex, task: Task, legs: list[Leg], limits: OfferLimits
) -> CloseOffer | str:
    terms = {term.asset: term for term in task.terms}
    debt_uusd, weighted_collateral, owed = 0, 0, 0
    for leg in legs:
        price = index.prices[leg.market]
        if leg.kind == DEBT:
            debt_uusd += sizing.value_ceil(leg.size, price.price, price.decimals)
            owed += leg.size if leg.market == task.market else 0
        elif leg.kind == COLLATERAL and leg.market in terms:
            worth = sizing.value_floor(leg.size, price.price, price.decimals)
            weighted_collateral += worth * terms[leg.market].threshold_ppm
    if not owed:
        return "the account owes nothing in this market"
    if weighted_collateral >= debt_uusd * PPM:
        return "the account is healthy"
    allowed = _max_close_size(task, owed, index.prices[task.market], limits)
    if limits.funds is not None:
        allowed = min(allowed, max(limits.funds, task.loan))
        if allowed <= 0:
            return f"no free {symbol_text(task.market)} on chain {task.chain}"
    collateral = [leg for leg in legs if leg.kind == COLLATERAL and leg.market in terms]
    offers = [
        offer
        for leg in collateral
        for offer in _seizures(
            index,
            task,
            leg,
            terms[leg.market],
            limits,
            debt_uusd,
            weighted_collateral,
            owed,
            allowed,
        )
    ]
    if not offers and any(
        (task.chain, leg.market, task.market) in limits.sold for leg in collateral
    ):
        return "this keeper's other sales in this block use up the pools' depth"
    if not offers:
        on_offer = [leg.market for leg in collateral if terms[leg.market].room != 0]
        curves = [curve for asset in on_offer for curve in index.sale_curves(task, asset)]
        if curves and not any(curve.points for curve in curves):
            names = " or ".join(map(symbol_text, on_offer))
            return f"no route that sells {names} for {symbol_text(task.market)} is known"
        return _no_offer_reason(task, [(leg, terms[leg.market]) for leg in collateral])
    return max(offers, key=lambda offer: (offer.gross, offer.description))


def _no_offer_reason(task: Task, collateral: Sequence[tuple[Leg, Term]]) -> str:
    """Return why nothing can be seized and sold."""
    names = ", ".join(symbol_text(leg.market) for leg, term in collateral if term.room == 0)
    if names and all(term.room == 0 for _, term in collateral):
        return f"the venue has no {names} available to pay out"
    if any(term.min_left for _, term in collateral):
        return "every allowed size would leave dust, or exceed the limit on volume or price impact"
    return "no collateral can be seized and sold within the limits on volume and price impact"


def _seizures(
    index: ViewIndex,
    task: Task,
    leg: Leg,
    term: Term,
    limits: OfferLimits,
    debt_uusd: int,
    weighted_collateral: int,
    owed: int,
    allowed: int,
) -> list[CloseOffer]:
    """Return offers against one collateral: at the target size, and at each depth point.

    `owed` is the debt in the task's asset, of which `allowed` may be repaid.
    """
    debt_price, collateral_price = index.prices[task.market], index.prices[leg.market]
    value = sizing.min_repay(
        debt_uusd, weighted_collateral, term.threshold_ppm, term.bonus_ppm, limits.target_ppm
    )

    def repayment_for(seized: int) -> int:
        """Return the debt to repay for a part of the collateral."""
        worth = sizing.value_floor(seized, collateral_price.price, collateral_price.decimals)
        return sizing.size_within(
            worth * PPM // (PPM + term.bonus_ppm), debt_price.price, debt_price.decimals
        )

    if term.cover is not None:
        allowed = min(allowed, term.cover)
    if term.room is not None:
        allowed = min(allowed, repayment_for(term.room))
    full_size = min(owed, repayment_for(leg.size))
    max_partial = full_size
    if task.min_left or term.min_left:
        max_partial = min(owed - task.min_left, repayment_for(max(0, leg.size - term.min_left)))
    target_size = (
        owed if limits.close_most else sizing.size_for(value, debt_price.price, debt_price.decimals)
    )
    size = sizing.without_dust(
        min(target_size, allowed, full_size), full_size, max_partial, allowed
    )
    earlier = limits.sold.get((task.chain, leg.market, task.market), 0)
    # With own funds, the sale is a later transaction, so a part of the bonus stays as a margin.
    with_margin = max(limits.max_impact_ppm, term.bonus_ppm - limits.max_impact_ppm)
    ceiling = with_margin if own_funds_needed(task, size) else PPM
    curves: Sequence[tuple[Depth | None, int]] = [
        (after_sale(curve, earlier), min(_max_loss_ppm(curve, limits), ceiling))
        for curve in index.sale_curves(task, leg.market)
    ] or [(None, 0)]
    offers = []
    for curve, max_loss in curves:
        for point in _repay_sizes(curve, size, debt_price, collateral_price, term, max_loss):
            repay = sizing.without_dust(point, full_size, max_partial, allowed)
            offer = _sale(task, leg, term, (debt_price, collateral_price), curve, repay, max_loss)
            if offer is not None:
                offers.append(offer)
    return offers


def _max_loss_ppm(curve: Depth, limits: OfferLimits) -> int:
    """Return the most that a sale may lose against the oracle: the price gap and its own impact."""
    with_gap = limits.max_impact_ppm + sizing.price_gap_ppm(curve.points)
    return max(limits.max_impact_ppm, min(with_gap, MAX_SHARED_IMPACT_PPM))


def after_sale(curve: Depth, sold: int) -> Depth:
    """Return the curve that remains after an amount was sold."""
    impact = sizing.impact_ppm(curve.points, sold)
    if not sold:
        return curve
    rest = [] if impact is None else [(at, ppm) for at, ppm in curve.points if at > sold]
    # The total loss is size · impact, and the earlier sale has paid its part of it.
    paid = sold * (impact or 0)
    points = [(Wide(at - sold), ceil_div(at * ppm - paid, at - sold)) for at, ppm in rest]
    return msgspec.structs.replace(curve, points=((Wide(1), points[0][1]), *points) if rest else ())


def sale_of(steps: Sequence[PlanStep]) -> tuple[tuple[int, bytes, bytes], int] | None:
    """Return the key in `Sold` and the amount of an offer's sale, if it has one."""
    if steps[-1].kind != "swap":
        return None
    blobs = dict(steps[-1].blobs)
    key = steps[-1].chain, blobs["asset_in"], blobs["asset_out"]
    return key, int(dict(steps[-1].numbers)["amount"])


def in_any_order(
    index: ViewIndex, task: Task, steps: tuple[PlanStep, ...], sold: Sold
) -> tuple[PlanStep, ...]:
    """Return steps whose sale also succeeds if the view's other sales are mined before it.

    `sold` includes this sale.
    """
    sale = sale_of(steps)
    if sale is None or sold.get(sale[0], 0) <= sale[1]:
        return steps
    (key, amount), numbers = sale, dict(steps[-1].numbers)
    impacts = [
        sizing.impact_ppm(after_sale(curve, sold[key] - amount).points, amount)
        for curve in index.sale_curves(task, key[1])
    ]
    impact = min([MAX_SHARED_IMPACT_PPM, *(ppm for ppm in impacts if ppm is not None)])
    price, debt_price = index.prices[key[1]], index.prices[key[2]]
    worth = sizing.value_floor(amount, price.price, price.decimals) * (PPM - impact) // PPM
    out = sizing.size_within(worth, debt_price.price, debt_price.decimals) * MIN_OUTPUT_PPM // PPM
    numbers["least_out"] = Wide(min(numbers["least_out"], out))
    return *steps[:-1], msgspec.structs.replace(steps[-1], numbers=tuple(numbers.items()))


def _repay_sizes(
    curve: Depth | None,
    size: int,
    debt_price: Price,
    collateral_price: Price,
    term: Term,
    max_loss_ppm: int,
) -> list[int]:
    if curve is None:
        return [size]
    max_sale = sizing.largest_within(curve.points, max_loss_ppm)
    repays = {size}
    for seized in {max_sale, *(int(at) for at, _ in curve.points if at <= max_sale)}:
        worth = sizing.value_floor(seized, collateral_price.price, collateral_price.decimals)
        repay_uusd = worth * PPM // (PPM + term.bonus_ppm)
        repays.add(min(size, sizing.size_within(repay_uusd, debt_price.price, debt_price.decimals)))
    return sorted(repays)


def _sale(
    task: Task,
    leg: Leg,
    term: Term,
    pair: tuple[Price, Price],
    curve: Depth | None,
    repay: int,
    max_loss_ppm: int,
) -> CloseOffer | None:
    """Return the offer of one repayment, or None where the sale would move the price too far."""
    debt_price, collateral_price = pair
    if repay <= 0:
        return None
    cost = sizing.value_ceil(repay, debt_price.price, debt_price.decimals)
    bonus = term.bonus_ppm * (PPM - term.fee_ppm) // PPM
    max_seized = leg.size * (PPM + bonus) // (PPM + term.bonus_ppm)
    seized_value = cost * (PPM + bonus) // PPM
    seized = min(
        max_seized,
        sizing.size_within(seized_value, collateral_price.price, collateral_price.decimals),
    )
    worth = sizing.value_floor(seized, collateral_price.price, collateral_price.decimals)
    steps = [_liquidate(task, repay, leg.market)]
    loss = 0
    if curve is not None:
        impact = sizing.impact_ppm(curve.points, seized)
        if impact is None or impact > max_loss_ppm:
            return None
        loss = ceil_div(worth * impact, PPM)
        out = sizing.size_within(worth - loss, debt_price.price, debt_price.decimals)
        min_out = out * MIN_OUTPUT_PPM // PPM
        steps.append(
            PlanStep(
                id="swap",
                chain=task.chain,
                kind="swap",
                venue=curve.venue,
                numbers=(("amount", Wide(seized)), ("least_out", Wide(min_out))),
                blobs=(("asset_in", leg.market), ("asset_out", task.market)),
                needs=("liquidate",),
            )
        )
    flash_loan_fee = 0 if own_funds_needed(task, repay) else ceil_div(cost * task.loan_ppm, PPM)
    return CloseOffer(
        value=cost,
        size=repay,
        gross=worth - loss - cost - flash_loan_fee,
        steps=tuple(steps),
        description=(
            f"repay {repay} {symbol_text(task.market)} for {seized} {symbol_text(leg.market)}"
        ),
    )
