"""Model push feeds that follow real one-minute candles, for `scripts/bench feeds`."""

from collections import deque
from collections.abc import Iterable, Iterator
from random import Random

from keeper.common.units import PPM, ChainId
from keeper.margin.feeds import FeedAnswer
from policies.data.series import Candle, read
from tests.support.campaign_economy import HUB, LARGE, SMALL
from tests.support.campaign_feeds import FEED_TERMS
from tests.support.shared_data import shared_path

STEP_S = 5
DELAYS_S = {HUB: (12, 60), SMALL: (4, 40), LARGE: (2, 25)}
"""The assumed range of the time from a round's observation until members have read it."""
NOISE = 0.0005
"""The assumed largest error of a round."""
WICK_DAY = "binanceus_BTC_USD_2021-10-21.json.xz"
"""One exchange fell by 87 % within a minute. A feed aggregates many, so only the closes count."""

Step = tuple[int, int, list[FeedAnswer]]
"""The time, the true price, and each chain's answer."""


def candles_of(name: str) -> list[Candle]:
    """Return the candles of a file of market data."""
    (series,) = read(shared_path(f"data/{name}"))
    if name == WICK_DAY:
        return [Candle(candle.at_ms, *[candle.close] * 4) for candle in series]
    return list(series)


def _true_prices(candles: Iterable[Candle]) -> Iterator[int]:
    """Yield a price for each step. A minute passes through both extremes to its close."""
    last, parts = 0, 20 // STEP_S
    for candle in candles:
        last = last or candle.open
        extremes = sorted((candle.low, candle.high), reverse=candle.close < candle.open)
        for target in (*extremes, candle.close):
            for part in range(1, parts + 1):
                yield last + (target - last) * part // parts
            last = target


def _answers(chain: int, prices: list[int], draw: Random) -> Iterator[FeedAnswer]:
    heartbeat_s, threshold_ppm = FEED_TERMS[chain]
    shown = sent = FeedAnswer(prices[0], 0, ChainId(chain), threshold_ppm)
    in_flight = deque[FeedAnswer]()
    for step, price in enumerate(prices):
        now = step * STEP_S
        has_moved = abs(price - sent.price_e8) * PPM >= sent.price_e8 * threshold_ppm
        if has_moved or now >= sent.published_at + heartbeat_s:
            answer = int(price * (1 + draw.uniform(-NOISE, NOISE)))
            arrival = max(sent.published_at, now + draw.randint(*DELAYS_S[chain]))
            in_flight.append(sent := FeedAnswer(answer, arrival, sent.chain, threshold_ppm))
        while in_flight and in_flight[0].published_at <= now:
            shown = in_flight.popleft()
        yield shown


def steps_of(candles: list[Candle]) -> list[Step]:
    """Return what the three feeds show during some candles. The first one's time is the seed."""
    prices, draw = list(_true_prices(candles)), Random(candles[0].at_ms)
    rows = zip(prices, *(_answers(chain, prices, draw) for chain in FEED_TERMS), strict=True)
    return [(step * STEP_S, price, answers) for step, (price, *answers) in enumerate(rows)]
