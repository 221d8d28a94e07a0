"""Carry a plan out. The operator changes a setting only after the status has named it."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio
from msgspec.structs import replace

from keeper.node.policy_runtime.instance import PolicyInstance
from keeper.settings.editing import change_settings
from policies.api import MarketView
from tests.support.faults import clock
from tests.support.faults.circle import Outage
from tests.support.filler_lives.checker import GOAL_S, STEP_S, Checker, LifeOutcome
from tests.support.filler_lives.plan import ORDERS_S, Fault, FaultKind, Plan
from tests.support.filler_lives.transfers import transfers_of
from tests.support.filler_lives.world import ATTESTATION_S, SetUp, World
from tests.support.trader_lives.world import FINAL_S
from tests.support.virtual_devnet.planned import USD

SLOW_S = 1_500
"""The time that a slow bridge takes for an attestation."""
RECOVERY_S = FINAL_S + GOAL_S + 120
"""After a fault, the time in which its transfers become final and the next one is due."""
MAX_SKIPS = 14
SETTLE_S = 150
RAISED = {"transfers": 16, "transfer_usd": 100_000, "window_usd": 10**7, "exposure_usd": 10**7}
_POLICY = """from policies.api import RoutingPolicy

class Refill(RoutingPolicy):
    def targets(self, view):
        return {targets}
"""


def set_up_of(plan: Plan, folder: Path) -> SetUp:
    """Return the operator's choices. A policy's file goes into the folder."""
    routing, settings = "routing", dict[str, int]()
    if plan.is_built_in:
        settings["floor"] = max(plan.targets.values())
    else:
        targets = {(chain, "USDC"): amount for chain, amount in plan.targets.items()}
        (folder / "refill.py").write_text(_POLICY.format(targets=targets))
        routing = f"{folder / 'refill.py'}:Refill"
    if plan.trusts_cctp:
        settings["max_security"] = 3
    sections: dict[str, Any] = {"policy": {"routing": settings}, "routing": dict(plan.limits)}
    if plan.fills_early:
        sections["filling"] = {"early_exposure_usd": 20_000}
        sections["policy"]["filling"] = {"early_risk_ppm": 50}
    return SetUp(plan.funds, routing, sections)


class Life:
    """One life in a world that is set up."""

    def __init__(self, plan: Plan, world: World, outcome: LifeOutcome) -> None:
        self._plan, self._world = plan, world
        self._checker = Checker(plan, world, outcome)
        self._machine = trio.Lock()

    async def run(self, cut_s: float | None = None) -> None:
        """Live through the orders and the faults, and then let everything become final.

        With `cut_s`, the life ends at that time, and the ledger is not compared.
        """
        plan, checker = self._plan, self._checker
        checker.note(f"{plan.targets} from {plan.funds}; {plan.limits}")
        end_s = max([ORDERS_S, *(fault.end_s + RECOVERY_S for fault in plan.faults)])
        with self._views_recorded():
            async with trio.open_nursery() as nursery:
                for number in range(len(plan.orders)):
                    nursery.start_soon(self._order, number)
                for fault in plan.faults:
                    nursery.start_soon(self._strike, fault)
                await self._watch(cut_s or end_s)
                if cut_s:
                    nursery.cancel_scope.cancel()
            if not cut_s:
                await self._raise_limits()
                await self._settle()
                checker.check_ledger()
        checker.check_lateness()

    @contextmanager
    def _views_recorded(self) -> Iterator[None]:
        decide = PolicyInstance.decide

        async def recorded(policy: PolicyInstance, view: MarketView) -> Any:
            if policy.label == "funds":
                self._checker.shown |= {order.order: clock.now() for order in view.orders}
            return await decide(policy, view)

        with patch.object(PolicyInstance, "decide", recorded):
            yield

    async def _until(self, elapsed_s: float) -> None:
        await trio.sleep(max(0, elapsed_s - self._world.elapsed_s))

    async def _watch(self, end_s: float) -> None:
        """Check the keeper until a time, and trust CCTP once the status asks for that."""
        checker = self._checker
        while self._world.elapsed_s < end_s:
            await trio.sleep(STEP_S)
            await checker.check()
            if not checker.trusts_cctp and "max_security = 3" in checker.status:
                await self._change({"policy": {"routing": {"max_security": 3}}})
                checker.trusts_cctp = True

    async def _change(self, sections: dict[str, Any]) -> None:
        self._checker.note(f"the operator sets {sections}")
        async with self._machine:
            change_settings(self._world.member.home, sections)
            await self._world.restart()

    async def _order(self, number: int) -> None:
        order = self._plan.orders[number]
        await self._until(order.at_s)
        self._world.open(number, order)
        self._checker.opened.append(number)
        self._checker.note(f"order {number} asks for ${order.amount // USD} on {order.destination}")
        if number in self._plan.rival_s:
            await trio.sleep(self._plan.rival_s[number])
            self._world.fill_as_rival(number, order)

    async def _strike(self, fault: Fault) -> None:
        world = self._world
        await self._until(fault.at_s)
        self._checker.note(f"{fault.kind} ({fault.chain}) for {fault.lasts_s // 60} min")
        match fault.kind:
            case FaultKind.DEAD_BRIDGE:
                world.circle.set_outage(Outage.DEAD)
                await trio.sleep(fault.lasts_s)
                world.circle.set_outage(None)
            case FaultKind.SLOW_BRIDGE:
                world.circle.delay_s = SLOW_S
                await trio.sleep(fault.lasts_s)
                world.circle.delay_s = ATTESTATION_S
            case FaultKind.NO_GAS:
                wei = world.gas_wei(fault.chain)
                world.set_gas(fault.chain, 0)
                await trio.sleep(fault.lasts_s)
                world.set_gas(fault.chain, wei)
            case FaultKind.STOP | FaultKind.KILL:
                async with self._machine:
                    await world.restart(
                        is_killed=fault.kind is FaultKind.KILL, down_s=fault.lasts_s
                    )

    async def _raise_limits(self) -> None:
        """Remove the limits if the status names one. The funds must then leave for their target."""
        checker, world = self._checker, self._world
        if "[routing]" in checker.status:
            await self._change({"routing": RAISED})
            checker.limits = replace(checker.limits, **RAISED)
            end_s = world.elapsed_s + GOAL_S + 2 * STEP_S
            while checker.lacking(transfers_of(world)) and world.elapsed_s < end_s:
                await self._watch(world.elapsed_s + STEP_S)

    async def _settle(self) -> None:
        """Skip time until every fill is paid and every transfer is final."""
        world = self._world
        last_s = max(order.at_s + order.life_s for order in self._plan.orders)
        for _ in range(MAX_SKIPS):
            await world.skip()
            await trio.sleep(SETTLE_S)
            is_final = all(one.is_final_at(clock.now() - SETTLE_S) for one in transfers_of(world))
            if is_final and not world.unpaid() and world.elapsed_s > last_s:
                return
        self._checker.violate("Recovery (unsettled)", "a fill is unpaid, or a transfer is open")
