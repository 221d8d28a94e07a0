"""Measure what a trader is shown and told, in the world of `trader_lives`, on virtual time.

profit     the shown profit after 28 days against the wallet, with USDC
cover      the health of a hedge whose winning pool cannot pay all gains
cancel     the time from a cancelled close's price until its trader is told
rush       the fees lost by five orders in a row, each confirmed before the last is filled
frozen     the shown health against the member's, from a liquidation at a frozen feed to finality
releases   the dollars kept in a crash on rule sets 4 and 5, against that release's own client
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import argparse
import json
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import TypeVar

import trio

from keeper.common.units import PPM, ChainId
from keeper.transactions.key_derivation import role_address
from keeper.transactions.request import SenderRole
from scripts.benches._baseline import started
from scripts.benches._figure import at_least, at_most, figure
from scripts.benches._released_trader import ReleasedTrader
from scripts.benches._resource_usage import progress
from tests.support.faults.transport import HttpRequest
from tests.support.loopback_server import LoopbackServer, QuietHandler
from tests.support.trader_lives.chains import LazyChain, hex_of
from tests.support.trader_lives.checker import HEALTH_TOLERANCE, LifeOutcome
from tests.support.trader_lives.feeds import differing_feeds
from tests.support.trader_lives.life import Life, Start
from tests.support.trader_lives.owner import Owner
from tests.support.trader_lives.world import (
    DAY_S,
    FIRST_VENUE,
    HUB_BLOCK_S,
    MARKET,
    SECOND_MARKET,
    SECOND_VENUE,
    Setting,
    World,
    run_in_world,
    write_private,
)

T = TypeVar("T")

PROTECTED = "3m"
START = Start(0, 6, ("USDC",), 10_000)
UNTIDY = Setting(6, 2_000_000, feeds=differing_feeds(0), has_second_market=True)
RELEASES = {
    4: "e9c6f473fbe4036b9364de63a1d9d9ea3781dd7c",
    5: "217e123b9f175ac3db3fdaddba6da9e1e46b634b",
}
"""The revisions of 0.4.0 and 0.5.0, by their rule sets."""


async def _trader(world: World, size_usd: int = START.size_usd) -> Life:
    life = Life(replace(START, size_usd=size_usd), world, LifeOutcome(0), Owner(world))
    await life.fund()
    return life


async def _open(life: Life, venue: ChainId, side: str, size: str) -> None:
    attempt = await life.trade(venue, side, size)
    assert attempt.state == "completed", attempt


async def profit(world: World) -> bool:
    """Hold a long for 28 days, read its profit, close it, and withdraw everything."""
    life = await _trader(world)
    await _open(life, FIRST_VENUE, "long", "10")
    await world.skip()
    await world.skip(28 * DAY_S, 1.005)
    shown = await life.owner.show()
    await life.trade(FIRST_VENUE, "close", "100%", is_quiet=True)
    await life.run(actions=0)
    place, (position,) = (life.home, "USDC"), shown["positions"]
    change = life.checker.wallet(*place) - life.checker.minted[place]
    figure("trader_wallet_change", change / PPM, "USD")
    figure("trader_net_profit_error", abs(position["net_profit_uusd"] - change) / PPM, "USD")
    totals = position["total_profit_uusd"], shown["total_profit_uusd"]
    error = max(abs(total - change) for total in totals) / PPM
    return at_most("trader_shown_profit_error", error, "USD", 1)


async def cover(world: World) -> bool:
    """Let the price rise by 80 % while the member has no gas with which to close a position."""
    life = await _trader(world)
    await _open(life, FIRST_VENUE, "long", "3")
    await _open(life, SECOND_VENUE, "short", "3")
    await world.skip()
    assert world.member.keys is not None
    for venue in (FIRST_VENUE, SECOND_VENUE):
        for role in SenderRole:
            sender = hex_of(role_address(world.member.keys.operator, role))
            world.chains[venue].call("anvil_setBalance", sender, "0x0")
    await world.skip(price_factor=1.8)
    await life.compare()
    outcome, pools = life.checker.outcome, (await life.checker.sealed())["pools"]
    progress("\n".join(outcome.events))
    payable = min(pool["payable_ppm"] for pool in pools) / 10_000
    goals = (
        at_most("trader_cover_payable_gain", payable, "%", 90),
        at_least("trader_cover_healths", outcome.healths, "comparisons", 2),
        at_most("trader_cover_error", 100 * outcome.health_error, "%", 100 * HEALTH_TOLERANCE),
        at_most("trader_cover_violations", len(outcome.violations), "", 0),
    )
    return all(goals)


async def cancel(world: World) -> bool:
    """Close with a limit of 1 % just before a fall of 2 %, at several phases of the polls."""
    life, delays = await _trader(world), []
    await _open(life, FIRST_VENUE, "long", "3")
    for phase in range(3):
        known_at = 0.0

        async def fall(wait_s: float) -> None:
            nonlocal known_at
            await trio.sleep(wait_s)
            world.move_price(0.98)
            known_at = world.chains[FIRST_VENUE].times[-1] + world.setting.venue_block_s

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fall, 42 + 4.3 * phase)  # after the order's delay
            terms = {"chain": FIRST_VENUE, "side": "close", "size": "100%", "slippage": 1}
            attempt = await life.owner.press("trade", market=MARKET, **terms)
        assert attempt.state == "failed", attempt
        delays.append(clock.now() - known_at)
    return at_most("trader_cancellation_told", max(delays), "s", 10)


async def rush(world: World) -> bool:
    """Order $90,000 of ether and bitcoin five times in a row, with $150,000 of collateral."""
    life = await _trader(world, 150_000)
    markets = MARKET, SECOND_MARKET, MARKET, MARKET, SECOND_MARKET
    orders = [
        (FIRST_VENUE, market, "short", f"${90_000 - 100 * at}") for at, market in enumerate(markets)
    ]
    lost = await life.untidy.in_a_row(orders)
    outcome = life.checker.outcome
    progress("\n".join(outcome.events))
    filled = sum("trade" in event and ": completed" in event for event in outcome.events)
    goals = (
        at_most("trader_rush_lost_fees", lost / PPM, "USD", 0),
        at_least("trader_rush_filled", filled, "orders", len(orders)),
    )
    return all(goals)


async def frozen(world: World) -> bool:
    """Let a short of 45 ETH be liquidated in part while its venue's feed is frozen."""
    life = await _trader(world, 35_000)
    await _open(life, FIRST_VENUE, "short", "45")
    await world.skip()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(life.watcher.run)
        readings = await life.untidy.liquidation_at_frozen_feed(FIRST_VENUE, is_skipping=False)
        nursery.cancel_scope.cancel()
    outcome = life.checker.outcome
    progress("\n".join(outcome.events))
    figure("trader_frozen_final_health", await life.checker.health() or 0, "")
    shown = [one.shown["health_ppm"] / PPM for one, _ in readings]
    figure("trader_frozen_highest_shown_health", max(shown, default=0), "")
    errors = [abs(error) for one, error in readings if error > 0 or not one.is_marked]
    goals = (
        at_least("trader_frozen_readings", len(readings), "readings", 1),
        at_most("trader_frozen_error", 100 * max(errors, default=0), "%", 100 * HEALTH_TOLERANCE),
        at_most("trader_frozen_violations", len(outcome.violations), "", 0),
    )
    return all(goals)


