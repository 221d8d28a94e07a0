"""Notice when a protection has not watched its account, as on a laptop that slept.

The feeds' rounds show afterwards whether the price reached a limit meanwhile. Nothing is closed for
that, because the price may have recovered since.
"""

from dataclasses import dataclass, field

from keeper.common.amounts import dollars
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import utc_time
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId, symbol
from keeper.trader.account.markets import market_terms
from keeper.trader.connection.feed_rounds import MAX_ROUNDS, FeedRounds
from keeper.trader.connection.session import Connection
from keeper.trader.intents.steps import MonitorStep
from keeper.trader.venue.price_exits import PriceExits

GAP_S = 30
"""A longer delay of a check is a gap. A check takes a few seconds on a slow endpoint."""
ACTION_S = 300
"""The usual wait for a check's own deposit or order. It is reported only with a missed limit."""
RECENT_S = 600
"""A gap leaves the protection unconfirmed for this long, and no other is notified meanwhile."""
ROUND_CALLS = 60
"""The missed rounds of a feed that one check reads, so that reading them causes no new gap."""


@dataclass
class _WatchGap:
    """The time between two checks.

    Args:
        since, until: unix times.
        blocks: the block at which the position was last seen on each chain.
        is_usual: whether the earlier check only waited for its own transaction.
        feeds: the rounds that are read so far, and the time of that block.
    """

    since: int
    until: int
    exits: PriceExits | None
    blocks: dict[ChainId, int]
    is_usual: bool
    feeds: dict[ChainId, tuple[FeedRounds, int]] = field(default_factory=dict)
    checks: int = 0


class GapWatch:
    """Records in a step's progress when it `watched_at`, its last `gap`, and a `missed` limit."""

    def __init__(self, connection: Connection, step: MonitorStep) -> None:
        self._connection, self._step = connection, step
        self._open: _WatchGap | None = None
        self._has_acted = False
        self._reported_at: int | None = None

    def saw(self, began: int, pause_s: float) -> None:
        """Record a reading of the account that began at a unix time, before anything uses it."""
        progress = self._step.progress
        last = progress.watched_at
        until = min(began, progress.until or began)
        if last is not None and (delay_s := until - last - pause_s) > GAP_S:
            blocks = {ChainId(int(at)): block for at, block in (progress.held_block or {}).items()}
            is_usual = self._has_acted and delay_s <= ACTION_S
            gap = self._open or _WatchGap(last, until, self._step.open_exits, blocks, is_usual)
            gap.until = until
            gap.is_usual &= is_usual
            self._open = gap
        progress.watched_at = began
        self._has_acted = False

    def acted(self) -> None:
        """Record that this check sends a transaction."""
        self._has_acted = True

    @property
    def is_recent(self) -> bool:
        """Whether a gap was reported a short time ago."""
        return self._reported_at is not None and CLOCK.unix_s() < self._reported_at + RECENT_S

    def judge(self, *, is_last: bool) -> str:
        """Read missed rounds. Return a notification's title once a gap is judged."""
        gap, progress = self._open, self._step.progress
        if gap is None:
            return ""
        gap.checks += 1
        missed = outcome = ""
        if gap.exits is not None:
            missed, cause = self._first_limit(
                gap, gap.exits, MAX_ROUNDS if is_last else ROUND_CALLS
            )
            if cause and not (missed or is_last or gap.checks * ROUND_CALLS >= MAX_ROUNDS):
                return ""
            unknown = f"it is unknown whether the price reached a limit meanwhile ({cause})"
            outcome = missed or (unknown if cause else "the price reached no limit meanwhile")
        self._open = None
        if gap.is_usual and not missed:
            return ""
        progress.gap = f"nothing was watched from {utc_time(gap.since)} to {utc_time(gap.until)}"
        progress.gap += f", and {outcome}" if outcome else ""
        if missed:
            progress.missed = progress.gap
        elif self.is_recent:
            return ""
        self._reported_at = CLOCK.unix_s()
        return "Price limit missed" if missed else "Gap in the watch"

    def _first_limit(self, gap: _WatchGap, exits: PriceExits, max_calls: int) -> tuple[str, str]:
        """Return the first limit that a venue's feed has reached, or why one may be unseen."""
        cause = "" if gap.blocks else "no earlier check has seen the position"
        rounds = []
        end = self._step.progress.until or gap.until
        for chain in gap.blocks:
            try:
                feed, since = gap.feeds.get(chain) or self._feed(gap, chain, exits.market)
                feed.update(max_calls, since)
            except FlowkeeperError as error:
                cause = str(error)
                continue
            points = feed.points()
            rounds += [(time, chain, price) for time, price in points if since < time <= end]
            if not points or points[0][0] > since:
                cause = f"the older rounds of the feed on chain {chain} are not read"
        for time, chain, price in sorted(rounds):
            if limit := exits.reached_at(price):
                place = f"{dollars(price // 100)} on chain {chain} at {utc_time(time)}"
                return f"the price reached {limit} meanwhile: {place}", ""
        return "", cause

    def _feed(self, gap: _WatchGap, chain: ChainId, market: str) -> tuple[FeedRounds, int]:
        connection = self._connection
        feed = market_terms(connection, connection.chain(chain), symbol(market))[1]
        since = connection.head(chain, gap.blocks[chain]).timestamp
        gap.feeds[chain] = FeedRounds(connection, chain, feed), since
        return gap.feeds[chain]
