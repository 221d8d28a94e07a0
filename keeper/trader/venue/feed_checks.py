"""Keep one wrong feed from making the client close a position, or from setting its price."""

from dataclasses import replace

from keeper.common.amounts import dollars
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import utc_time
from keeper.common.units import PPM, symbol, symbol_text
from keeper.contracts.records.perps import FEED_RETIRED_S
from keeper.margin.engine import Engine
from keeper.settings.network import ChainSpec
from keeper.trader.account.figure_text import health_text
from keeper.trader.account.newest import compared_feeds, read_venue
from keeper.trader.account.state import PerpPosition
from keeper.trader.account.statement import Statement
from keeper.trader.connection.session import Connection

MAX_LOSS_PPM = 20_000
"""What a close may lose to its venue's feed. It is the keepers' default for a liquidation."""
STOPPED_S = 3_600
"""A feed has stopped once it has been stale for this long."""


def doubt_text(inputs: Statement) -> str:
    """Return which of an account's prices are in doubt, or an empty text."""
    return "; ".join(
        f"the feeds of {symbol_text(market)} disagree: "
        + " and ".join(
            f"{dollars(answer.price_e8 // 100)} on chain {answer.chain}"
            for answer in sorted({feeds.median, feeds.other})
        )
        + (" is their median" if feeds.median == feeds.other else "")
        for market, feeds in inputs.doubted.items()
    )


def wind_down_text(connection: Connection, inputs: Statement) -> str:
    """Return when and how positions at stopped feeds will be closed, or an empty text."""
    texts, after = [], inputs
    for held in inputs.state.positions:
        if not _has_stopped_feed(connection, inputs, held):
            continue
        key = held.chain, symbol(held.market)
        terms = "at the price of the last trade, three days after keepers notice it"
        if published := inputs.newest.published[key]:
            price = dollars(held.venue_price_e8 // 100)
            terms = f"at its last price of {price} on {utc_time(published + FEED_RETIRED_S)}"
            value = held.size * held.venue_price_e8 // 10 ** (held.decimals + 2)
            after = after.after_fill(held.chain, held.market, -held.size, -value)
        texts.append(
            f"STOPPED FEED: unless the feed of {held.market} on chain {held.chain} resumes, keepers"
            f" close the {'long' if held.size > 0 else 'short'} there {terms}"
        )
    if after is not inputs and (margin := after.margin()):
        health = f", and the health {health_text(margin.health_ppm)}" if margin.requirement else ""
        texts.append(f"at today's prices, the equity is then {dollars(margin.equity)}{health}")
    return "; ".join(texts)


def _has_stopped_feed(connection: Connection, inputs: Statement, held: PerpPosition) -> bool:
    name = symbol(held.market)
    if (published := inputs.newest.published.get((held.chain, name))) is None:
        return False
    feeds = (feed for feed in connection.chain(held.chain).feeds if feed.market == name)
    fresh_s = inputs.sealed.parameters.breakers.oracle_age_s
    fresh_s += max((feed.heartbeat_s for feed in feeds), default=0)
    return inputs.heads[held.chain].timestamp > published + fresh_s + STOPPED_S


def at_best_feeds(inputs: Statement) -> Statement:
    """Return the inputs with the doubted answers at which the account is healthiest.

    Keepers liquidate by these, so they decide a reduction too.
    """
    for feeds in dict.fromkeys(inputs.doubted.values()):
        marks = inputs.engine.marks
        others = {m: feeds.other.price_e8 for m, same in inputs.doubted.items() if same == feeds}
        other = replace(inputs, engine=Engine(marks.replace(prices={**marks.prices, **others})))
        inputs = max(inputs, other.estimated(), key=lambda choice: choice.state.health_ppm or 0)
    return inputs


def close_warning(connection: Connection, chain: ChainSpec, market: str, venue_e8: int) -> str:
    """Return a warning if a venue's price is far worse for a close than the other feeds'."""
    try:
        feeds = compared_feeds(connection).get(symbol(market))
    except FlowkeeperError:  # another chain's outage must not prevent a close
        return ""
    answers = (feeds.median, feeds.other) if feeds else ()
    if not any(_is_far(venue_e8, answer.price_e8) for answer in answers):
        return ""
    # In a fast market, the venue's feed has moved too since the caller read it.
    ((_, feed, *_),) = read_venue(connection, chain, "market", symbol(market))
    venue_e8 = connection.feed_answer(chain.id, bytes.fromhex(feed[2:]))
    ((size, _, _),) = read_venue(connection, chain, "position", connection.account, symbol(market))
    for answer in answers:
        if _is_far(venue_e8, answer.price_e8) and (answer.price_e8 - venue_e8) * size > 0:
            return (
                f"chain {chain.id} would close {market} at {dollars(venue_e8 // 100)}, but the"
                f" feed on chain {answer.chain} says {dollars(answer.price_e8 // 100)}"
            )
    return ""


def _is_far(venue_e8: int, other_e8: int) -> bool:
    return abs(other_e8 - venue_e8) * PPM > other_e8 * MAX_LOSS_PPM