@contextmanager
def _served(chain: LazyChain) -> Iterator[str]:
    """Serve a chain to another process. It asks only while this one's event loop is blocked."""
    lock = threading.Lock()

    class Handler(QuietHandler):
        def do_POST(self) -> None:  # noqa: N802
            body = self.rfile.read(int(self.headers["Content-Length"]))
            with lock:
                reply = chain.answer(HttpRequest("POST", "/", body))
            headers = (*reply.headers, ("Connection", "close"))
            self.wfile.write(replace(reply, headers=headers).encode())

    with LoopbackServer(Handler) as server:
        yield f"http://127.0.0.1:{server.server_port}"


async def crash(world: World, *, is_released: bool) -> float:
    """Return the dollars kept if one venue's feed falls by 9 % in a minute, ahead of the others."""
    life = await _trader(world)
    await world.skip()
    await _open(life, FIRST_VENUE, "long", "14")
    await world.skip()
    level = f"{(1 + 2 * (await life.checker.health() or 0)) / 3:.2f}"

    async def fall() -> None:
        world.late_feeds = world.chains.keys() - {FIRST_VENUE}
        for step in range(15):
            await trio.sleep(HUB_BLOCK_S)
            world.move_price(0.981 if step < 5 else 1)
            world.late_feeds = world.late_feeds if step < 8 else ()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(fall)
        if is_released:
            await _protect_as_released(world, life.owner, level)
        else:
            await life.owner.press("protect", health=level, reduce="on", duration=PROTECTED)
    await world.skip()
    for row in (await life.owner.history())["entries"][::-1]:
        progress(", ".join(f"{row[key]}" for key in ("kind", "size", "price_e8", "fee_uusd")))
    return float((await life.checker.sealed())["equity_uusd"] / PPM)


