"""Check what a trader is shown and told in one story, whose name is the argument.

profit     the shown profit after 28 days against the wallet, with USDC
cover      the health of a hedge whose winning pool cannot pay all gains
cancel     the time from a cancelled close's price until its trader is told
rush       the fees lost by five orders in a row, each confirmed before the last is filled
frozen     the shown health against the member's, from a liquidation at a frozen feed to finality
"""

from tests.support.faults.virtual_time import clock  # isort: skip

import sys
from collections.abc import Awaitable, Callable
from dataclasses import replace

import trio

from keeper.common.units import PPM, ChainId
from keeper.contracts.releases import CURRENT_VERSION
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from tests.support.figures import at_least, at_most, figure
from tests.support.resource_usage import progress
from tests.support.trader_lives.checker import HEALTH_TOLERANCE, LifeOutcome
from tests.support.trader_lives.feeds import differing_feeds
from tests.support.trader_lives.life import Life, Start
from tests.support.trader_lives.owner import Owner
from tests.support.trader_lives.world import (
    FIRST_VENUE,
    MARKET,
    SECOND_MARKET,
    SECOND_VENUE,
    Setting,
    World,
    run_in_world,
)
from tests.support.virtual_devnet.planned import DAY_S

START = Start(0, CURRENT_VERSION, ("USDC",), 10_000)
UNTIDY = Setting(
    CURRENT_VERSION, 2_000_000, feeds=differing_feeds(0), has_second_market=True, has_exchanges=True
)


async def _trader(world: World, size_usd: int = START.size_usd) -> Life:
    life = Life(replace(START, size_usd=size_usd), world, LifeOutcome(0), Owner(world))
    await life.fund()
    return life


async def _open(life: Life, venue: ChainId, side: str, size: str) -> None:
    attempt = await life.trade(venue, side, size)
    assert attempt.state == "completed", attempt


async def profit(world: World) -> None:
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
    at_most("trader_shown_profit_error", error, "USD", 1)


async def cover(world: World) -> None:
    """Let the price rise by 80 % while the member has no gas with which to close a position."""
    life = await _trader(world)
    await _open(life, FIRST_VENUE, "long", "3")
    await _open(life, SECOND_VENUE, "short", "3")
    await world.skip()
    assert world.member.keys is not None
    for venue in (FIRST_VENUE, SECOND_VENUE):
        for role in SenderRole:
            sender = role_address(world.member.keys.operator, role)
            world.chains[venue].set_balance(sender, 0)
    await world.skip(price_factor=1.8)
    await life.compare()
    outcome, pools = life.checker.outcome, (await life.checker.sealed())["pools"]
    progress("\n".join(outcome.events))
    payable = min(pool["payable_ppm"] for pool in pools) / 10_000
    at_most("trader_cover_payable_gain", payable, "%", 90)
    at_least("trader_cover_healths", outcome.healths, "comparisons", 2)
    at_most("trader_cover_error", 100 * outcome.health_error, "%", 100 * HEALTH_TOLERANCE)
    at_most("trader_cover_violations", len(outcome.violations), "", 0)


async def cancel(world: World) -> None:
    """Close with a limit of 1 % just before a fall of 2 %, at several phases of the polls."""
    life, delays = await _trader(world), []
    await _open(life, FIRST_VENUE, "long", "3")
    for phase in range(3):
        known_at = 0.0

        async def fall(wait_s: float) -> None:
            nonlocal known_at
            await trio.sleep(wait_s)
            world.move_price(0.98)
            known_at = (
                world.chains[FIRST_VENUE].blocks[-1].at_ms / 1000 + world.setting.venue_block_s
            )

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fall, 42 + 4.3 * phase)  # after the order's delay
            terms = {"chain": FIRST_VENUE, "side": "close", "size": "100%", "slippage": 1}
            attempt = await life.owner.press("trade", market=MARKET, **terms)
        assert attempt.state == "failed", attempt
        delays.append(clock.now() - known_at)
    at_most("trader_cancellation_told", max(delays), "s", 10)


async def rush(world: World) -> None:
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
    at_most("trader_rush_lost_fees", lost / PPM, "USD", 0)
    at_least("trader_rush_filled", filled, "orders", len(orders))


async def frozen(world: World) -> None:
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
    at_least("trader_frozen_readings", len(readings), "readings", 1)
    at_most("trader_frozen_error", 100 * max(errors, default=0), "%", 100 * HEALTH_TOLERANCE)
    at_most("trader_frozen_violations", len(outcome.violations), "", 0)


PARTS: dict[str, tuple[Setting, Callable[[World], Awaitable[None]]]] = {
    "profit": (Setting(CURRENT_VERSION, 50_000), profit),
    "cover": (Setting(CURRENT_VERSION, 5_000), cover),
    "cancel": (Setting(CURRENT_VERSION, 50_000, venue_block_s=2), cancel),
    "rush": (UNTIDY, rush),
    "frozen": (UNTIDY, frozen),
}

if __name__ == "__main__":
    run_in_world(*PARTS[sys.argv[1]])
