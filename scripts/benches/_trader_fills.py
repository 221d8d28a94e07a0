"""Time orders against four whole members, on virtual time, and print the results as JSON.

Each byte between two members takes 80 ms. The argument is "exchanges", or the contract version of a
network whose members read none. Run this module as its own process.
"""

from scripts.benches._trader_waits import LEAVER, LONGS, Journey, play  # isort: skip  (it replaces the clocks)

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import trio

from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.releases import CURRENT_VERSION
from tests.support.chains.trader_chains import deploying_version
from tests.support.faults import clock
from tests.support.virtual_devnet.distance import distant_nodes
from tests.support.virtual_devnet.planned import PRICE_USD, VENUE

MEMBERS = 4
TRADERS = (*LONGS, LEAVER)
ONE_WAY_S = 0.08
ROUND_S = 20
STOP_STEP_USD = 6
"""The distance between two stops. It is within the band in which one round fires."""


@dataclass(frozen=True, slots=True)
class Timing:
    """One order: the time of its command, that from its block to its fill's, and its fill's gas."""

    command_s: float
    fill_s: int
    gas: int


class Fills(Journey):
    """Seven traders open, add, close and are stopped, one at a time."""

    async def measure(self) -> dict[str, Any]:
        """Return the timings of each case."""
        return await (self._with_exchanges() if self.has_exchanges else self._without_exchanges())

    async def _with_exchanges(self) -> dict[str, Any]:
        first = await self._series("order ETH-USD 4")
        ordinary = await self._series("order ETH-USD 0.2 --close")
        ordinary += await self._series("order ETH-USD 0.1")
        stops = [await self._stop(index, step) for step, index in enumerate(TRADERS[:5], 1)]
        await self.cluster.keepers[-1].stop()
        one_down = await self._series("order ETH-USD 0.1 --close", TRADERS[5:] * 5)
        return {
            "first_command_s": [one.command_s for one in first],
            "command_s": [one.command_s for one in ordinary],
            "fill_s": [one.fill_s for one in ordinary],
            "gas": [one.gas for one in ordinary],
            "stop_s": stops,
            "one_down_s": [one.fill_s for one in one_down],
        }

    async def _without_exchanges(self) -> dict[str, Any]:
        """Open on a quiet feed, and close on one that publishes the same price every `ROUND_S`."""
        traders = TRADERS[:4]
        quiet = await self._series("order ETH-USD 4", traders)
        busy = []
        for phase, index in enumerate(traders):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._publish_rounds, phase * ROUND_S / len(traders))
                busy += await self._series("order ETH-USD 4 --close", [index])
                nursery.cancel_scope.cancel()
        return {
            "quiet_s": [one.fill_s for one in quiet],
            "busy_s": [one.fill_s for one in busy],
            "gas": [one.gas for one in busy],
            "cost_usd": [-await self.realised_usd(index) for index in traders],
        }

    async def _publish_rounds(self, first_s: float) -> None:
        await trio.sleep(first_s)
        while True:
            next_at = trio.current_time() + ROUND_S
            with trio.CancelScope(shield=True):  # the wallet must learn of its transaction
                await self.report_price(PRICE_USD)
            await trio.sleep_until(next_at)

    async def _series(self, line: str, traders: Sequence[int] = TRADERS) -> list[Timing]:
        timings: list[Timing] = []
        for index in traders:
            await trio.sleep(0.3 + 1.13 * (index + len(timings)) % 8)  # another phase of the polls
            command_s = await self.trade(index, line)
            (placed_s, _), (filled_s, gas) = self._last_order(index)
            timings.append(Timing(command_s, filled_s - placed_s, gas))
        return timings

    async def _stop(self, index: int, step: int) -> int:
        """Return the time from the block of the round that reaches a stop to that of its fill."""
        price_usd = PRICE_USD - step * STOP_STEP_USD
        await self.trade(index, f"triggers ETH-USD --stop {price_usd}")
        await trio.sleep(10 + 0.7 * step)
        block = await self.report_price(price_usd)
        reached_s = self.chains[VENUE].blocks[block].at_ms // 1000
        await trio.sleep(30)
        (placed_s, _), (filled_s, _) = self._last_order(index)
        assert placed_s >= reached_s, "the stop has not fired"
        return filled_s - reached_s

    def _last_order(self, index: int) -> list[tuple[int, int]]:
        """Return the time and the gas of a trader's last order, and those of its fill."""
        venue, found, words = self.chains[VENUE], [], set()
        for name in ("Ordered", "Filled"):
            log = self.events(VENUE, "Perps", name, self.account_of(index))[-1]
            receipt = venue.call("eth_getTransactionReceipt", log["transactionHash"])
            found.append((venue.time_of(log), int(receipt["gasUsed"], 16)))
            data = bytes.fromhex(log["data"][2:])
            words.add((unsigned(data, 0), signed(data, 2)))  # the order's number and size
        assert len(words) == 1, f"the order of trader {index} is not filled at {clock.now():.0f}"
        return found


def main(case: str) -> None:
    """Play the journey with exchanges, or without them on the contracts of a version."""
    Fills.has_exchanges = case == "exchanges"
    version = CURRENT_VERSION if Fills.has_exchanges else int(case)
    with deploying_version(version), distant_nodes(ONE_WAY_S):
        play(Fills, MEMBERS)


if __name__ == "__main__":
    main(sys.argv[1])
