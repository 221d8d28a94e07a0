"""Estimate a liquidator's reaction time and RPC bill.

The reaction is the time from the block of a price to the endpoint's receipt of the liquidation. The
estimates follow the requests that `scripts/bench liquidator` counts, and leave out the keeper's
own processing time. An auctioned feed can change its price without a log, so only a poll is certain
to see it.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from keeper.chain.port import Chain
from keeper.common.chains.facts import FACTS
from keeper.liquidator.head_poller import HeadPoller
from keeper.liquidator.price_pushes import sockets_of
from keeper.liquidator.scores import USD_PER_MILLION_CALLS
from keeper.venues.settings import Speed

TIP_PPM, LOST_GAS_USD = 50_000, 100
ASSUMED_BLOCK_S = 2.0
"""The block time of a chain that is not built in."""
PUSHES_A_DAY = 9_000
"""One price update every ten seconds."""
_DAY_S = 86_400


class SpeedChoice(StrEnum):
    """Named sets of the settings that trade cost for speed."""

    CHEAP = "cheap"
    FAST = "fast"
    FASTEST = "fastest"


@dataclass(frozen=True, slots=True)
class EndpointTiming:
    """A chain's block time, its endpoints' round trip, and whether one of them can push.

    `lag_s` is how much later than the chain the endpoints have a block.
    """

    block_s: float
    round_trip_s: float
    can_push: bool
    lag_s: float = 0.0

    def settings(self, choice: SpeedChoice) -> dict[str, Any]:
        """Return the keys of a venue's section that make a choice."""
        keys: dict[str, Any] = {}
        if choice is not SpeedChoice.CHEAP:
            keys["tip_ppm"] = TIP_PPM
            if not self.can_push and self.block_s < Speed().poll_s:
                keys["poll_s"] = max(0.1, self.block_s / 2)
        if choice is SpeedChoice.FASTEST:
            keys["lost_gas_usd"] = LOST_GAS_USD
        return keys

    def _polling(self, speed: Speed) -> tuple[float, float]:
        """Return the time between two polls, and a block's mean wait for one."""
        # On slow blocks, the poller waits for each block and misses it in one of six polls.
        if self.block_s >= max(1.0, speed.poll_s):
            return self.block_s / 1.2, 0.05 * self.block_s
        interval_s = max(speed.poll_s, self.round_trip_s)
        return interval_s, interval_s / 2

    def reaction_ms(self, speed: Speed, *, auctioned: bool = False) -> int:
        """Return the mean reaction to the price of an ordinary feed, or of an auctioned one."""
        wait_s = 0 if self.can_push and not auctioned else self._polling(speed)[1]
        trips = 1 if speed.lost_gas_usd else 2
        return round(1_000 * (self.lag_s + wait_s + trips * self.round_trip_s))

    def estimate(self, keys: Mapping[str, Any]) -> dict[str, int]:
        """Return the reactions and the bill with some settings."""
        speed = Speed(**keys)
        interval_s, _ = self._polling(speed)
        # A poll makes two calls, a read of events up to four, and a minute's upkeep eight. Reading
        # the nonce, the fees and the balance takes another four a minute.
        upkeep = 12 if speed.tip_ppm or speed.lost_gas_usd else 8
        calls = _DAY_S * (2 / interval_s + 4 / speed.events_s + upkeep / 60)
        calls += PUSHES_A_DAY * self.can_push
        return {
            "reaction_ms": self.reaction_ms(speed),
            "auctioned_reaction_ms": self.reaction_ms(speed, auctioned=True),
            "calls_a_day": int(round(calls, -3)),
            "usd_a_month": round(30 * calls * USD_PER_MILLION_CALLS / 10**6),
        }

    def choices(self) -> dict[str, dict[str, Any]]:
        """Return each choice with its settings and its estimate."""
        rows = {choice.value: self.settings(choice) for choice in SpeedChoice}
        return {name: {"settings": keys, **self.estimate(keys)} for name, keys in rows.items()}


def block_s_of(chain: Chain) -> float:
    """Return a chain's block time."""
    return FACTS[chain.id].block_s if chain.id in FACTS else ASSUMED_BLOCK_S


def timing_of(chain: Chain, heads: HeadPoller, *, can_push: bool) -> EndpointTiming:
    """Return the timing of a chain whose heads have been read."""
    return EndpointTiming(block_s_of(chain), heads.round_trip_s, can_push, heads.lag_s)


async def measure_timing(chain: Chain) -> EndpointTiming:
    """Time a few requests to a chain's endpoints.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    heads = HeadPoller(chain, 0, block_s_of(chain))
    for _ in range(3):
        await heads.read_head()
    await heads.sample_lag()
    return timing_of(chain, heads, can_push=bool(sockets_of(chain)))
