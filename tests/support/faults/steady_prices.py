"""The guard and the liquidator when a bridge, interest or gas decides the result, and no price.

    python -m tests.support.faults.steady_prices PART

Whole keepers run in the fault harness on virtual time.
"""

# ruff: noqa: ASYNC110  (a story polls the keeper and the chains)
import tests.support.faults.replayable  # noqa: F401  # isort: skip

import json
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial

import trio

from keeper.devnet.contract_harness import MAX_UINT
from tests.support.faults.catalog import Fault
from tests.support.faults.circle import NOTICE_S, SLOW_TRIGGER, Outage
from tests.support.faults.runner import Runner, built
from tests.support.faults.stories.interest_liquidation import (
    RATE_PER_S,
    RIVAL_S,
    InterestLiquidation,
)
from tests.support.faults.stories.liquidations import AaveLiquidation
from tests.support.faults.stories.loans import BridgedRescue, LocalRescue, raw
from tests.support.faults.stories.morpho_orders import AcrossOrder
from tests.support.faults.stories.orders import BridgeOrderRescue
from tests.support.faults.story import Story
from tests.support.faults.world import World
from tests.support.figures import at_least, at_most, figure
from tests.support.protocols.lending import ETHER, USD

STARTS_S = range(40, 70, 5)
"""When an outage begins, so that it meets each phase of the guard's checks."""
GIVE_UP_S = 2_000
INTEREST_LOANS, INTEREST_GAP_S, CRASH_LOANS = 8, 47, 20
SILENT = "no-answer"
_LIQUIDATE = "liquidationCall(address,address,address,uint256,bool)"


def _measured(runner: Runner, work: Callable[[], Awaitable[float]]) -> float:
    outcome, result = runner.run_beside_node(work)
    if result is None:
        sys.exit(f"the run has failed: {outcome.violations}")
    return result


async def _notice_s(story: LocalRescue, world: World, outage: Outage | str, at_s: int) -> float:
    """Return the time from an outage until the loan is not protected, or has the higher trigger."""

    async def relies_on_fast_transfer() -> bool:
        rows = (await world.network.get("/status"))["guards"]
        (row,) = (row for row in rows if row["account"] == story.owner.lower())
        return row["protection"] == "protected" and float(row["begins_at"]) < SLOW_TRIGGER

    await trio.sleep(at_s)
    assert await relies_on_fast_transfer()
    if isinstance(outage, Outage):
        story.circle.set_outage(outage)
    else:
        world.inject([Fault(SILENT, name, "*", 0, GIVE_UP_S) for name in ("circle", "across")])
    while await relies_on_fast_transfer() and world.elapsed() < GIVE_UP_S:
        await trio.sleep(1 if world.elapsed() < at_s + NOTICE_S else 20)
    assert not world.exceeded_limits, world.exceeded_limits
    return world.elapsed() - at_s


async def _outages(name: str, story: LocalRescue, kinds: Sequence[Outage | str]) -> None:
    """Measure how long the guard relies on a bridge that has slowed or failed."""
    async with built(story) as runner:
        for kind in kinds:
            worst_s = 0.0
            for at_s in STARTS_S:
                if worst_s <= NOTICE_S:
                    work = partial(_notice_s, story, runner.world, kind, at_s)
                    worst_s = max(worst_s, _measured(runner, work))
            label = f"steady_notice_{name}_{kind.replace('-', '_')}"
            at_most(label, worst_s, "s", NOTICE_S)


async def cctp_order() -> None:
    """Let Circle's bridge fail under a bridge order."""
    await _outages("cctp_order", BridgeOrderRescue(), [*Outage, SILENT])


async def cctp_own_funds() -> None:
    """Let it fail while the funds are the keeper's."""
    kinds = Outage.EXHAUSTED, Outage.PAUSED, SILENT
    await _outages("cctp_own_funds", BridgedRescue(), kinds)


async def across_order() -> None:
    """Let Across's service stop answering."""
    await _outages("across_order", AcrossOrder(), [SILENT])


async def _open_loans(story: AaveLiquidation, ether: int, debts: Sequence[int]) -> list[str]:
    market, users = story.market, [f"0x{0xB0 << 152 | at:040x}" for at in range(len(debts))]
    await market.harness.anvil.rpc.call("anvil_autoImpersonateAccount", [True])
    for user, debt in zip(users, debts, strict=True):
        await market.harness.anvil.rpc.call("anvil_setBalance", [user, hex(1_000 * ETHER)])
        await market.aave.borrow(user, market.weth, ether * ETHER, market.usdc, debt)
    return users