async def _protect_as_released(world: World, owner: Owner, level: str) -> None:
    address, revision = hex_of(owner.address), RELEASES[world.setting.rule_set]
    world.chains[FIRST_VENUE].call("anvil_impersonateAccount", address)
    description = json.loads(await trio.Path("net.json").read_text())
    write_private("old.json", json.dumps(description | {"api": []}))  # the member is blocked too
    with ExitStack() as stack:
        rpc = {int(at): stack.enter_context(_served(chain)) for at, chain in world.chains.items()}
        arguments = str(Path.cwd() / "old.json"), address, rpc, str(Path.cwd() / "old")
        trader = stack.enter_context(
            started(ReleasedTrader, *arguments, baseline=True, revision=revision)
        )
        pause = trader.call("protect", clock.now(), level, PROTECTED)
        while pause is not None:
            await trio.sleep(pause)
            pause = trader.call("resume", clock.now())


def releases() -> bool:
    """Give each client the same crash, in a world of its own."""
    goals = []
    for rule_set in RELEASES:
        name, setting = f"trader_kept_on_rule_set_{rule_set}", Setting(rule_set, 500_000)
        old, new = (_run(setting, partial(crash, is_released=one)) for one in (True, False))
        figure(f"{name}_as_released", old, "USD")
        goals.append(at_least(name, 100 * new / old, "%", 99))
    return all(goals)


def _run(setting: Setting, story: Callable[[World], Awaitable[T]]) -> T:
    """Return a story's result from a process of its own."""
    with ProcessPoolExecutor(1, get_context("fork")) as process:
        return process.submit(run_in_world, setting, story).result()


PARTS: dict[str, Callable[[], bool]] = {
    "profit": lambda: _run(Setting(6, 50_000), profit),
    "cover": lambda: _run(Setting(6, 5_000), cover),
    "cancel": lambda: _run(Setting(6, 50_000, venue_block_s=2), cancel),
    "rush": lambda: _run(UNTIDY, rush),
    "frozen": lambda: _run(UNTIDY, frozen),
    "releases": releases,
}


def main() -> bool:
    """Return whether the selected parts meet their goals."""
    parser = argparse.ArgumentParser(description="Measure what a trader is shown and told.")
    parser.add_argument("--part", action="extend", nargs="+", choices=PARTS, help="all by default")
    goals = [PARTS[name]() for name in parser.parse_args().part or PARTS]
    return all(goals)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
