"""The liquidator's shadow report beside the earnings of a live run, on the same 100 liquidations.

    python -m tests.support.liquidator.shadow_forecast

The whole node runs twice from the same state, in the fault harness: unmodified Aave v3.6 and
Uniswap v3, pushed blocks of 200 ms, a round trip of 100 ms, and virtual time. The shadow figure is
that of `keeper venue report`. The live figure is the change of the keeper's balances on the chain.
It has the gas that `keeper wallet balances` advises after the shadow run.

Each fall of a price makes one loan liquidatable. A rival liquidates it after one of `RIVAL_BLOCKS`,
and is first within its block. Every third loan has an auctioned feed. Half of its updates are sold
to the rival, and the others take effect at the feed's cutoff, without a log.
"""

import tests.support.faults.replayable  # noqa: F401  # isort: skip

import io
import json
import math
import random
import re
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack, redirect_stdout
from dataclasses import dataclass
from functools import partial
from typing import Any

import trio

from keeper.cli.main import app
from keeper.devnet.contract_harness import MAX_UINT, Contract
from keeper.liquidator.reaction import EndpointTiming, SpeedChoice
from keeper.venues.aave_v3.calls import LIQUIDATION_CALL
from tests.support.faults.blocking import run_blocking
from tests.support.faults.chain import GWEI
from tests.support.faults.forks import PROCESS
from tests.support.faults.runner import Runner, new_world
from tests.support.faults.stories.liquidations import AaveLiquidation
from tests.support.faults.stories.loans import raw
from tests.support.faults.transport import LATENCY_S
from tests.support.faults.websocket import WebSocketEndpoint
from tests.support.faults.world import World
from tests.support.figures import at_least, at_most, figure
from tests.support.liquidator.market import account_address, new_account
from tests.support.protocols.lending import E8, ETHER, USD
from tests.support.protocols.price_oracles import SVR_CUTOFF_S, feed_proxy, svr_feed

LOANS, RACE_S, BLOCK_S, START_S = 100, 6, 0.2, 60
LIVE_DELAY_S = 0.7
"""The live run starts later, because two real runs do not start in step."""
BASE_FEE = GWEI // 200
RIVAL_BLOCKS = (1, 2, 3, 5, 8, 13, 21, 27)
SWAP = "exactInputSingle((address,address,uint24,address,uint256,uint256,uint256,uint160))"
LIQUIDATE = "liquidationCall(address,address,address,uint256,bool)"


@dataclass(frozen=True, slots=True)
class Race:
    """One loan. It becomes liquidatable at `dollars`, and `rival_blocks` is 0 for a sold update."""

    borrower: str
    ethers: int
    dollars: int
    at_s: float
    rival_blocks: int
    is_auctioned: bool


def races() -> list[Race]:
    """Return the loans in the order of their falls."""
    rng, rows = random.Random(1), []
    for number in range(LOANS):
        is_auctioned, is_sold = number % 3 == 2, number % 6 == 2
        offset_s = rng.randrange(2) if is_auctioned else BLOCK_S * rng.randrange(10)
        at_s, blocks = START_S + RACE_S * number + offset_s, rng.choice(RIVAL_BLOCKS)
        loan = account_address(number), rng.randint(5, 15), 1_900 - number
        rows.append(Race(*loan, at_s, 0 if is_sold else blocks, is_auctioned))
    return rows


class Races(AaveLiquidation):
    """The loans of `races`, against ether and against a token with an auctioned feed."""

    gas_wei, length_s = 0, START_S + RACE_S * LOANS + 30

    def add_endpoint(self, world: World) -> str:
        """Offer the chain over HTTP and over a WebSocket."""
        socket = WebSocketEndpoint("socket", self.base)
        self.urls = super().add_endpoint(world), world.add_websocket(socket)
        return self.urls[0]

    async def open_loans(self) -> Sequence[str]:
        """List the second token, and open deep pools and all loans."""
        market = self.market
        harness, aave, usdc = market.harness, market.aave, market.usdc
        await harness.anvil.rpc.call("anvil_autoImpersonateAccount", [True])
        proxy = await feed_proxy(harness, market.feed)
        await aave.oracle.tx("setAssetSources", [market.weth.address], [proxy.address])
        self.token, self.svr = await harness.token("SVR", 18), await svr_feed(harness, market.feed)
        proxy = await feed_proxy(harness, self.svr)
        await aave.list_reserve(self.token, proxy, (8_000, 8_300, 10_500))
        for token in (market.weth, self.token):
            await market.dex.add_pool((token, usdc), (10**5 * ETHER, 2 * 10**8 * USD), ticks=2_000)
            await token.tx("mint", self.admin, 10**31)
            await token.tx("approve", market.dex.router.address, MAX_UINT)
        await usdc.tx("approve", aave.pool.address, MAX_UINT)
        for number, race in enumerate(races()):
            user = await new_account(market, number)
            debt = race.ethers * (2 * race.dollars + 1) * 83 * USD // 200
            await aave.borrow(user, self.collateral(race), race.ethers * ETHER, usdc, debt)
        return ["aave_v3@base"]

    async def play(self, world: World) -> None:
        """Run every race."""
        async with trio.open_nursery() as nursery:
            for race in races():
                nursery.start_soon(self.run, world, race)

    def collateral(self, race: Race) -> Contract:
        return self.token if race.is_auctioned else self.market.weth

    async def run(self, world: World, race: Race) -> None:
        """Let a price fall in the block at `race.at_s`, and let the rival liquidate."""
        market, token, send = (
            self.market,
            self.collateral(race),
            partial(self.base.send, self.admin),
        )

        async def before_block(at_s: float) -> None:
            await trio.sleep(max(0.0, at_s - BLOCK_S / 2 - world.elapsed()))

        if race.is_auctioned and race.rival_blocks:
            await before_block(race.at_s - SVR_CUTOFF_S)
            send(self.svr.address, "transmit(int256)", race.dollars * E8)
        await before_block(race.at_s)
        if not race.is_auctioned:
            send(market.feed.address, "set_answer(int256)", race.dollars * E8)
        elif not race.rival_blocks:
            send(self.svr.address, "transmitSecondary(int256)", race.dollars * E8)
        self.price = race.dollars
        pair, root = (token.raw, market.usdc.raw), self.root_price(token.raw)
        send(market.dex.router.address, SWAP, (*pair, 500, raw(self.admin), 2**40, 10**30, 0, root))
        if race.rival_blocks:
            await before_block(race.at_s + BLOCK_S * race.rival_blocks)
        send(market.aave.pool.address, LIQUIDATE, *pair, raw(race.borrower), MAX_UINT, False)