class InterestRace(InterestLiquidation):
    """Interest makes loans of $100,000 liquidatable one after the other, and a rival waits."""

    debt, gas_wei = 1_000 * USD, ETHER

    async def open_loans(self) -> Sequence[str]:
        """Open the loans, and let the rival pay with the deployer's funds."""
        venue, step = await super().open_loans(), INTEREST_GAP_S * RATE_PER_S
        await self.market.usdc.tx("approve", self.market.aave.pool.address, MAX_UINT)
        debts = [int(100_000 * USD * (1 - at * step)) for at in range(INTEREST_LOANS)]
        self.users = await _open_loans(self, 63, debts)
        return [*venue, "--speed=fast"]

    async def background(self, world: World) -> None:
        """The race sets the price."""
        await trio.lowlevel.checkpoint()

    async def race(self) -> float:
        """Return how many of the loans the keeper liquidates before the rival."""
        market, won = self.market, 0
        await trio.sleep(10)
        self.set_crossing(self.users[0], 100)
        for user in self.users:
            await trio.sleep(1)
            while (health := self.health(user)) >= 1 and health < 1.001:
                await trio.sleep(0.2 if health < 1 + 3 * RATE_PER_S else 2)
            await trio.sleep(RIVAL_S)
            if self.health(user) >= 1:
                won += 1
            else:
                call = _LIQUIDATE, market.weth.raw, market.usdc.raw, raw(user), MAX_UINT, False
                self.base.send(self.admin, market.aave.pool.address, *call)
        assert self.base.nonce(self.account) >= won
        return won


async def interest() -> None:
    """Race against a rival for the liquidations that interest causes."""
    async with built(story := InterestRace()) as runner:
        won = _measured(runner, story.race)
    at_least("steady_interest_races_won", won, "liquidations", INTEREST_LOANS)


class CrashOfManyLoans(AaveLiquidation):
    """Loans of $20,000 become liquidatable at a crash's fee. The keeper has the advised gas."""

    gas_wei = 0

    async def open_loans(self) -> Sequence[str]:
        self.users = await _open_loans(self, 15, [20_000 * USD] * CRASH_LOANS)
        return ["aave_v3@base"]

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Send the gas that `keeper wallet balances` advises."""
        await super().build(world, stack)
        rows = json.loads(await world.machine.command("wallet", "balances", "--json"))
        (row,) = (row for row in rows if row["address"] == self.account)
        self.gas_wei = int(row["gas_recommended_wei"])
        self.base.send(self.admin, self.account, wei=self.gas_wei)

    async def crash(self, world: World) -> float:
        """Return how many of the loans are liquidated a minute after the fall."""
        await trio.sleep(70)
        world.crash_fees = True
        world.update_fees()
        self.set_price(1_590)
        await world.next_blocks()
        assert all(self.health(user) < 1 for user in self.users)
        await trio.sleep(60)
        return sum(self.health(user) >= 1 for user in self.users)


async def gas() -> None:
    """Count the liquidations in a crash that the advised gas pays for."""
    async with built(story := CrashOfManyLoans()) as runner:
        paid = _measured(runner, partial(story.crash, runner.world))
    figure("steady_advised_gas", story.gas_wei / ETHER, "ETH")
    at_least("steady_crash_liquidations_paid", paid, "liquidations", CRASH_LOANS)


async def _idle(story: Callable[[], Story], limits: Mapping[str, int]) -> None:
    """Count the calls of a day without an incident."""
    async with built(story()) as runner:
        calls = runner.idle_calls_a_day()
    for service, limit in limits.items():
        at_most(f"steady_idle_{service}", calls[service], "calls a day", limit)


GUARD_CALLS = {"base": 20_000, "arbitrum": 3_500}
PARTS: dict[str, Callable[[], Awaitable[None]]] = {
    **{part.__name__: part for part in (cctp_order, cctp_own_funds, across_order, interest, gas)},
    "idle_own_funds": partial(_idle, BridgedRescue, GUARD_CALLS),
    "idle_order": partial(_idle, BridgeOrderRescue, GUARD_CALLS),
    "idle_liquidator": partial(_idle, AaveLiquidation, {"base": 150_000}),
}

if __name__ == "__main__":
    trio.run(PARTS[sys.argv[1]])
