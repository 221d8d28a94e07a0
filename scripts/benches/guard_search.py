"""Count the billed calls of a whole idle keeper with orders, including its searches for loans."""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import io

import trio

from keeper.guard.history import DAY_S
from keeper.guard.setup.watch import SEARCH_S
from tests.support.faults.lives.market import AAVE, MORPHO, REMOTE, BorrowersMarket
from tests.support.faults.runner import built
from tests.support.faults.story import invoke
from tests.support.figures import at_most, exit_by_goals, figure

GOALS = {"base": 20_000, "arbitrum": 3_500}
WINDOW_S = 3_600
"""It has one search, and one round of the guard's hourly work."""


async def main() -> None:
    """Measure an owner with a loan at Aave, a repaid one at Morpho, and funds on Arbitrum."""
    async with built(market := BorrowersMarket()) as runner:
        world = runner.world

        async def count() -> dict[str, int]:
            for venue in (AAVE, MORPHO):
                market.supply(venue, 100)
                await world.next_blocks()
                market.borrow(venue, 100_000)
            market.add_funds(REMOTE, 100_000)
            await world.next_blocks()
            market.repay(MORPHO, 1)
            await world.next_blocks()
            (key := world.machine.home / "owner.key").write_text(market.key.hex())
            words, output = ["guard", "add", market.owner, f"--key={key}"], io.StringIO()
            assert not await invoke(world, words, output), output.getvalue()
            await trio.sleep(SEARCH_S / 4)
            first = len(world.sent)
            await trio.sleep(WINDOW_S)
            assert (await world.network.get("/overview"))["verdict"]["state"] == "fine"
            sent = world.sent[first:]
            return {
                name: sum(len(one.kinds) or 1 for one in sent if one.service == name)
                for name in (*GOALS, "morpho-api")
            }

        outcome, calls = runner.run_beside_node(count)
    assert calls, outcome.violations
    daily = {name: number * DAY_S // WINDOW_S for name, number in calls.items()}
    figure("search_calls_morpho_api", daily["morpho-api"], "a day")
    for name, goal in GOALS.items():
        at_most(f"search_calls_{name}", daily[name], "a day", goal)


if __name__ == "__main__":
    trio.run(main)
    exit_by_goals()
