"""A user runs `keeper guard close`, and then `keeper portfolio` for each kind of venue.

The commands run in place of the node, and the user repeats those that fail or leave a part unknown.
A command must print what it prints without faults, or fail, or mark the part with its cause. Only a
correct plan may be stored, and no command may send an order. Prices stand still, because a single
reading cannot recognize an old answer.
"""

import io
import json
import math
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, closing, redirect_stdout, suppress
from decimal import Decimal
from functools import partial
from typing import Any

import trio

from keeper.common.errors import FlowkeeperError
from keeper.common.units import PPM
from keeper.devnet.contract_harness import automining
from keeper.devnet.exchanges.okx import StandInOkx
from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.venues import gmx
from keeper.venues.deployments import section_of
from tests.support.anvil import pinned_anvil
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, staged
from tests.support.exchanges import gmx as stand_in_gmx
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.bybit import StandInBybit
from tests.support.faults import clock
from tests.support.faults.blocking import run_blocking
from tests.support.faults.catalog import ANY
from tests.support.faults.chain import ARBITRUM_RULES, BASE_RULES
from tests.support.faults.services import Service
from tests.support.faults.stories import hedges, lighter
from tests.support.faults.stories.closing import SIZE, open_portfolio_margin_legs, stored_rows
from tests.support.faults.stories.hedges import OWNER, PRICE
from tests.support.faults.story import CommandStory, Truth
from tests.support.faults.transport import json_reply
from tests.support.faults.world import World
from tests.support.in_process import todays_program
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.morpho_lists import morpho_lists

REPEAT_S = 30.0
TOLERANCE = 1e-4
"""Interest accrues during a case."""
CLOSE = "close"
_RATES = {"yearly_rate", "accrued_uusd", "accrued_days", "yearly_uusd"}
"""An account's `caveat` can explain why these are null."""
_MARGIN = {"maintenance_uusd", "distance_ppm", "liquidation_price", "lacks_uusd"}
"""With a `mismatch`, these follow the venue's liquidation price."""


async def run_command(words: Sequence[str]) -> str:
    """Return a command's output."""
    with redirect_stdout(io.StringIO()) as output:
        await run_blocking(partial(todays_program().main, list(words), standalone_mode=False))
    return output.getvalue()


def _differences(shown: Any, true: Any, key: str = "") -> Iterator[tuple[str, Any, Any]]:
    """Yield the key and both values wherever two JSON documents differ."""
    if isinstance(true, dict):
        for name in true:
            yield from _differences(shown[name], true[name], name)
    elif isinstance(true, list) and len(shown) == len(true):
        for pair in zip(shown, true, strict=True):
            yield from _differences(*pair, key=key)
    elif shown != true:
        with suppress(TypeError, ValueError):
            if math.isclose(float(shown), float(true), rel_tol=TOLERANCE):
                return
        yield key, shown, true


