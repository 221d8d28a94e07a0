"""Compute what an owner gains when its venue liquidates it at an outvoted feed (rule set 6).

    an award while the venue's feed favours the owner ─▶ OutvotedFeed, updated until it expires
    its execution is final ─▶ the owner owes its advantage (clearing/outvoted_charges.py)

The rules do not learn when an award was executed. They therefore compare with the agreed price that
was best for the owner while the award was valid, so that no rebound is taken from it.

The venue logs no price, but its bonus is a known share of the closed value. That shows whether it
used an outvoted answer, or one from after the feed resumed.
"""

from dataclasses import dataclass, replace

from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, ChainId
from keeper.contracts.records.awards import Execution
from keeper.snapshot.competition.task import LiquidationTask, Target, final_size
from keeper.snapshot.decisions import AgreedPrice, Context

ROUNDING_UUSD = 2
"""The venue rounds the closed value, and then the bonus."""


@dataclass(frozen=True, slots=True)
class OutvotedFeed:
    """The prices of the views in which an award was valid.

    Args:
        side: 1 for a long position, and -1 for a short one.
        agreed_e8: the agreed price that was best for the owner.
        low_e8, high_e8: the range of the outvoted answers of the venue's feed.
        may_have_resumed: whether one of the views did not show the feed as outvoted.
    """

    side: int
    agreed_e8: int
    low_e8: int
    high_e8: int
    may_have_resumed: bool = False


def outvoted_feed(context: Context, task: LiquidationTask) -> OutvotedFeed | None:
    """Return the record for a new award, or None unless its venue's feed favours the owner."""
    if not context.rules.reprices_outvoted_awards or task.pool:
        return None
    price = context.prices[task.target.market]
    answer_e8 = _outvoted_answer(price, task.target.chain)
    if answer_e8 is None:
        return None
    side = 1 if final_size(context, task.target) > 0 else -1
    agreed_e8 = _best_price(side, price, price.price_e8)
    if side * (answer_e8 - agreed_e8) <= 0:
        return None
    return OutvotedFeed(side=side, agreed_e8=agreed_e8, low_e8=answer_e8, high_e8=answer_e8)


def with_view(context: Context, target: Target, feed: OutvotedFeed) -> OutvotedFeed:
    """Return the record with the prices of a view in which its award is valid."""
    price = context.prices[target.market]
    answer_e8 = _outvoted_answer(price, target.chain)
    feed = replace(feed, agreed_e8=_best_price(feed.side, price, feed.agreed_e8))
    if answer_e8 is None:
        return replace(feed, may_have_resumed=True)
    return replace(feed, low_e8=min(feed.low_e8, answer_e8), high_e8=max(feed.high_e8, answer_e8))


def advantage(
    context: Context, task: LiquidationTask, feed: OutvotedFeed, execution: Execution
) -> int:
    """Return the µUSD by which an execution left its owner better off than the agreed price."""
    venue_value = _outvoted_value(context, task, feed, execution)
    if not venue_value:
        return 0
    agreed_value = _value(context, task.target, execution.size, feed.agreed_e8)
    agreed_bonus = execution.bonus * agreed_value // venue_value
    return max(0, feed.side * (venue_value - agreed_value) - (execution.bonus - agreed_bonus))


def expected_advantage(context: Context, task: LiquidationTask, feed: OutvotedFeed) -> int:
    """Return the least `advantage` of a whole award whose execution is not final yet."""
    if feed.may_have_resumed:
        return 0
    difference = _value(context, task.target, task.size, _worst_answer(feed) - feed.agreed_e8)
    return max(0, feed.side * difference - difference * task.bonus_ppm // PPM)


def _outvoted_value(
    context: Context, task: LiquidationTask, feed: OutvotedFeed, execution: Execution
) -> int | None:
    """Return the closed µUSD at the venue's price, or None if that may not have been outvoted."""
    target = task.target

    def value_at(price_e8: int) -> int:
        return _value(context, target, execution.size, price_e8)

    if context.network.contracts.award_names_bonus and task.bonus_ppm:
        implied = execution.bonus * PPM // task.bonus_ppm
        nearest = min(max(implied, value_at(feed.low_e8)), value_at(feed.high_e8))
        if abs(nearest * task.bonus_ppm // PPM - execution.bonus) <= ROUNDING_UUSD:
            return nearest
        agreed = value_at(feed.agreed_e8)
        if abs(implied - agreed) * PPM <= agreed * context.parameters.breakers.confidence_ppm:
            return None  # on a fast chain, members may not have read the new round yet
    # The bonus shows no price: contracts of version 1 choose its rate, and later ones cap it.
    is_still_outvoted = _outvoted_answer(context.prices[target.market], target.chain) is not None
    if is_still_outvoted and not feed.may_have_resumed:
        return value_at(_worst_answer(feed))
    return None


def _outvoted_answer(price: AgreedPrice, chain: ChainId) -> int | None:
    return next((gap.price_e8 for gap in price.gaps if gap.chain == chain), None)


def _best_price(side: int, price: AgreedPrice, earlier_e8: int) -> int:
    """Return the best price for an owner. Of an even number of feeds, both middle ones count."""
    candidates = earlier_e8, price.price_e8, price.other_e8 or price.price_e8
    return max(candidates) if side > 0 else min(candidates)


def _worst_answer(feed: OutvotedFeed) -> int:
    return feed.low_e8 if feed.side > 0 else feed.high_e8


def _value(context: Context, target: Target, size: int, price_e8: int) -> int:
    decimals = context.parameters.margin.market_of[target.market].decimals
    divisor: int = 10 ** (decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
    return size * price_e8 // divisor
