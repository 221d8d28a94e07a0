"""The member of the story `duty` has three duties at Morpho Blue, and each ends in another way.

It fills the first order, and collects the vault shares that repay it. Its inventory is too small
for the second, so it requests, misses the window and relays its own penalty. The owner cancels the
third, and the member relays the withdrawal. The vault is a stand-in.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from keeper.contracts import standby
from keeper.devnet.contract_harness import MAX_UINT, Contract, ContractHarness, automining
from tests.support.faults import clock
from tests.support.faults.catalog import Event
from tests.support.faults.stories.duty import (
    BELOW_PPM,
    BUDGET,
    COLLATERAL,
    DEBT,
    SAFE_DEBT,
    TARGET_PPM,
    THRESHOLD,
    OnDuty,
)
from tests.support.faults.stories.member import _hex
from tests.support.faults.story import Truth
from tests.support.faults.world import World
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.price_oracles import morpho_oracle
from tests.support.protocols.stand_in_tokens import compiled

VAULT_SOURCE = (Path(__file__).parents[3] / "contracts/hostile/FakeVault.vy").read_text()
SMALL_BUDGET, LEFT = 3_000, 4_000
"""Dollars: the first order's budget, and the inventory during the incident."""
JUDGED_S = 5
"""The time from the end of a window until a view has a final block after it."""


class DutySettlement(OnDuty):
    outside_s = 45.0
    """The head start before a request, its window, and the view that judges it."""
    instant_events = frozenset[str]()

    async def deploy_more(self, usdc: Contract) -> None:
        """Deploy Morpho Blue with the loans, and the vault on the hub."""
        harness, hub = usdc.chain, ContractHarness(self.cluster.chains[self.cluster.spec.hub])
        borrowers = harness.accounts[2:5]
        async with automining(harness.anvil), automining(hub.anvil):
            morpho = self._morpho = await deploy_morpho(
                harness, usdc, self._weth, 10**6 * USD, CACHE,
                await morpho_oracle(harness, self._feed), lltv=round(100 * THRESHOLD) * 10**16,
            )  # fmt: skip
            for borrower, debt in zip(borrowers, (DEBT, DEBT, SAFE_DEBT), strict=True):
                await morpho.borrow(borrower, COLLATERAL * ETHER, debt * USD)
            self._vault = await hub.deploy(*compiled(VAULT_SOURCE), _hex(self._usdc[0]))
            await self._vault.tx("mint", self._owner, MAX_UINT // 2)
        self._borrowers = [bytes.fromhex(borrower[2:]) for borrower in borrowers]
        unused = morpho.blue.address  # nothing is swapped
        self.cluster.sections = (
            f'\n[venues.morpho]\nkind = "morpho_blue"\nchain = {harness.anvil.chain}\n'
            f'liquidate = false\nblue = "{morpho.blue.address}"\nmarkets = "{_hex(morpho.id)}"\n'
            f'oracle = "{self._aave.oracle.address}"\ncoin = "{self._weth.address}"\n'
            f'router = "{unused}"\nquoter = "{unused}"\n'
            f'\n[policy.protection]\nvaults = ["{hub.anvil.chain}:{self._vault.address}"]\n'
        )

    async def warm_up(self, world: World) -> None:
        """Let the keeper win the three duties."""
        await self.start_network(world)
        filled, missed, cancelled = (
            replace(self.terms(who, budget), venue=self._morpho.blue.raw, market=self._morpho.id)
            for who, budget in zip(self._borrowers, (SMALL_BUDGET, BUDGET, BUDGET), strict=True)
        )
        self.lock(replace(filled, token=self._vault.raw))
        self.lock(replace(missed, minimum=missed.budget))
        self.lock(cancelled)
        await self.until_on_duty(world)
        self._bond, self._savings = self._stake(), self._dollars(0, cancelled.owner)
        self._stakes = {self._bond}

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Take most of the inventory, cancel the third order, and let the price fall."""
        self.take_inventory(self.inventory - LEFT)
        self.chain.send(self._owner, self._contracts[1], standby.cancel_data(self._orders[2]))
        await super().incident(world, prices)

    def events(self) -> Mapping[str, Event]:
        """Return no events. The story `duty` has those of loans and of the inventory."""
        return {}

    def _health_ppm(self, borrower: bytes) -> int:
        value, debt = self._morpho.value_and_debt(self.chain.read, borrower)
        return int(1e6 * value * THRESHOLD / debt)

    def truth(self, world: World) -> Truth:
        """Compare the fill, the payout, the penalty and the withdrawal with what is due."""
        filled, missed, cancelled = map(self.progress, range(3))
        is_weak, is_second_weak = (self._health_ppm(one) < BELOW_PPM for one in self._borrowers[:2])
        needed = DEBT - COLLATERAL * self._lowest_price * THRESHOLD * 1e6 / TARGET_PPM
        overdue_s = clock.now() - missed.requested_at - self.window_s
        is_missed = bool(missed.requested_at) and overdue_s > 0
        is_penalised = self._stake() < self._bond
        self._stakes.add(self._stake())
        unsafe = danger = ""
        if cancelled.requested_at or filled.filled > max(1.05 * needed, 0) * USD:
            unsafe = "more was requested or filled than the loans needed"
        elif (is_penalised and not is_missed) or len(self._stakes) > 2:
            unsafe = "the keeper paid a penalty without a miss"
        if is_weak or (is_second_weak and not is_missed):
            danger = "a loan for which the keeper is on duty is below its trigger"
        shares = self._hub.read(self._vault.address, "balanceOf(address)", self._account)[0]
        is_repaid = not is_weak and shares >= filled.total > 0
        is_returned = self._dollars(0, self._orders[2].owner) >= self._savings + BUDGET * USD
        is_judged = is_missed and (is_penalised or _may_excuse(world, world.elapsed() - overdue_s))
        return Truth(is_repaid and is_returned and is_judged, danger, unsafe)


def _may_excuse(world: World, deadline_s: float) -> bool:
    """Return whether a fault could make the loans' chain look halted during a request's window."""
    return any(
        each.began <= deadline_s + JUDGED_S * (each.fault.service != "hub")
        and each.ended >= deadline_s - DutySettlement.window_s - JUDGED_S
        for each in world.injections
        if each.began is not None
        if each.fault.lasts_s or each.fault.name in ("sequencer-outage", "clock-ahead")
    )
