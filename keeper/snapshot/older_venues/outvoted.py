"""Compute what an owner gains when its venue liquidates it at an outvoted feed.

    each view in which an award is valid ─▶ AwardPrices
    a final execution at an outvoted answer ─▶ a debt (older_venues/outvoted_charges.py)

The rules do not learn when an award was executed. They therefore compare with the agreed price that
was best for the owner until the last keeper's turn ended and the other feeds had time to follow.

The venue logs no price, but its bonus is a known share of the closed value. That shows whether it
used an outvoted answer, or one from after the feed resumed.
"""

from dataclasses import dataclass, replace

from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, ChainId
from keeper.contracts.records.awards import Execution
from keeper.margin.feeds import MAX_DELAY_S, NOISE_PPM
from keeper.snapshot import clock
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target, final_size
from keeper.snapshot.decisions import AgreedPrice, Context

ROUNDING_UUSD = 2
"""The venue rounds the closed value, and then the bonus."""


@dataclass(frozen=True, slots=True)
class AwardPrices:
    """The prices of the views in which an award was valid.

    Args:
        side: 1 for a long position, and -1 for a short one.
        agreed_e8: the agreed price that was best for the owner.
        low_e8, high_e8: the range of the venue's outvoted answers that were better still, or 0.
        may_have_worked: whether one of the views showed no such answer.
        followed_at: when the other feeds would have followed the first one, on the chain's clock.
    """

    side: int
    agreed_e8: int
    low_e8: int = 0
    high_e8: int = 0
    may_have_worked: bool = False
    followed_at: int = 0

    @property
    def was_outvoted(self) -> bool:
        """Whether a view showed an outvoted answer that favours the owner."""
        return self.high_e8 > 0

    def favours_owner(self, answer_e8: int, least_ppm: int) -> bool:
        """Return whether an answer beats the agreed price by more than a share of it."""
        return self.side * (answer_e8 - self.agreed_e8) * PPM > self.agreed_e8 * least_ppm


def first_prices(context: Context, task: LiquidationTask) -> AwardPrices | None:
    """Return the record for a new award, or None if its owner is never charged."""
    if task.pool or context.network.contracts_on(task.target.chain).award_names_price:
        return None
    side = 1 if final_size(context, task.target) > 0 else -1
    prices = AwardPrices(side=side, agreed_e8=context.prices[task.target.market].price_e8)
    return with_view(context, task.target, prices, is_overdue=False)


def with_view(
    context: Context, target: Target, prices: AwardPrices, *, is_overdue: bool
) -> AwardPrices:
    """Return the record after a view. An overdue award keeps its agreed price."""
    price = context.prices[target.market]
    if prices.was_outvoted and price.in_doubt and price.other_e8:
        return prices  # a feed is missing, so the outvoted answer may be one of the middle two
    if not (prices.was_outvoted and is_overdue):
        best_e8 = _best_price(prices.side, price, prices.agreed_e8)
        if best_e8 != prices.agreed_e8:
            prices = replace(prices, agreed_e8=best_e8)
    elif prices.may_have_worked:
        return prices  # a further answer may have been right when the venue used it
    answer_e8 = _gap_answer(price, target.chain) if price.gaps else None
    if answer_e8 is None or not prices.favours_owner(answer_e8, NOISE_PPM):
        return prices if prices.may_have_worked else replace(prices, may_have_worked=True)
    if not prices.was_outvoted:
        delay = clock.duration(context, target.chain, MAX_DELAY_S)
        prices = replace(prices, followed_at=clock.now_on(context, target.chain) + delay)
    low_e8 = min(prices.low_e8 or answer_e8, answer_e8)
    return replace(prices, low_e8=low_e8, high_e8=max(prices.high_e8, answer_e8))


def advantage(
    context: Context, task: LiquidationTask, prices: AwardPrices, execution: Execution
) -> int:
    """Return the µUSD by which an execution left its owner better off than the agreed price."""
    venue_value = _outvoted_value(context, task, prices, execution)
    if not venue_value:
        return 0
    agreed_value = _value(context, task.target, execution.size, prices.agreed_e8)
    agreed_bonus = execution.bonus * agreed_value // venue_value
    return max(0, prices.side * (venue_value - agreed_value) - (execution.bonus - agreed_bonus))


def expected_advantage(context: Context, task: LiquidationTask, prices: AwardPrices) -> int:
    """Return the least `advantage` of a whole award whose feed was outvoted in every view."""
    difference = _value(context, task.target, task.size, _worst_answer(prices) - prices.agreed_e8)
    return max(0, prices.side * difference - difference * task.bonus_ppm // PPM)


def _outvoted_value(
    context: Context, task: LiquidationTask, prices: AwardPrices, execution: Execution
) -> int | None:
    """Return the closed µUSD at the venue's price, or None if that may not have been outvoted."""
    if not prices.was_outvoted:
        return None
    target = task.target

    def value_at(price_e8: int) -> int:
        return _value(context, target, execution.size, price_e8)

    if context.network.contracts.award_names_bonus and task.bonus_ppm:
        implied = execution.bonus * PPM // task.bonus_ppm
        nearest = min(max(implied, value_at(prices.low_e8)), value_at(prices.high_e8))
        if abs(nearest * task.bonus_ppm // PPM - execution.bonus) <= ROUNDING_UUSD:
            return nearest
        agreed = value_at(prices.agreed_e8)
        if abs(implied - agreed) * PPM <= agreed * context.parameters.breakers.confidence_ppm:
            return None  # on a fast chain, members may not have read the new round yet
    # The bonus shows no price: contracts of version 1 choose its rate, and later ones cap it.
    is_still_outvoted = _gap_answer(context.prices[target.market], target.chain) is not None
    if is_still_outvoted and not prices.may_have_worked:
        return value_at(_worst_answer(prices))
    return None


def _gap_answer(price: AgreedPrice, chain: ChainId) -> int | None:
    return next((gap.price_e8 for gap in price.gaps if gap.chain == chain), None)


def _best_price(side: int, price: AgreedPrice, earlier_e8: int) -> int:
    """Return the best price for an owner. Of an even number of feeds, both middle ones count."""
    candidates = earlier_e8, price.price_e8, price.other_e8 or price.price_e8
    return max(candidates) if side > 0 else min(candidates)


def _worst_answer(prices: AwardPrices) -> int:
    return prices.low_e8 if prices.side > 0 else prices.high_e8


def _value(context: Context, target: Target, size: int, price_e8: int) -> int:
    decimals = context.parameters.margin.market_of[target.market].decimals
    divisor: int = 10 ** (decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
    return size * price_e8 // divisor
