"""`keeper doctor`: compare each exchange's book with the feed, and record both.

Members price orders from books that are under two seconds old. How often real books are, and how
far they differ, depends on the machine and the market, so an operator has to measure it.
"""

import csv
import statistics
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TextIO

import trio

from keeper.common.errors import RemoteFault
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, PRICE_DECIMALS, feed_price_e8, symbol_text
from keeper.network.books.reader import BookReader
from keeper.network.books.service import STAGGER_S, Books, quoted_markets
from keeper.network.deploy.contract_calls import view
from keeper.node.doctor.finding import Finding, note, ok, warning
from keeper.settings.network import NetworkSpec
from keeper.settings.sections import BOOK_EXCHANGES, Quotes
from keeper.transactions.sessions.session import Session

CONNECT_S, CHECK_S = 5.0, 3
"""The longest wait for the first books, and the time for which a check then listens."""
FEED_S = 10.0
FAR_PPM = 20_000
"""The rules refuse an exchange price that is further from the feeds."""
COLUMNS = ("time", "market", "exchange", "bid", "ask", "age_ms", "feed")


@dataclass(slots=True)
class _Tally:
    """What one book has shown, in samples that are a second apart."""

    samples: int = 0
    live: int = 0
    oldest_s: float = 0.0
    gap_ppm: int | None = None
    """Its largest distance from the feed while it was live."""
    problem: str = ""

    def add(self, reader: BookReader, feed_e8: int) -> None:
        self.samples += 1
        if newest := reader.newest():
            self.oldest_s = max(self.oldest_s, CLOCK.unix() - newest.at)
        if (top := reader.live()) is None:
            self.problem = reader.problem()
            return
        self.live += 1
        if feed_e8:
            self.gap_ppm = max(self.gap_ppm or 0, abs(top.middle_e8 - feed_e8) * PPM // feed_e8)

    def finding(self, market: bytes, exchange: str) -> Finding:
        book = f"{symbol_text(market)} at {exchange}"
        if not self.live:
            remedy = "check this machine's clock, and whether it can reach that exchange"
            return warning("books", f"{book} was never live: {self.problem}", remedy)
        seen = f"{book} was live in {self.live:,} of {self.samples:,} s"
        seen += f", and at most {self.oldest_s:.1f} s old"
        if self.gap_ppm is None:
            return warning("books", f"{seen}, but no feed could be read", "check the endpoints")
        seen += f" and {self.gap_ppm / 100:.1f} bp from the feed"
        if self.gap_ppm > FAR_PPM:
            remedy = "check whether the feed has stopped, or the exchange lists another coin"
            return warning("books", seen, remedy)
        return ok("books", seen)


async def check_books(
    session: Session,
    spec: NetworkSpec,
    settings: Quotes,
    seconds: int = CHECK_S,
    record: TextIO | None = None,
) -> list[Finding]:
    """Listen for some seconds, and return a finding for each book. `record` gets a CSV table."""
    if not (markets := quoted_markets(spec)):
        return []
    if not settings.exchanges:
        text = "this keeper reads no exchange. Unless a quorum does, an order waits 30 to 70 s for"
        names = ", ".join(BOOK_EXCHANGES)
        return [note("books", f"{text} the feed. [quotes] exchanges can name {names}")]
    books, feeds = Books(settings, markets), dict.fromkeys(markets, 0)
    tallies = {(market, one): _Tally() for market in markets for one in books.readers[market]}
    if record is not None and not record.tell():
        csv.writer(record).writerow(COLUMNS)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(books.run)
        await nursery.start(_follow_feeds, session, spec, feeds)
        with trio.move_on_after(CONNECT_S + STAGGER_S * len(markets)):
            while not all(reader.newest() for _, reader in tallies):  # noqa: ASYNC110 - a poll
                await trio.sleep(0.1)
        for _ in range(seconds):
            await aligned_sleep(1)
            for (market, reader), tally in tallies.items():
                tally.add(reader, feeds[market])
            if record is not None:
                _write(record, books, feeds)
        nursery.cancel_scope.cancel()
    return [tally.finding(market, one.exchange) for (market, one), tally in tallies.items()]


async def _follow_feeds(
    session: Session,
    spec: NetworkSpec,
    prices: dict[bytes, int],
    task_status: Any = trio.TASK_STATUS_IGNORED,
) -> None:
    """Keep each market's price at the median of its feeds, or at 0 while none can be read."""
    prices |= await _feed_prices(session, spec, list(prices))
    task_status.started()
    while True:
        await trio.sleep(FEED_S)
        prices |= await _feed_prices(session, spec, list(prices))


async def _feed_prices(
    session: Session, spec: NetworkSpec, markets: list[bytes]
) -> dict[bytes, int]:
    answers: dict[bytes, list[int]] = {market: [] for market in markets}
    for chain in spec.chains:
        for feed in (feed for feed in chain.feeds if feed.market in answers):
            with suppress(RemoteFault):  # the checks of the chain name the cause
                rpc = session.rpc(chain.id)
                decimals = await view(rpc, "DevFeed", feed.address, "decimals")
                _, answer, *_ = await view(rpc, "DevFeed", feed.address, "latestRoundData")
                answers[feed.market].append(max(0, feed_price_e8(answer, decimals)))
    return {market: statistics.median_low(rows or [0]) for market, rows in answers.items()}


def _write(record: TextIO, books: Books, feeds: Mapping[bytes, int]) -> None:
    """Append a row for each book. A cell without a value is empty."""
    now, writer = CLOCK.unix(), csv.writer(record)
    for market, readers in books.readers.items():
        for reader in readers:
            book: tuple[object, ...] = ("", "", "")
            if top := reader.newest():
                book = _dollars(top.bid_e8), _dollars(top.ask_e8), round(1_000 * (now - top.at))
            place = f"{now:.3f}", symbol_text(market), reader.exchange
            writer.writerow((*place, *book, _dollars(feeds[market])))
    record.flush()


def _dollars(price_e8: int) -> str:
    whole, part = divmod(price_e8, 10**PRICE_DECIMALS)
    return f"{whole}.{part:08}".rstrip("0").rstrip(".") if price_e8 else ""
