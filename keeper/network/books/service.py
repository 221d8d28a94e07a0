"""Turn several exchanges' books into the bid and ask that a member reports.

One exchange can be wrong, so a member takes the medians of at least three books. A leader can
choose among the observations of a few seconds, so a member reports the worst medians of that time.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NoReturn

import trio

from keeper.common.condition import Condition, Remedy, bad, ok
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.timing.clock import CLOCK, Instant
from keeper.common.units import symbol_text
from keeper.network.books.reader import BookReader
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.sections import MIN_BOOKS, Quotes

WINDOW_S = 4
UNPRICED_S = 30
"""A market without a price for this long raises an alert. A quiet book often pauses for less."""
STAGGER_S = 0.25
"""The pause between two markets' first connections. Coinbase allows eight a second."""
_REMEDY = Remedy("Check the exchanges and this machine's clock:", "keeper doctor")

Spread = tuple[int, int]
"""A bid and an ask in 10**-8 USD."""


def quoted_markets(network: NetworkSpec) -> list[bytes]:
    """Return the markets of the venues whose orders members price."""
    markets = Parameters.decode(network.parameters).margin.market_of
    venues = (chain for chain in network.chains if chain.contract("Perps"))
    quoted = (chain for chain in venues if network.contracts_on(chain.id).quotes_orders)
    return sorted({feed.market for chain in quoted for feed in chain.feeds} & markets.keys())


def coin_of(market: bytes) -> str:
    """Return the name under which exchanges list a market's coin."""
    return symbol_text(market).removesuffix("-USD")


def medians(middles: Iterable[int]) -> Spread | None:
    """Return the lower and the upper median of the books' middle prices, if there are enough."""
    ordered = sorted(middles)
    if len(ordered) < MIN_BOOKS:
        return None
    return ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2]


def worst(spreads: Sequence[Spread]) -> Spread:
    """Return the lowest bid and the highest ask."""
    return min(bid for bid, _ in spreads), max(ask for _, ask in spreads)


class Books:
    """The books of the exchanges that the operator has named, for each market."""

    def __init__(self, settings: Quotes, markets: Iterable[bytes]) -> None:
        self.readers: Mapping[bytes, Sequence[BookReader]] = {
            market: [
                BookReader(name, coin_of(market), settings.urls.get(name, ""))
                for name in settings.exchanges
            ]
            for market in (markets if settings.exchanges else ())
        }
        self._samples = {
            market: deque[tuple[Instant, Spread]](maxlen=WINDOW_S) for market in self.readers
        }
        self._started_at: Instant | None = None

    def prices(self) -> tuple[tuple[bytes, int, int], ...]:
        """Return the market, bid and ask of each market that has enough live books now."""
        rows = []
        for market, samples in sorted(self._samples.items()):
            if present := self._spread(market):
                recent = [spread for at, spread in samples if CLOCK.age_s(at) <= WINDOW_S]
                rows.append((market, *worst([present, *recent])))
        return tuple(rows)

    def _spread(self, market: bytes) -> Spread | None:
        return medians(top.middle_e8 for reader in self.readers[market] if (top := reader.live()))

    async def run(self) -> None:
        """Read the books until cancelled."""
        self._started_at = CLOCK.now()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sample)
            for readers in self.readers.values():
                for reader in readers:
                    nursery.start_soon(reader.run)
                await trio.sleep(STAGGER_S)

    async def _sample(self) -> NoReturn:
        while True:
            for market, samples in self._samples.items():
                if spread := self._spread(market):
                    samples.append((CLOCK.now(), spread))
            await aligned_sleep(1)

    def conditions(self) -> Iterator[Condition]:
        """Report each market that has had no price for some time."""
        yield ok("books")
        for market, samples in self._samples.items():
            priced_at = samples[-1][0] if samples else self._started_at
            if priced_at is not None and CLOCK.age_s(priced_at) > UNPRICED_S:
                name = symbol_text(market)
                silent = (reader for reader in self.readers[market] if not reader.live())
                causes = "; ".join(f"{one.exchange}: {one.problem()}" for one in silent)
                cause = f"{name} has fewer than {MIN_BOOKS} live books ({causes})"
                yield bad("books", name, cause, _REMEDY)
