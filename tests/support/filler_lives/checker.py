"""Compare the chains with what a filler does and says.

Recovery  a chain lacks funds, nothing hinders a transfer, and none is sent for ten minutes
Truth     a chain lacks funds or an order is unfunded for ten minutes, and no status has the cause;
          a status reports a lack that does not exist; a healthy transfer counts as late;
          the routing policy sees an order that its keeper has filled
Money     the ledger differs from the wallets
"""

import json
from collections import defaultdict
from collections.abc import Collection, Hashable
from contextlib import closing
from dataclasses import dataclass, field

from keeper.bridges.shipment_store import ShipmentStore
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.node.income.ledger import IncomeLedger
from keeper.settings import config
from keeper.settings.sections import RoutingLimits
from policies.records.income import IncomeKind
from tests.support.chains.finality_steps import ETHEREUM_STEPS
from tests.support.faults import clock
from tests.support.filler_lives.plan import Fault, FaultKind, Plan
from tests.support.filler_lives.transfers import Transfer, transfers_of
from tests.support.filler_lives.world import CHAINS, World
from tests.support.virtual_devnet.planned import USD

GOAL_S = 600
STEP_S = 30
"""The time between two checks."""
SMALL = 1_000 * USD
"""A transfer below this amount may not be worth its cost."""
MET_PERCENT = 90
"""A balance with this share of its target needs no transfer."""
REACTION_S = 90
"""The time in which a status or a view must follow the chains."""
REFILL, BID = "refill of", "bid for an order"
"""The names of the overdue work of routing and of filling."""


@dataclass(slots=True)
class LifeOutcome:
    """The result of one life.

    Args:
        resumed_s: the longest wait for an unhindered transfer after a bridge's outage, if any.
        explained_s: the longest time for which a lack had no true cause in the status.
        explained: the causes that the status has named while they were true.
        healthy, healthy_late: the transfers that met no fault, and those that counted as late.
    """

    seed: int
    violations: list[str] = field(default_factory=list)
    events: list[str] = field(default_factory=list)
    resumed_s: float | None = None
    explained_s: float = 0
    explained: list[str] = field(default_factory=list)
    healthy: int = 0
    healthy_late: int = 0
    fills: int = 0
    cpu_s: float = 0


def _is_stuck(transfer: Transfer) -> bool:
    """Return whether a transfer could have been minted by now, but was not."""
    due = ETHEREUM_STEPS.final_at(transfer.burned_at) + REACTION_S
    return transfer.minted_at is None and due < clock.now()


