"""Report a chain's status for a keeper that does not follow its headers.

The status comes from the reads that the guard and the liquidator make anyway (`evm/latest.py`).
This module sends a request of its own only at the start, during an outage, and when nothing else
has read the chain for a long time.
"""

from contextlib import suppress

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.follower import MAX_FINALITY_LAG_S, UNANSWERED_S
from keeper.chain.port import BlockRef, Level
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Backoff, Schedule
from keeper.common.timing.clock import CLOCK

IDLE_S = 1200.0
"""A chain that nothing else reads is checked this often."""
_FINAL_READ_INTERVAL_S = 3600.0
"""The final block is only displayed here. The transaction executor reads it when it needs it."""
_FINAL_CHECKS = Backoff(30, 30)
"""A finality problem is reported when two checks that are this far apart find it."""
_STALE_S = 10.0
"""A chain whose head is old or does not move is read this often."""
_HALTED_S = 60.0
"""The same head for this long means that the chain has halted: five blocks of Ethereum."""


class PassiveChainHealth:
    """Keeps a chain's connections open and reports its status."""

    def __init__(self, chain: EvmChain) -> None:
        self.chain = chain
        self.final: BlockRef | None = None
        self.startup_error = ""
        """The error if no endpoint answered at startup, or an empty string."""
        self._final_reads = Schedule(_FINAL_CHECKS)

    @property
    def head(self) -> int | None:
        """Return the number of the newest block seen."""
        return self.chain.latest.number

    @property
    def last_error(self) -> str:
        """Return why the chain cannot be used, or an empty string."""
        latest, reads = self.chain.latest, self.chain.latest.reads
        if latest.number is None:
            return self.startup_error or reads.failure or "no block was read yet"
        stalled = f"no new block for {int(CLOCK.age_s(latest.advanced_at))} s"
        if reads.failures and reads.failing_s + reads.idle_s >= UNANSWERED_S:
            return f"{stalled}: {reads.failure}"
        if latest.unchanged_s >= _HALTED_S:
            return f"{stalled}: the head does not move"
        if self._final_reads.failures > 1 and not latest.age.stale:
            return f"nothing becomes final: {self._final_reads.failure}"
        return latest.age.stale

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.chain.endpoints.run)
                while True:
                    await self._check()
                    await trio.sleep(self.chain.latest.reads.retry_s)
        finally:
            await self.chain.aclose()

    async def _check(self) -> None:
        latest, reads = self.chain.latest, self.chain.latest.reads
        if self.startup_error and reads.failure and latest.number is None:
            return  # the startup check still probes the endpoints
        interval_s = _STALE_S if latest.unchanged_s >= _HALTED_S or latest.age.stale else IDLE_S
        if reads.failure or reads.age_s >= interval_s:
            with suppress(RemoteFault):  # `latest` has recorded it
                await self.chain.head()
        if not reads.failure and self._final_reads.is_due(_FINAL_READ_INTERVAL_S):
            await self._check_final()

    async def _check_final(self) -> None:
        try:
            final = await self.chain.head(Level.FINAL)
        except RemoteFault as fault:
            problem = str(fault)
        else:
            self.final, lag = final.ref, self.chain.latest.timestamp - final.timestamp
            is_late = lag >= MAX_FINALITY_LAG_S
            problem = f"the newest final block is {lag} s older than the head" if is_late else ""
        self._final_reads.finish(problem)