class Comparison(Runner):
    """Runs the races in copies of one world."""

    story: Races

    def result(self, mode: str, gas_wei: int = 0) -> dict[str, Any]:
        """Return the keeper's report, with the facts of the chain."""
        (result,) = list(self._forked(partial(self._race, mode, gas_wei)))
        if not isinstance(result, dict):
            raise ChildProcessError(result[0])
        return result

    def _configure(self, mode: str) -> None:
        story, file = self.story, self.world.machine.home / "keeper.toml"
        keys = EndpointTiming(BLOCK_S, LATENCY_S, True).settings(SpeedChoice.FAST)
        lines = "".join(f"{key} = {value}\n" for key, value in keys.items())
        text = file.read_text().replace(*story.urls)
        text = text.replace("[venues.base]\n", f"[venues.base]\n{lines}")
        file.write_text(re.sub(r'(?m)^mode = "live"', f'mode = "{mode}"', text))
        story.base.set_fee(BASE_FEE)

    async def _race(self, mode: str, wei: int) -> None:
        story, world, chain = self.story, self.world, self.story.base
        self._configure(mode)
        chain.send(story.admin, story.account, wei=wei)
        async with trio.open_nursery() as nursery:
            world.begin(nursery, (), {})
            nursery.start_soon(story.play, world)
            await trio.sleep(LIVE_DELAY_S * (mode == "live"))
            nursery.start_soon(world.machine.run)
            await trio.sleep(story.length_s)
            text = await world.machine.command("venue", "report", "--json", f"--last={2 * LOANS}")
            query = {"fromBlock": "earliest", "topics": ["0x" + LIQUIDATION_CALL.hex()]}
            logs = chain.logs(query, chain.number_at(math.inf))
            (usdc,) = chain.read(
                story.market.usdc.address, "balanceOf(address)", raw(story.account)
            )
            gas_usd = (wei - chain.balance(story.account)) / ETHER * (1_900 - LOANS / 2)
            facts = {"earned_usd": usdc / USD - gas_usd, "on_chain": len(logs)}
            if mode == "shadow":
                facts["advised_wei"] = await self._advised_wei()
            PROCESS.send(json.loads(text)["base"] | facts)
            PROCESS.end()

    async def _advised_wei(self) -> int:
        with redirect_stdout(io.StringIO()) as output:
            await run_blocking(
                partial(app, ["wallet", "balances", "--json"], standalone_mode=False)
            )
        rows = json.loads(output.getvalue())
        return max(int(row["gas_recommended_wei"]) for row in rows)


def compare(shadow: dict[str, Any], live: dict[str, Any]) -> None:
    """Print the figures."""
    earned = live["earned_usd"]
    forecast = (shadow["ahead_uusd"] - shadow["lost_races_uusd"]) / USD
    first = Counter(row["key"] for row in shadow["last"] if row["verdict"] == "earlier")
    won = Counter(row["key"] for row in live["last"] if row["verdict"] in ("won", "same_block"))
    false_wins = (first - won).total()
    counts = [count for run in (shadow, live) for count in (len(run["last"]), run["on_chain"])]
    figure("liquidations", min(counts), "loans", f"= {LOANS}", set(counts) == {LOANS})
    at_least("live wins", live["liquidations"].get("won", 0), "loans", 1)
    figure("forecast", forecast, "USD")
    figure("live earnings", earned, "USD")
    at_most("error", 100 * abs(forecast - earned) / max(1, abs(earned)), "%", 10)
    at_most("false wins", false_wins, "loans", 0)


async def main() -> None:
    """Run the races in shadow mode, and then live."""
    async with AsyncExitStack() as stack:
        comparison = Comparison(Races(), new_world(stack))
        await comparison.story.build(comparison.world, stack)
        await comparison.prepare(virtual=True)
        shadow = comparison.result("shadow")
        compare(shadow, comparison.result("live", shadow["advised_wei"]))


if __name__ == "__main__":
    trio.run(main)
