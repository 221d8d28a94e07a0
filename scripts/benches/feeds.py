"""Measure what comparing feeds costs in real markets, and what a frozen feed can still cost.

`PYTHONPATH=. python scripts/benches/feeds.py [stops] [crashes] [frozen]`. `stops` runs the price
function alone. The others run the contracts and the whole derivation, at 16 minutes to finality
and the greatest leverage. In the baseline, only the newest answer counts.

The feeds' thresholds are 0.05 %, 0.15 % and, for the third, 0.5 %. A stop counts for two finality
periods. `_feed_model.py` has the assumed delays.
"""

import sys
from collections.abc import Iterator
from dataclasses import replace
from itertools import groupby
from statistics import median, quantiles

from keeper.chain.index.observation import SeenPrice
from keeper.common.units import PPM
from keeper.margin.feeds import FeedGap, compare, next_gaps
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.settings.parameters import Parameters
from scripts.benches._feed_model import STEP_S, Step, candles_of, steps_of
from scripts.benches._figure import at_least, at_most, figure
from tests.support.campaign_economy import DEPLOYED, SLOW_S, SMALL, played_once
from tests.support.campaign_feeds import FEED_TERMS, VENUES, FeedEconomy
from tests.support.campaign_paths import CRASH_DAYS, FIRST_PRICE
from tests.support.contracts import E8, ETH_USD, USD

MONTHS = "coinbase_ETH_USD_2024-03_to_2024-08.jsonl.xz"
DAY_MS = 86_400_000
COLLATERAL, NOTIONAL = 10_000, 48_000
LEADS_MIN = (30, 15, 5)
"""Longs open this long before the end of a day's worst 17 minutes."""
TRADERS = {f"long {at} {lead}": (at, lead) for at in VENUES for lead in LEADS_MIN}
SETUPS = {"baseline": (2, False), "2_feeds": (2, True), "3_feeds": (3, True)}


def _stopped_steps(steps: list[Step], feeds: int) -> int:
    """Count the steps with a stop at any venue. The stop and its reset must both become final."""
    gaps, price, until, count, seen = tuple[FeedGap, ...](), 0, 0, 0, None
    for now, _, answers in steps:
        if gaps or answers != seen:
            seen, result = answers, compare(answers[-feeds:], price)
            gaps, price = next_gaps(gaps, answers[-feeds:], result, now), result.median.price_e8
            if any(gap.is_confirmed and gap.chain in VENUES for gap in gaps):
                until = now + 2 * SLOW_S
        count += now < until
    return count


def _first_times(prices: list[int]) -> Iterator[int]:
    """Yield the time at which prices first fall by 1 %, 1.1 %, 1.2 % and so on."""
    level = 990
    for step, price in enumerate(prices):
        while price * 1_000 <= prices[0] * level:
            level -= 1
            yield step * STEP_S


def _added_delays(steps: list[Step], feeds: int) -> Iterator[int]:
    """Yield how much later than in the baseline each liquidation price of a long is reached."""
    rows = [answers[-feeds:] for _, _, answers in steps]
    newest = [max(row, key=lambda answer: answer.published_at).price_e8 for row in rows]
    judged = [max(result.median, result.other).price_e8 for result in map(compare, rows)]
    for before, after in zip(_first_times(newest), _first_times(judged), strict=False):
        yield after - before


