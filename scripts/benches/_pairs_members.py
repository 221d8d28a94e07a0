"""Deposit, lend and order with the same dollars against four whole members, and print JSON.

The order's request for credit waits for the deposit, which becomes final together with the loan.
Loans are served once in a netting period, so the tick of that period decides which comes first.
One trader after another sends the three commands, until each tick has occurred.

Run this module as its own process: it replaces the clocks.
"""

from tests.support.faults.virtual_time import clock  # isort: skip

from dataclasses import replace
from typing import Any
from unittest.mock import patch

import trio

from keeper.devnet import launch
from keeper.devnet.scenarios.liquidation import all_sealed
from keeper.network.deploy.contract_calls import transaction
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.decisions import Context, Decision
from scripts.benches._trader_waits import DEPOSIT_USD, LEAVER, LONGS, Journey, play
from tests.support.chains.finality_steps import ETHEREUM_STEPS
from tests.support.contracts import E8, ETH_USD
from tests.support.in_process import attempt
from tests.support.resource_usage import progress
from tests.support.scenarios.clusters import start_all
from tests.support.virtual_devnet.planned import HUB, PRICE_USD, USD, VENUE

STEPS = replace(ETHEREUM_STEPS, step_s=ETHEREUM_STEPS.step_s + 1)
"""With one more second, each step falls on another tick of the netting period."""
ADDED_USD = 20_000
LOAN_USD = DEPOSIT_USD + ADDED_USD - 200
ORDER_ETH = 40
"""Its margin is about $24,600."""
LEAD_S = 60
"""How long before the deposit is final the members start, and the trader orders."""


class LendingJourney(Journey):
    """See the module."""

    def edit_plan(self, plan: str) -> str:
        """Add no allowance, so that a deposit counts only when it is final."""
        return plan

    async def measure(self) -> dict[str, Any]:
        """Return each trader's tick, collateral and position."""
        netting_ticks = self.cluster.parameters.clearing.netting_ticks
        rows = []
        for index in (LEAVER, *LONGS):
            await self._deposit_and_lend(index)
            tick = await self._order(index)
            rows.append({"tick": tick % netting_ticks, **await self._holdings(index)})
            progress(str(rows[-1]))
            if len({row["tick"] for row in rows}) == netting_ticks:
                break
        return {"ticks": netting_ticks, "traders": rows}

    async def _deposit_and_lend(self, index: int) -> None:
        """Send the first two commands, and wait until they are nearly final."""
        await launch.stop_keepers(self.cluster)  # they would only wait
        if STEPS.final_at(clock.now()) != STEPS.final_at(clock.now() + LEAD_S):
            await trio.sleep(LEAD_S)
        await self.deposit(index, ADDED_USD)
        await self.as_owner(index, f"pool lend {LOAN_USD} --chain {VENUE}")
        final_at = STEPS.final_at(clock.now())
        await self._renew_prices()
        await trio.sleep(final_at - LEAD_S - clock.now())
        await start_all(self.cluster.keepers)
        await self.cluster.wait("a sealed view", all_sealed, LEAD_S)

    async def _renew_prices(self) -> None:
        await self.report_price(PRICE_USD)
        for chain, wallet in self.wallets.items():
            for feed in self.cluster.spec.chain(chain).feeds:
                if feed.address != self.feeds["ETH"]:
                    await wallet.send(transaction("DevFeed", feed.address, "set_answer", E8))

    async def _order(self, index: int) -> int:
        """Send the third command, and return the tick of the first view that counts the deposit."""
        account = self.account_of(index)
        derive = TransferRule.derive
        ticks = []

        def observed(
            rule: TransferRule, context: Context, state: bytes
        ) -> tuple[bytes, tuple[Decision, ...]]:
            if (context.book.equity(account) or 0) > ADDED_USD * USD:
                ticks.append(context.tick)
            return derive(rule, context, state)

        with patch.object(TransferRule, "derive", observed):
            ended = await attempt(
                f"trade account order ETH-USD {ORDER_ETH} --timeout {LEAD_S + 90}s"
                f" --network net.json {self.endpoints} --key {index}.key"
            )
        assert not ended.status or "the request stays open" in ended.text, ended.text
        return min(ticks)

    async def _holdings(self, index: int) -> dict[str, Any]:
        account = self.account_of(index)
        balance = await self.read(HUB, "Vault", "balance_of", account, self.tokens["USDC"])
        size, *_ = await self.read(VENUE, "Perps", "position", account, ETH_USD)
        return {
            "collateral_usd": balance / USD,
            "has_lent": balance < DEPOSIT_USD * USD,
            "position_usd": size * PRICE_USD / E8,
        }


if __name__ == "__main__":
    play(LendingJourney, members=4, steps=STEPS)
