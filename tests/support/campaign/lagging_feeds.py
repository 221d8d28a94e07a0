"""Passive longs in a real day's worst minutes, while the chains' feeds lag and disagree.

The contracts and the whole derivation run at 16 minutes to finality and the greatest leverage.
The feeds follow one-minute candles, each with its own threshold, delay and error.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import replace
from random import Random

from keeper.chain.index.observation import SeenPrice
from keeper.common.units import PPM, ChainId
from keeper.margin.feeds import FeedAnswer
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.settings.parameters import Parameters
from policies.data.series import Candle, read
from tests.support.campaign.economy import DEPLOYED, HUB, LARGE, SMALL, played_once
from tests.support.campaign.feeds import FEED_TERMS, VENUES, FeedEconomy
from tests.support.campaign.paths import FIRST_PRICE
from tests.support.contracts import E8, ETH_USD, USD
from tests.support.shared_data import shared_path

STEP_S = 5
DELAYS_S = {HUB: (12, 60), SMALL: (4, 40), LARGE: (2, 25)}
"""The assumed range of the time from a round's observation until members have read it."""
NOISE = 0.0005
"""The assumed largest error of a round."""
WICK_DAY = "binanceus_BTC_USD_2021-10-21.json.xz"
"""One exchange fell by 87 % within a minute. A feed aggregates many, so only the closes count."""
COLLATERAL, NOTIONAL = 10_000, 48_000
LEADS_MIN = (30, 15, 5)
"""Longs open this long before the end of a day's worst 17 minutes."""
TRADERS = {f"long {at} {lead}": (at, lead) for at in VENUES for lead in LEADS_MIN}

Step = tuple[int, int, list[FeedAnswer]]
"""The time, the true price, and each chain's answer."""


def _candles_of(name: str) -> list[Candle]:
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


def _steps_of(candles: list[Candle]) -> list[Step]:
    """Return what the three feeds show during some candles. The first one's time is the seed."""
    prices, draw = list(_true_prices(candles)), Random(candles[0].at_ms)
    rows = zip(prices, *(_answers(chain, prices, draw) for chain in FEED_TERMS), strict=True)
    return [(step * STEP_S, price, answers) for step, (price, *answers) in enumerate(rows)]


class Replay(FeedEconomy):
    """A network with a new deployment's margins. `rounds` has the ETH feeds that a replay sets."""

    def __init__(self, feeds: int) -> None:
        self.rounds = dict[int, SeenPrice]()
        super().__init__(feeds, terms=replace(DEPLOYED, threshold_ppm=FEED_TERMS[SMALL][1]))

    def _parameters(self) -> Parameters:
        return with_margin_terms(super()._parameters(), [self.chains[at].spec.id for at in VENUES])

    def _readings(self, at: int) -> list[SeenPrice]:
        if not self.rounds:
            return super()._readings(at)
        newest = max(self.rounds.values(), key=lambda seen: seen.published_at)
        own = self.rounds.get(at, newest)
        return [own if seen.market == ETH_USD else seen for seen in super()._readings(at)]

    def _publish(self, at: int) -> None:
        if not self.rounds:
            super()._publish(at)

    def show(self, at: int, price: float, published_at: int) -> None:
        """Publish a round of one chain's feed, unless it has it."""
        seen = SeenPrice(ETH_USD, int(price * E8), published_at)
        if seen != self.rounds.get(at):
            self.rounds[at] = seen
            self.must(at, "ETH feed", "set_answer", seen.price_e8, sender="deployer")

    def equity(self, at: int, who: str) -> float:
        """Return a trader's equity at the true price, from the venue's own records."""
        size, quote, *_ = self.read(at, "position", self.id(who), ETH_USD)
        realised = self.read(at, "realised", self.id(who))
        return float(COLLATERAL + size * self.price / E8 + (quote + realised) / USD)


@played_once
def _funded(feeds: int) -> Replay:
    """Return a network in which each trader has just got the credit for the greatest leverage."""
    net = Replay(feeds)
    for at in VENUES:
        net.lend(at, "lender", 1_000_000)
    net.settle()
    limit = NOTIONAL * USD * net.parameters.margin.market_of[ETH_USD].credit_ppm // PPM
    for who, (at, _) in TRADERS.items():
        net.put(who, COLLATERAL)
        net.must(at, "Perps", "request_credit", 0, limit, sender=who)
    net.wait()
    return net


def least_equities(feeds: int, day: str) -> list[float]:
    """Return the least equity of each long that opened, in dollars."""
    rows, net = _candles_of(day), _funded(feeds)
    end = min(
        range(31, len(rows) - 21),
        key=lambda at: rows[at].low / max(row.close for row in rows[at - 17 : at]),
    )
    steps, start, least = _steps_of(rows[end - 31 : end + 21]), net.now, dict[str, float]()
    scale = FIRST_PRICE / steps[0][1]
    for now, price, answers in steps:
        net.price = scale * price
        for at in net.fed:
            net.show(at, scale * answers[at].price_e8, start + answers[at].published_at)
        for who, (at, lead) in TRADERS.items():
            if now == 60 * (31 - lead):
                net.order(at, who, net.units(NOTIONAL))
            elif who in least or (now > 60 * (31 - lead) and net.position(at, who)):
                least[who] = min(least.get(who, COLLATERAL), net.equity(at, who))
        if now % (2 * STEP_S) == 0 and start + now >= net.now:
            net.let_pass(start + now + 1 - net.now)
            net.liquidate()
    return list(least.values())
