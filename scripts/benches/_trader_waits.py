"""Time a trader's commands against whole members, on virtual time, and print the results as JSON.

The argument is the number of members. Run this module as its own process: it replaces the clocks.
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import json
import sys
from typing import Any

import trio

from keeper.contracts.records import perps
from keeper.devnet.results import EXECUTED_TOPIC
from keeper.devnet.scenarios.liquidation import until
from keeper.network.deploy.contract_calls import view
from tests.support.finality_steps import ETHEREUM_STEPS, FinalitySteps
from tests.support.virtual_devnet.planned import (
    DEPOSIT_USD,
    HUB,
    LEAVER,
    LONGS,
    NEWCOMER,
    PRICE_USD,
    USD,
    VENUE,
    PlannedNetwork,
    run_planned,
)

LONG_ETH = 16


class Journey(PlannedNetwork):
    """A network on which something is measured."""

    async def measure(self) -> dict[str, Any]:
        """Return the slowest of each wait, on a feed that publishes nothing until the last one."""
        fills, grants = [], []
        for index in (*LONGS, LEAVER):
            fills.append(await self.trade(index, f"order ETH-USD {LONG_ETH}"))
            requested_s = await self.event_time(perps.CREDIT_REQUESTED_TOPIC, index)
            grants.append(await self.event_time(perps.CREDIT_SET_TOPIC, index) - requested_s)
            await trio.sleep(0.7 * index)  # another phase of the blocks and the members' polls
        first_s = await self.trade(NEWCOMER, f"deposit {DEPOSIT_USD} --chain {HUB}")
        first_s += await self.trade(NEWCOMER, "order ETH-USD 10")
        await self.trade(LEAVER, f"order ETH-USD {LONG_ETH} --close")
        closed_s = clock.now()
        cash_s = await self.trade(LEAVER, f"withdraw all --chain {HUB} --wait")
        cash = await view(
            self.anvils[HUB].rpc, "DevToken", self.token, "balanceOf", self.owner(LEAVER)
        )
        venue, account = (
            self.cluster.spec.chain(VENUE),
            self.cluster.spec.account(self.owner(LEAVER)),
        )
        result = await view(
            self.anvils[VENUE].rpc, "Perps", venue.contract("Perps"), "realised", account
        )
        await self.publish(PRICE_USD * 94 // 100)
        fell_s = clock.now()
        await until("a liquidation", lambda: self.event_time(EXECUTED_TOPIC), 300)
        return {
            "credit_s": max(grants),
            "fill_s": max(fills),
            "first_fill_s": first_s,
            "cash_s": cash_s,
            "cash_after_final_s": closed_s + cash_s - ETHEREUM_STEPS.final_at(closed_s),
            "remainder_usd": DEPOSIT_USD + (result - cash) / USD,
            "leverage": LONG_ETH * PRICE_USD / DEPOSIT_USD,
            "liquidation_s": await self.event_time(EXECUTED_TOPIC) - fell_s,
        }


def play(kind: type[Journey], members: int, steps: FinalitySteps = ETHEREUM_STEPS) -> None:
    """Found a journey's network on virtual time, and print what it measures."""

    async def story(journey: Journey) -> dict[str, Any]:
        await journey.fund()
        await journey.found()
        return await journey.measure()

    sys.stdout.write(json.dumps(run_planned(kind, members, story, steps)) + "\n")


if __name__ == "__main__":
    play(Journey, int(sys.argv[1]))
