"""Time a trader's commands against whole members, on virtual time, and print the results as JSON.

The argument is the number of members. Run this module as its own process: it replaces the clocks.
"""

from tests.support.faults.virtual_time import clock  # isort: skip

import json
import sys
from typing import Any

import trio

from keeper.contracts.records.positions import SystemAccount
from tests.support.chains.finality_steps import ETHEREUM_STEPS, FinalitySteps
from tests.support.virtual_devnet.planned import (
    HUB,
    PRICE_USD,
    USD,
    VENUE,
    PlannedNetwork,
    run_planned,
    with_row,
)

LEAVER, NEWCOMER, *LONGS = range(2, 10)
"""Accounts of the chains' mnemonic. The longs' orders span one step of finality."""
DEPOSIT_USD, LONG_ETH = 10_000, 16


class Journey(PlannedNetwork):
    """A network on which something is measured."""

    def edit_plan(self, plan: str) -> str:
        return with_row(plan, f"chains.{HUB}", 'confirmations = 5\nallowance_usd = "50000"\n')

    async def fund(self) -> None:
        """Fund the pool and the insurance, and let all traders but the newcomer deposit."""
        for account in (self.pool, self.system(SystemAccount.INSURANCE)):
            await self.donate(account, 1_000_000)
        await self.give_tokens(NEWCOMER, DEPOSIT_USD)
        for index in (LEAVER, *LONGS):
            await self.deposit(index, DEPOSIT_USD)

    async def trade(self, index: int, line: str) -> float:
        """Run `keeper trade account` as a trader, and return how long it took."""
        began = clock.now()
        urls = (f"http://127.0.0.1:{member.http_port}" for member in self.members)
        api = " ".join(f"--api {url}" for url in urls if self.has_exchanges)
        await self.as_owner(index, f"account {line} {api}")
        return clock.now() - began

    def event_time(self, contract: str, name: str, *topics: bytes) -> int:
        """Return the time of the venue's first such event; 0 for none."""
        logs = self.events(VENUE, contract, name, *topics)
        return self.chains[VENUE].time_of(logs[0]) if logs else 0

    async def realised_usd(self, index: int) -> float:
        """Return a trader's realised result."""
        return float(await self.read(VENUE, "Perps", "realised", self.account_of(index)) / USD)

    async def measure(self) -> dict[str, Any]:
        """Return the slowest of each wait, on a feed that publishes nothing until the last one."""
        fills, grants = [], []
        for index in (*LONGS, LEAVER):
            fills.append(await self.trade(index, f"order ETH-USD {LONG_ETH}"))
            requested_s = self.event_time("Perps", "CreditRequested", self.account_of(index))
            grants.append(
                self.event_time("Perps", "CreditSet", self.account_of(index)) - requested_s
            )
            await trio.sleep(0.7 * index)  # another phase of the blocks and the members' polls
        first_s = await self.trade(NEWCOMER, f"deposit {DEPOSIT_USD} --chain {HUB}")
        first_s += await self.trade(NEWCOMER, "order ETH-USD 10")
        await self.trade(LEAVER, f"order ETH-USD {LONG_ETH} --close")
        closed_s = clock.now()
        cash_s = await self.trade(LEAVER, f"withdraw all --chain {HUB} --wait")
        (cash,) = self.chains[HUB].read(
            self.tokens["USDC"], "balanceOf(address)", self.owner(LEAVER)
        )
        result_usd = await self.realised_usd(LEAVER)
        await self.report_price(PRICE_USD * 94 // 100)
        fell_s = clock.now()
        with trio.fail_after(300):
            while not (executed_s := self.event_time("Awards", "Executed")):  # noqa: ASYNC110
                await trio.sleep(1)
        return {
            "credit_s": max(grants),
            "fill_s": max(fills),
            "first_fill_s": first_s,
            "cash_s": cash_s,
            "cash_after_final_s": closed_s + cash_s - ETHEREUM_STEPS.final_at(closed_s),
            "remainder_usd": DEPOSIT_USD + result_usd - cash / USD,
            "leverage": LONG_ETH * PRICE_USD / DEPOSIT_USD,
            "liquidation_s": executed_s - fell_s,
        }


def play(kind: type[Journey], members: int, steps: FinalitySteps = ETHEREUM_STEPS) -> None:
    """Found a journey's network on virtual time, and print what it measures."""

    async def story(journey: Journey) -> dict[str, Any]:
        await journey.fund()
        await journey.found()
        return await journey.measure()

    sys.stdout.write(json.dumps(run_planned(kind(members, steps), story)) + "\n")


if __name__ == "__main__":
    play(Journey, int(sys.argv[1]))