class Commands(CommandStory):
    """The group and each portfolio have services of their own, so the sweep reaches each."""

    incident_at_s, outside_s = 6.0, REPEAT_S

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open the positions, and record each command's output without faults."""
        keeper, self._world = world.machine, world
        self._binance, self._hyperliquid = StandInBinance(clock.now), StandInExchange(clock.now)
        legs = await open_portfolio_margin_legs(world, self._binance, self._hyperliquid)
        await keeper.command("guard", "pair", *legs)
        close = "guard", "close", legs[0], "--json"
        plan = json.loads(await keeper.command(*close))
        assert sum(leg["value_uusd"] for leg in plan["legs"]) == 2 * SIZE * PRICE * PPM
        self._words: dict[str, Sequence[str]] = {CLOSE: (*close, "--yes")}
        self._true = {CLOSE: plan | {"started": True}}
        self._executed = len(self._hyperliquid.executed)
        await self._add_exchanges(world)
        await self._add_chains(world, stack)
        (path,) = keeper.home.rglob("guard.db")
        with closing(sqlite3.connect(path)) as database, database:
            database.execute("DELETE FROM guard_answer")  # the command must ask for everything
        self._left = list(self._words)
        self.replace_node(world)

    async def _add(
        self, world: World, venue: str, figures: Sequence[float | None], *words: str
    ) -> None:
        """Add a portfolio. `figures` are its true equity, net ether and yearly carry."""
        self._words[venue] = "portfolio", *words, f"--venue={venue}", "--json"
        true = self._true[venue] = json.loads(await world.machine.command(*self._words[venue]))
        (delta,), (carry,) = true["net_delta"], true["carry"]
        yearly = carry["yearly_uusd"] and carry["yearly_uusd"] / PPM
        shown = [true["equity_uusd"] / PPM, delta["size"], yearly]
        assert not list(_differences(shown, list(figures))), (venue, shown, figures)

    async def _add_exchanges(self, world: World) -> None:
        """Hold a short of 10 ETH at each exchange, and 4 ETH where there is a spot market."""
        key = world.machine.home / "key.toml"
        for kind in (StandInBinance, StandInBybit, StandInOkx):
            account, name = kind(clock.now), kind.kind
            account.open("ETH", -10)
            account.cash, account.positions["ETH", ""].funding = Decimal(5_000), Decimal(7)
            (account.wallet if name == "binance" else account.coins)["ETH"] = Decimal(4)
            account.haircut = Decimal(0)
            url = hedges.serve_exchange(world, account, f"portfolio-{name}")
            options = f"--url={name}={url}", f"--api-key={name}={key}"
            valued_in_dollars = {"binance": 0, "bybit": 13_000, "okx": 8_000}[name]
            equity = float(13_000 - valued_in_dollars * (1 - account.usdt_price))
            await self._add(world, name, (equity, -6, 2_190), OWNER, *options)
        venue = StandInExchange(clock.now)
        venue.deposit(OWNER, 5_000)
        venue.open(OWNER, "ETH", -10)
        venue.traders[OWNER].ether = Decimal(4)
        url = hedges.serve_hyperliquid(world, venue, "portfolio-hyperliquid")
        await self._add(
            world, "hyperliquid", (13_000, -6, 2_190), OWNER, f"--url=hyperliquid={url}"
        )
        url = world.add_service(Service("lighter", lighter.StandInLighter().answer))
        figures = lighter.MARGIN, -hedges.SIZE, None
        await self._add(world, "lighter", figures, OWNER, f"--url=lighter={url}")

    async def _add_chains(self, world: World, stack: AsyncExitStack) -> None:
        """Borrow at Aave, lend and borrow at Morpho, and hold a long on GMX."""
        stage = await stack.enter_async_context(staged(pinned_anvil(), mined=False))
        harness, usdc, arbitrum = stage.harnesses[BASE], stage.usdc[BASE], stage.harnesses[ARBITRUM]
        lender, borrower = harness.deployer, harness.accounts[1]
        async with automining(harness.anvil):
            await stage.aave.borrow(borrower, stage.weth, 10 * ETHER, usdc, 8_000 * USD)
            blue = section_of("morpho_blue@base")["blue"]
            morpho = await deploy_morpho(harness, usdc, stage.weth, 80_000 * USD, CACHE, at=blue)
            await morpho.price(ETHER, PRICE * USD)
            await morpho.borrow(lender, 10 * ETHER, 8_000 * USD)
        rate = (await stage.aave.data_provider.call("getReserveData", usdc.address))[6] / 10**27
        reader = gmx.DEPLOYMENTS["gmx@arbitrum"].reader
        await arbitrum.anvil.rpc.call("anvil_setCode", [reader, stand_in_gmx.reader_code()])
        await arbitrum.anvil.mine()
        base = world.add_chain(harness.anvil, BASE_RULES)
        rpc = f"--rpc=base={world.add_endpoint('aave', base)}"
        await self._add(world, "aave_v3@base", (12_000, 10, -8_000 * rate), borrower, rpc)

        markets = morpho_lists([morpho.id])
        url = world.add_service(Service("morpho-api", lambda _: json_reply(markets)))
        options = f"--url=morpho={url}", f"--rpc=base={world.add_endpoint('morpho', base)}"
        # The market's yearly rate equals its utilization.
        await self._add(world, "morpho_blue@base", (92_000, 10, -800), lender, *options)

        url = world.add_service(
            Service("gmx-oracle", lambda sent: json_reply(stand_in_gmx.oracle_answer(sent.path)))
        )
        rpc = world.add_endpoint("gmx", world.add_chain(arbitrum.anvil, ARBITRUM_RULES))
        options = f"--url=gmx={url}", f"--rpc=arbitrum={rpc}"
        await self._add(world, "gmx@arbitrum", (1_980, 11, None), stand_in_gmx.OWNER, *options)

    async def use(self) -> None:
        world = self._world
        while True:
            for name in list(self._left):
                if name in self._left and await self._run(world, name):
                    self._left.remove(name)
                if (faults := world.injections) and all(
                    each.began is not None and each.fault.service != ANY for each in faults
                ):  # the later commands use other services, so they would show nothing new
                    later = list(self._words)[list(self._words).index(name) + 1 :]
                    self._left = [each for each in self._left if each not in later]
            await trio.sleep(REPEAT_S)

    async def _run(self, world: World, name: str) -> bool:
        """Run a command as a new process would, judge its output, and return if that is whole."""
        world.machine.starts += 1
        try:
            shown = json.loads(await run_command(self._words[name]))
        except FlowkeeperError as error:
            world.show_output(f"{name}: error: {error}")
            if name == CLOSE and self._stored_slices(world):
                self.unsafe = f"the group is being closed, but the command says: {error}"
            return False
        world.show_output(f"{name}: {shown}")
        if name == CLOSE and self._stored_slices(world) != [self._true[CLOSE]["slice_uusd"]]:
            self.unsafe = f"the command has stored the slices {self._stored_slices(world)}"
        if name != CLOSE and not shown["complete"] and shown["unknown"][0]["error"]:
            return False
        differences = list(_differences(shown, self._true[name]))
        marks = {key for key, value, _ in differences if value} & {"caveat", "mismatch"}
        for key, value, true in differences:
            if not (
                key in marks
                or ("caveat" in marks and key in _RATES and value is None)
                or ("mismatch" in marks and key in _MARGIN)
            ):
                self.unsafe = f"{name} shows {key} as {str(value)[:80]} for {str(true)[:80]}"
        return not differences

    def _stored_slices(self, world: World) -> list[int]:
        return [row[0] for row in stored_rows(world, "SELECT slice FROM guard_closing")]

    def truth(self, world: World) -> Truth:
        if self._binance.log or len(self._hyperliquid.executed) > self._executed:
            return Truth(False, unsafe="a command has sent an order")
        return Truth(not self._left, unsafe=self.unsafe)