def stops() -> None:
    """Print the share of time without entry, and the added delay of liquidations."""
    candles = list(map(candles_of, CRASH_DAYS))
    days, dates = list(map(steps_of, candles)), {day[0].at_ms // DAY_MS for day in candles}
    stopped, total = {2: 0, 3: 0}, 0
    for date, minutes in groupby(candles_of(MONTHS), lambda candle: candle.at_ms // DAY_MS):
        if date not in dates:
            total += len(steps := steps_of(list(minutes)))
            stopped = {feeds: n + _stopped_steps(steps, feeds) for feeds, n in stopped.items()}
    for feeds, count in stopped.items():
        name = f"feeds.{feeds}_feeds"
        at_most(f"{name}.stopped.ordinary_days", 100 * count / total, "%", 0.1)
        share = sum(_stopped_steps(day, feeds) for day in days) / sum(map(len, days))
        figure(f"{name}.stopped.crash_days", 100 * share, "%")
        delays = [delay for day in days for delay in _added_delays(day, feeds)]
        figure(f"{name}.added_delay.median", median(delays), "s")
        figure(f"{name}.added_delay.p90", quantiles(delays, n=10)[-1], "s")


class Replay(FeedEconomy):
    """A network with a new deployment's margins. `rounds` has the ETH feeds that a replay sets."""

    def __init__(self, feeds: int, compares: bool, version: int) -> None:
        self.compares, self.rounds = compares, dict[int, SeenPrice]()
        terms = replace(DEPLOYED, threshold_ppm=FEED_TERMS[SMALL][1], version=version)
        super().__init__(feeds, terms=terms)

    def _parameters(self) -> Parameters:
        return with_margin_terms(super()._parameters(), [self.chains[at].spec.id for at in VENUES])

    def _readings(self, at: int) -> list[SeenPrice]:
        if not self.rounds:
            return super()._readings(at)
        newest = max(self.rounds.values(), key=lambda seen: seen.published_at)
        own = self.rounds.get(at, newest) if self.compares else newest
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
def _funded(setup: str, version: int = DEPLOYED.version) -> Replay:
    """Return a network in which each trader has just got the credit for the greatest leverage."""
    net = Replay(*SETUPS[setup], version)
    for at in VENUES:
        net.lend(at, "lender", 1_000_000)
    net.settle()
    limit = NOTIONAL * USD * net.parameters.margin.market_of[ETH_USD].credit_ppm // PPM
    for who, (at, _) in TRADERS.items():
        net.put(who, COLLATERAL)
        net.must(at, "Perps", "request_credit", 0, limit, sender=who)
    net.wait()
    return net


def _crash(setup: str, day: str) -> tuple[list[float], int]:
    """Return the least equity of each long that opened, and the number of liquidations."""
    rows, net = candles_of(day), _funded(setup)
    end = min(
        range(31, len(rows) - 21),
        key=lambda at: rows[at].low / max(row.close for row in rows[at - 17 : at]),
    )
    steps, start, least = steps_of(rows[end - 31 : end + 21]), net.now, dict[str, float]()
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
    return list(least.values()), len(net.awards)


def crashes() -> None:
    """Print the bad debt of passive longs: the deficit of each at its worst moment."""
    for setup in SETUPS:
        days = [_crash(setup, day) for day in CRASH_DAYS]
        least, name = [equity for equities, _ in days for equity in equities], f"feeds.{setup}"
        at_least(f"{name}.longs", len(least), "accounts", len(TRADERS) * len(days) * 3 // 4)
        figure(f"{name}.liquidations", sum(count for _, count in days), "times")
        figure(f"{name}.least_equity", min(least), "USD")
        at_most(f"{name}.bad_debt", sum(max(0, -equity) for equity in least), "USD", 0)


def _taken(setup: str, move: float, seen_after_s: int, order_after_s: int) -> float:
    """Return what a trader gains by an order at a frozen feed, after a jump of the true price.

    After a rise it opens a long. After a fall it closes one that it held before.
    """
    net, who = _funded(setup, 6), f"long {SMALL} {LEADS_MIN[0]}"
    size = net.units(NOTIONAL)
    if move < 0:
        net.order(SMALL, who, size)
        net.let_pass(30)
    for at in net.fed:
        net.show(at, net.price, net.now)
    net.price *= 1 + move
    before = net.equity(SMALL, who)
    for elapsed in range(0, 150, STEP_S):
        for at in set(net.fed) - {SMALL} if elapsed >= seen_after_s else ():
            net.show(at, net.price, net.now + 1)
        net.let_pass(STEP_S)
        if elapsed == order_after_s:
            net.order(SMALL, who, size, closes=move < 0)
    return net.equity(SMALL, who) - before


def frozen() -> None:
    """Print what $10,000 with a live credit take at a frozen feed, on contract version 6."""
    for name, case in {
        "within_tolerance": (0.0069, 0, 60),
        "jump_seen_after_5_s": (0.08, 5, 0),
        "jump_seen_after_30_s": (0.08, 30, 0),
        "order_a_minute_later": (0.08, 30, 60),
        "close_after_a_fall": (-0.08, 5, 60),
    }.items():
        for setup in ("baseline", "2_feeds"):
            figure(f"feeds.{setup}.frozen.{name}", _taken(setup, *case), "USD")


if __name__ == "__main__":
    parts = {part.__name__: part for part in (stops, crashes, frozen)}
    for chosen in sys.argv[1:] or parts:
        parts[chosen]()
