"""Read a chain's price feeds on request, at most once per block.

    refresh ─▶ latestRoundData of every feed at a new head ─▶ prices

A price includes its publication time, so a caller that cannot wait for a read can safely use the
previous price while the read continues.
"""

from contextlib import suppress
from dataclasses import dataclass

import structlog
import trio

from keeper.chain.health import ChainHealth
from keeper.chain.index.observation import SeenPrice, SeenRound
from keeper.chain.port import BlockRef, Call, Chain, Level, Simulation
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.observed import Observed
from keeper.common.units import feed_price_e8, symbol_text
from keeper.settings.network import ChainSpec, Feed

log = structlog.get_logger(__name__)

LATEST_ROUND = keccak(b"latestRoundData()")[:4]
DECIMALS_SELECTOR = keccak(b"decimals()")[:4]
_MAX_FEED_DECIMALS = 36


@dataclass(frozen=True, slots=True)
class _BlockPrices:
    """The prices at one block, and why the other feeds are unusable."""

    block: BlockRef | None = None
    prices: tuple[SeenPrice, ...] = ()
    unusable: str = ""
    time: int = 0
    rounds: tuple[SeenRound, ...] = ()


class PriceFeeds:
    """The feeds of one chain."""

    def __init__(self, spec: ChainSpec, chain: Chain, health: ChainHealth) -> None:
        self._spec, self._chain, self._health = spec, chain, health
        self._reading = Observed(self._read_prices)
        self._requested, self._finished = trio.Event(), trio.Event()
        self._decimals: dict[bytes, int] = {}

    @property
    def _last(self) -> _BlockPrices:
        return self._reading.value or _BlockPrices()

    @property
    def prices(self) -> tuple[SeenPrice, ...]:
        """The prices of the last successful read."""
        return self._last.prices

    @property
    def rounds(self) -> tuple[SeenRound, ...]:
        """The same prices, with the times at which the oracles observed them."""
        return self._last.rounds

    @property
    def block_time(self) -> int:
        """The unix time of the block of `prices`, or 0."""
        return self._last.time

    @property
    def error(self) -> str:
        """Why the last read failed or left out a feed, or an empty string."""
        return self._reading.schedule.failure or self._last.unusable

    @property
    def is_current(self) -> bool:
        """Return whether `prices` were read at the newest known block."""
        return not self._spec.feeds or self._is_read(self._health.head)

    def _is_read(self, head: BlockRef | None) -> bool:
        return head is not None and head == self._last.block and not self._reading.schedule.failures

    async def refresh(self) -> None:
        """Wait until `prices` is current, or the read has failed.

        Safe to cancel: the read continues, and the next caller gets its result.
        """
        if self._spec.feeds:
            done = self._finished
            self._requested.set()
            await done.wait()

    async def run(self) -> None:
        """Serve `refresh` until cancelled."""
        while True:
            await self._requested.wait()
            self._requested = trio.Event()
            with suppress(RemoteFault):  # `error` has it
                await self._reading.read()
            self._finished.set()
            self._finished = trio.Event()

    async def _read_prices(self) -> _BlockPrices:
        """Read every feed at the chain's head, once per block. An unusable feed is left out."""
        # `Level.UNSAFE` is JSON-RPC's `latest` block.
        head, time = self._health.head, self._health.time
        if head is None:
            header = await self._chain.head(Level.UNSAFE)
            head, time = header.ref, header.timestamp
        if self._is_read(head):
            return self._last
        await self._read_decimals(head)
        calls = [Call(feed.address, LATEST_ROUND) for feed in self._spec.feeds]
        prices, rounds, errors = [], [], []
        for feed, answer in zip(
            self._spec.feeds, await self._chain.calls(calls, head), strict=True
        ):
            try:
                price = _decode_price(feed, answer, self._decimals.get(feed.address))
            except ValueError as error:
                errors.append(f"the {symbol_text(feed.market)} feed 0x{feed.address.hex()} {error}")
                continue
            started_at = min(int.from_bytes(answer.output[64:96]), price.published_at)
            prices.append(price)
            rounds.append(SeenRound(self._spec.id, feed.market, price.price_e8, started_at))
        feed_error = "; ".join(errors)
        if feed_error and feed_error != self.error:
            log.warning("feed_unusable", chain=self._spec.id, error=feed_error)
        return _BlockPrices(head, tuple(prices), feed_error, time, tuple(rounds))

    async def _read_decimals(self, ref: BlockRef) -> None:
        """Read the decimals of the feeds that have not returned valid ones yet."""
        unknown = [feed.address for feed in self._spec.feeds if feed.address not in self._decimals]
        if not unknown:
            return
        answers = await self._chain.calls([Call(at, DECIMALS_SELECTOR) for at in unknown], ref)
        for address, answer in zip(unknown, answers, strict=True):
            decimals = int.from_bytes(answer.output, "big")
            if answer.ok and answer.output and decimals <= _MAX_FEED_DECIMALS:
                self._decimals[address] = decimals


def _decode_price(feed: Feed, answer: Simulation, decimals: int | None) -> SeenPrice:
    """Return the price in a `latestRoundData` result.

    Raises:
        ValueError: the feed is unusable. The message continues a sentence about the feed.
    """
    if decimals is None:
        raise ValueError("has no decimals(): check its address in network.json")
    if not answer.ok or len(answer.output) != 5 * 32:
        raise ValueError("reverts or returns invalid data in latestRoundData()")
    price = int.from_bytes(answer.output[32:64], "big", signed=True)
    updated = int.from_bytes(answer.output[96:128], "big")
    price = feed_price_e8(price, decimals)
    if not 0 < price < 2**63 or updated >= 2**63:
        raise ValueError(f"returns a value out of range: price {price} at time {updated}")
    return SeenPrice(feed.market, price, updated)
