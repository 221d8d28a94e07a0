"""Keep one wrong feed from causing a liquidation, or from setting its price.

The median of an odd number of feeds lies between two right ones. Of an even number, either middle
answer can be the wrong one, so an account must be unhealthy at both.

Before contract version 7, a venue closes at its own feed. No breaker stops that, because a stop on
a chain lasts for a finality period, which is too long in a crash. The rules withhold the task.
"""

from collections.abc import Iterator, Mapping, Sequence

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM
from keeper.margin.book import Book
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.margin.positions import Bools
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import BreakerParameters
from keeper.snapshot.decisions import AgreedPrice

MAX_ADVANTAGE_PPM = 500_000
"""A close may be this much better for its owner than the agreed price. A feed that froze before a
crash is, and to wait for it would risk bad debt. The owner owes its advantage (older_venues)."""
_OWN_BOOK_RATIO = 16
"""Accounts get a book of their own if the whole one is this many times as large."""

Prices = Mapping[bytes, AgreedPrice]


def _other_marks(marks: Marks, prices: Sequence[AgreedPrice]) -> Iterator[Marks]:
    """Yield the marks with one asset at its other answer, and with all at their lower or higher."""
    paired = [price for price in prices if price.other_e8]
    others = {price.market: price.other_e8 for price in paired}
    choices = {frozenset(at.market for at in paired if _is_one_asset(at, one)) for one in paired}
    higher = frozenset(price.market for price in paired if price.other_e8 > price.price_e8)
    for markets in filter(None, choices | {higher, frozenset(others) - higher}):
        yield marks.replace(prices={**marks.prices, **{m: others[m] for m in markets}})


def _is_one_asset(first: AgreedPrice, second: AgreedPrice) -> bool:
    """Return whether two symbols have the same two answers, apart from their unit and rounding."""
    difference = abs(first.other_e8 * second.price_e8 - second.other_e8 * first.price_e8)
    is_alike = difference * PPM <= first.price_e8 * second.price_e8
    return is_alike and first.dollars_e8 == second.dollars_e8


def unhealthy_at_all_feeds(book: Book, prices: Prices, unhealthy: Bools) -> Bools:
    """Return a mask of unhealthy accounts without those that another feed shows as healthy."""
    others = tuple(price.other_e8 for price in prices.values())
    if not any(others) or not unhealthy.any():
        return unhealthy
    known = book.cached("unhealthy at all feeds", (), dict[tuple[int, ...], Bools])
    if (mask := known.get(others)) is None:  # read once, because another thread may clear it
        known.clear()
        mask = known[others] = _unhealthy_at_others(book, prices)
    confirmed: Bools = unhealthy & mask
    return confirmed


def _unhealthy_at_others(book: Book, prices: Prices) -> Bools:
    part, unhealthy = book, book.columns.unhealthy
    if int(unhealthy.sum()) * _OWN_BOOK_RATIO <= len(book.accounts):
        part = Book(book.marks, {account: book.legs[account] for account in book.select(unhealthy)})
    confirmed = part.columns.unhealthy
    for marks in _other_marks(book.marks, list(prices.values())):
        confirmed = confirmed & Book(marks, part.legs, part, ()).columns.unhealthy
    return confirmed if part is book else book.without(part.select(~confirmed))


def is_healthy_at_another_feed(marks: Marks, prices: Prices, legs: Sequence[Leg]) -> bool:
    """Return the same judgement for one account, whose legs may differ from the book's."""
    engines = map(Engine, _other_marks(marks, [prices[leg.market] for leg in legs if leg.size]))
    return any(engine.margin(engine.rows(legs)).healthy for engine in engines)


def lacks_closing_price(
    network: NetworkSpec, prices: Prices, limits: BreakerParameters, leg: Leg
) -> bool:
    """Return whether a position gets no task, because it could close at a wrong price."""
    if not network.contracts_on(leg.chain).award_names_price:
        return closes_at_wrong_price(prices, limits, leg)
    price = prices.get(leg.market)
    return price is not None and price.in_doubt


def closes_at_wrong_price(prices: Prices, limits: BreakerParameters, leg: Leg) -> bool:
    """Return whether a position's venue would liquidate it too far from the agreed price.

    The owner may lose `confidence_ppm` to an outvoted feed. While the price is in doubt, the
    venue's feed may be the right one, and the limit is `divergence_ppm`.
    """
    price = prices.get(leg.market)
    if price is None or leg.kind is not LegKind.PERP:
        return False
    for gap in price.gaps:
        if gap.chain == leg.chain:
            advantage = (gap.price_e8 - price.price_e8) * (PPM if leg.size > 0 else -PPM)
            max_loss_ppm = limits.divergence_ppm if price.in_doubt else limits.confidence_ppm
            return not -max_loss_ppm <= advantage // price.price_e8 <= MAX_ADVANTAGE_PPM
    return False
