"""Measure a member's cost of standby orders and its time to fill, with 1 and with 1,000 orders.

A complete member runs on virtual time in the fault harness's story `duty`, with real Aave v3. It
watches every order, and wins as many duties as it takes. Each request takes the same time there and
computing takes none, so the time from the poll that sees a price until the broadcast gives the
round trips exactly.

The calls are those of all chains, less those of the same member before the first order. They are
counted for over an hour, which includes one reload of all loans. An argument replaces the 1,000.
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import math
import sys
from contextlib import AsyncExitStack
from dataclasses import replace

import trio

from keeper.contracts import selector
from keeper.contracts.standby import MAX_WINDOW_S
from keeper.network.duties.head_logs import ACTIVE_S
from scripts.benches._figure import at_most, figure
from tests.support.faults.runner import new_world, warm_up
from tests.support.faults.stories.duty import DEBT, OnDuty
from tests.support.faults.transport import LATENCY_S
from tests.support.faults.world import World

MANY = int(sys.argv[1]) if sys.argv[1:] else 1_000
BLOCK_S, BUDGET = 3, 200
"""The budget is in dollars. A keeper guards at most the value of its bond, here $250,000."""
BASELINE_S, MEASURED_S, DAY_S = 480, 3_660, 86_400
FILL = "eth_sendRawTransaction:" + selector("Standby", "fill").hex()


class ManyDuties(OnDuty):
    """The story's world, with room for all orders."""

    borrowers, inventory = MANY + 1, (MANY + 1) * BUDGET
    window_s = MAX_WINDOW_S
    rules = replace(OnDuty.rules, block_ms=1000 * BLOCK_S, final_s=2 * BLOCK_S)


async def calls_a_day(world: World, seconds: int) -> float:
    """Return the rate of the keeper's RPC calls over the next seconds."""
    world.sent.clear()
    await trio.sleep(seconds)
    return sum(len(sent.kinds) for sent in world.sent) * DAY_S / seconds


async def rescue(story: OnDuty, world: World, index: int, price: int, usual: set[str]) -> bool:
    """Let one loan fall below its trigger. `usual` are the member's requests without orders."""
    label = f"{MANY if index else 1}_orders"
    story.set_price(price)
    block_at = world.elapsed() + BLOCK_S - clock.now() % BLOCK_S
    world.sent.clear()
    with trio.fail_after(30):
        while not story.progress(index).filled:  # noqa: ASYNC110  it polls the chain
            await trio.sleep(1)
    later = [sent for sent in world.sent if sent.at + LATENCY_S / 2 >= block_at]
    poll = next(sent for sent in later if not usual.issuperset(sent.kinds))
    fill = next(sent for sent in later if FILL in sent.kinds)
    figure(f"standby_block_to_fill_{label}", fill.at - block_at, "s")
    trips = 1 + math.ceil((fill.at - poll.at) / LATENCY_S - 0.01)
    await trio.sleep(30)
    return at_most(f"standby_round_trips_{label}", trips, "", 4)


async def measure(story: OnDuty, world: World, goals: list[bool]) -> None:
    """Measure the member without orders, with one, and with `MANY` more."""
    await story.start_network(world)
    await trio.sleep(ACTIVE_S + 30)  # until it checks for reorgs of orders at its idle rate
    baseline = await calls_a_day(world, BASELINE_S)
    usual = {kind for sent in world.sent for kind in sent.kinds}
    figure("standby_calls_without_orders", baseline, "a day")

    await story.open_order(DEBT, BUDGET, below_ppm=1_370_000)
    await story.until_on_duty(world)
    added = await calls_a_day(world, BASELINE_S) - baseline
    goals.append(at_most("standby_added_calls_1_orders", added, "a day", 50_000))
    goals.append(await rescue(story, world, 0, 1_975, usual))

    await story.open_order(DEBT, BUDGET, below_ppm=1_300_000)
    await story.until_on_duty(world)
    for _ in range(MANY - 1):
        await story.open_order(DEBT, BUDGET)
    await story.until_on_duty(world)
    figure("standby_duties", (await world.network.get("/status"))["standby"]["on_duty"], "")
    goals.append(await rescue(story, world, 1, 1_870, usual))
    added = await calls_a_day(world, MEASURED_S) - baseline
    goals.append(at_most(f"standby_added_calls_{MANY}_orders", added, "a day", 50_000))
    await story.until_on_duty(world)


async def main() -> int:
    """Print the figures; return 1 if a goal is missed."""
    story, goals = ManyDuties(), list[bool]()
    async with AsyncExitStack() as stack:
        world = new_world(stack)
        await story.build(world, stack)
        await world.next_blocks()
        warm_up(world, 2 * MEASURED_S, lambda _: measure(story, world, goals), story.background)
    return int(not all(goals))


if __name__ == "__main__":
    sys.exit(trio.run(main))