class Checker:
    """Checks one life. `limits` and `trusts_cctp` follow the operator's changes."""

    def __init__(self, plan: Plan, world: World, outcome: LifeOutcome) -> None:
        self._plan, self._world, self._outcome = plan, world, outcome
        self.limits, self.trusts_cctp = RoutingLimits(**plan.limits), plan.trusts_cctp
        self.opened: list[int] = []
        """The numbers of the orders so far."""
        self.shown: dict[bytes, float] = {}
        """When the routing policy last saw each order."""
        self.status = ""
        """The texts of the latest reasons and notes."""
        self._lasted_s = defaultdict[Hashable, float](float)
        self._reported: set[str] = set()
        self._burns = 0
        self._unfunded_at = 0.0

    def note(self, text: str) -> None:
        self._outcome.events.append(f"{self._world.elapsed_s / 60:6.1f} min  {text}")

    def violate(self, kind: str, detail: str) -> None:
        """Record the first violation of a kind."""
        if kind not in self._reported:
            self._reported.add(kind)
            minutes = self._world.elapsed_s / 60
            self._outcome.violations.append(f"{kind}: at {minutes:.0f} min, {detail}")

    def _lasts_s(self, fact: Hashable, holds: bool) -> float:
        """Return for how long a fact has held while the keeper was running."""
        self._lasted_s[fact] = self._lasted_s[fact] + STEP_S if holds else 0
        return self._lasted_s[fact]

    def _faults(self, *kinds: FaultKind) -> list[Fault]:
        return [fault for fault in self._plan.faults if fault.kind in kinds]

    def lacking(self, transfers: Collection[Transfer], percent: int = MET_PERCENT) -> list[ChainId]:
        """Return the chains whose funds, with those in flight, are below a share of the target."""
        coming = defaultdict[ChainId, int](int)
        for transfer in transfers:
            coming[transfer.destination] += transfer.amount * (transfer.minted_at is None)
        return [
            chain
            for chain, target in self._plan.targets.items()
            if 100 * (self._world.balance(chain) + coming[chain]) < percent * target
        ]

    def _obstacles(self, chain: ChainId, transfers: Collection[Transfer]) -> set[str]:
        """Return what may hinder a transfer to a chain, each as a word that a status must have."""
        world, limits, now = self._world, self.limits, clock.now()
        unfinished = [one for one in transfers if not one.is_final_at(now)]
        recent = sum(one.amount for one in transfers if one.burned_at > now - limits.window_s)
        (other,) = set(CHAINS) - {chain}
        even_share = (
            sum(map(world.balance, CHAINS))
            + sum(one.amount for one in transfers if one.minted_at is None)
        ) // 2
        kept = max(self._plan.targets[other], even_share) if self._plan.is_built_in else 0
        is_stuck = any(map(_is_stuck, unfinished))
        # After a transfer that took longer than `deadline_s`, a single one tests the bridge.
        bridge_s = [
            one.minted_at - ETHEREUM_STEPS.final_at(one.burned_at)
            for one in transfers
            if one.minted_at
        ]
        is_probing = len(bridge_s) < len(transfers) and (bridge_s or [0])[-1] > limits.deadline_s
        # The pause after failed transfers doubles, so it can last as long as the failures did.
        lacks_gas = any(
            fault.at_s <= world.elapsed_s <= fault.end_s + fault.lasts_s
            for fault in self._faults(FaultKind.NO_GAS)
        )
        obstacles = {
            "max_security": not self.trusts_cctp,
            "[routing] transfers": len(unfinished) >= limits.transfers,
            "window_usd": recent + SMALL > limits.window_usd * USD,
            "exposure_usd": sum(one.amount for one in unfinished) + SMALL
            > limits.exposure_usd * USD,
            "spare": world.balance(other) < kept + SMALL,
            "bridge transfer": is_stuck or bool(world.circle.outage and unfinished),
            "insufficient funds": lacks_gas,
            "deadline": is_probing,
        }
        return {word for word, holds in obstacles.items() if holds}

    async def check(self) -> None:
        """Compare the status with the chains. It is called every `STEP_S`."""
        health = await self._world.member.ready() if self._world.member.process else None
        if health is None:
            return
        self.status = "; ".join(row["text"] for row in health["reasons"] + health["notes"])
        transfers = transfers_of(self._world)
        has_sent, self._burns = len(transfers) > self._burns, len(transfers)
        if has_sent:
            funds = [self._world.balance(chain) // USD for chain in CHAINS]
            self.note(f"transfer {len(transfers)} is sent; the chains hold {funds}")
        self._check_routing(transfers, has_sent)
        self._check_filling()

    def _check_routing(self, transfers: Collection[Transfer], has_sent: bool) -> None:
        outcome, lacking = self._outcome, self.lacking(transfers)
        outage_ends = [fault.end_s for fault in self._faults(FaultKind.DEAD_BRIDGE)]
        is_after_outage = any(end_s < self._world.elapsed_s for end_s in outage_ends)
        if is_after_outage and has_sent:
            outcome.resumed_s = outcome.resumed_s or 0
        for chain in CHAINS:
            waits = chain in lacking and not has_sent
            obstacles = self._obstacles(chain, transfers) if waits else set()
            named = {word for word in obstacles if word in self.status}
            for word in sorted(named - set(outcome.explained)):
                outcome.explained.append(word)
                self.note(f"the status says: {self.status}")
            idle_s = self._lasts_s(("idle", chain), waits and not obstacles)
            silent_s = self._lasts_s(("silent", chain), bool(obstacles) and not named)
            outcome.explained_s = max(outcome.explained_s, silent_s)
            if is_after_outage and idle_s:
                outcome.resumed_s = max(outcome.resumed_s or 0, idle_s)
            says = f"the status says {self.status or 'nothing'}"
            if idle_s > GOAL_S:
                self.violate("Recovery (no transfer)", f"chain {chain} lacks funds; {says}")
            if silent_s > GOAL_S:
                causes = ", ".join(sorted(obstacles))
                self.violate(f"Truth (silent on {causes})", f"chain {chain} lacks funds; {says}")
        moving = [one for one in transfers if not _is_stuck(one)]
        is_false = REFILL in self.status and not self.lacking(moving, percent=100)
        if self._lasts_s("false refill", is_false) > REACTION_S:
            self.violate("Truth (false alert)", f"all targets are met, but {self.status}")

    def _check_filling(self) -> None:
        world, fills, now = self._world, self._world.own_fills(), clock.now()
        for number in self.opened:
            order = self._plan.orders[number]
            opened = world.opened(number, order)
            if opened is None:
                continue
            if self.shown.get(opened.id, 0) > fills.get(opened.id, now) + REACTION_S:
                self.violate("Truth (filled order)", f"the routing policy sees order {number}")
            is_open = opened.id not in fills and now < opened.fill_deadline
            is_unfunded = is_open and world.balance(order.destination) < order.amount
            if is_unfunded:
                self._unfunded_at = now
            is_wanted = (
                number not in self._plan.rival_s
                and order.amount >= 5 * SMALL
                and order.fee * 10_000 >= 20 * order.amount
                and ETHEREUM_STEPS.final_at(world.began + order.at_s + STEP_S) < now
            )
            is_silent = is_unfunded and is_wanted and BID not in self.status
            if self._lasts_s(("order", number), is_silent) > GOAL_S:
                self.violate("Truth (silent on an order)", f"order {number} lacks funds")
        if BID in self.status and now > self._unfunded_at + 2 * GOAL_S:
            self.violate("Truth (false alert)", f"all orders are funded, but {self.status}")

    def check_lateness(self) -> None:
        """Count the transfers that met no fault, and those of them that the log calls late."""
        world, outcome = self._world, self._outcome
        lines = (world.member.home / "keeper.log").read_text().splitlines()
        late = {json.loads(line)["shipment"] for line in lines if '"shipment_late"' in line}
        faults = self._faults(FaultKind.DEAD_BRIDGE, FaultKind.SLOW_BRIDGE, FaultKind.NO_GAS)
        with closing(Store(config.load(world.member.home).store_file, read_only=True)) as store:
            sent = [one for one in ShipmentStore(store).all() if one.left_ms]
        for shipment, transfer in zip(sent, transfers_of(world), strict=False):
            first_s = shipment.decided_ms / 1000 - world.began
            last_s = (transfer.minted_at or clock.now()) - world.began
            if not any(fault.at_s <= last_s and first_s <= fault.end_s for fault in faults):
                outcome.healthy += 1
                outcome.healthy_late += shipment.id.hex() in late
        if outcome.healthy_late:
            counts = f"{outcome.healthy_late} of {outcome.healthy} healthy transfers"
            self.violate("Truth (late)", f"{counts} have counted as late")

    def check_ledger(self) -> None:
        """Compare the ledger with the wallets, once all orders and transfers are final."""
        world = self._world
        self._outcome.fills = len(world.own_fills())
        with closing(Store(config.load(world.member.home).store_file, read_only=True)) as store:
            ledger = IncomeLedger(store)
            booked = ledger.net(IncomeKind.DELIVERIES) + ledger.net(IncomeKind.ROUTING_BRIDGE_FEES)
        earned = sum(map(world.balance, CHAINS)) - sum(self._plan.funds)
        if booked != earned:
            self.violate("Money", f"the ledger has {booked} µUSD, and the wallets {earned}")
