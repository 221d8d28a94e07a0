"""A hedged pair on two venues, and the flow that reduces both sides or none.

collateral on the hub ─▶ credit at both venues ─▶ a long at one, a short at the other
target health ─▶ the share of both positions to close ─▶ one flow closes it

This is one step of the devnet scenario `flows`. A `Leg` is a position, and a `FlowLeg` is the part
of the flow that reduces it.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from keeper.common.legs import Leg
from keeper.common.units import PPM, ChainId
from keeper.contracts.records.escrow import FlowLeg as FlowLeg
from keeper.contracts.records.positions import accounts
from keeper.devnet.cluster import Cluster
from keeper.devnet.results import ChainFacts
from keeper.devnet.sizing import added_margin_ppm, lowered_leverage_ppm
from keeper.devnet.traders import USD, TraderActions, make_trader
from keeper.flows.deleverage import Reduction, plan, reducible_positions, reduction_legs
from keeper.margin.engine import Engine
from keeper.network.deploy.creation import FEE_PPM
from tests.support.scenarios.flow_actors import Party

COLLATERAL, LEVERAGE_PPM = 10_000 * USD, 3 * PPM
TARGET_PPM = 1_500_000
"""The health that the reduction must reach, relative to the health before it."""


@dataclass(frozen=True, slots=True)
class PlannedReduction:
    """The pair's account and the planned reduction of each of its positions."""

    account: bytes
    plan: Reduction


class HedgedOwner:
    """One owner of a long at one venue and a short of the same size at another."""

    def __init__(
        self, cluster: Cluster, at: int, price_e8: int, venues: tuple[ChainId, ChainId]
    ) -> None:
        self._cluster = cluster
        added_ppm = 2 * added_margin_ppm(cluster.parameters)  # for each of the two positions
        leverage_ppm = lowered_leverage_ppm(LEVERAGE_PPM, added_ppm)
        # `at` selects a test account. `on_hub` is the deposit, which is made only once.
        long = make_trader(cluster, at, COLLATERAL, leverage_ppm, price_e8)
        short = replace(long, on_hub=0, size=-long.size)
        self.owner, self.account = long.owner, long.account
        self.party = Party("hedger", long.secret)  # the owner as a participant in flows
        chains = [cluster.spec.chain(chain) for chain in venues]
        self.sides = [
            TraderActions(cluster, [side], chain)
            for side, chain in zip((long, short), chains, strict=True)
        ]

    async def deposit_and_request_credit(self) -> None:
        """Deposit, and ask for credit at both venues."""
        for actions in self.sides:
            await actions.fund()
            await actions.deposit_and_request_credit()

    async def credited(self) -> bool:
        """Return whether both venues have granted the credit."""
        return all([await actions.credited() for actions in self.sides])

    def positions(self, facts: Mapping[ChainId, ChainFacts]) -> list[Leg]:
        """Return the open positions according to the chains' records."""
        return reducible_positions(self._cluster.spec, self._legs(facts))

    def _legs(self, facts: Mapping[ChainId, ChainFacts]) -> tuple[Leg, ...]:
        # A table holds a chain's latest contract events.
        tables = {chain: chain_facts.table for chain, chain_facts in facts.items()}
        return accounts(self._cluster.spec, tables)[self.account]

    def reduction(
        self, facts: Mapping[ChainId, ChainFacts], engine: Engine
    ) -> tuple[PlannedReduction, tuple[FlowLeg, ...]]:
        """Return the sizes to close on both sides now, and the legs of the flow that does it."""
        legs = self._legs(facts)
        target = engine.margin(engine.rows(legs)).health_ppm * TARGET_PPM // PPM
        positions = self.positions(facts)
        fees = {(leg.chain, leg.market): FEE_PPM for leg in positions}
        planned = plan(engine, legs, positions, fees, target)
        assert planned is not None, "closing half of a hedged pair frees half of its requirement"
        # 0 is the index of the owner's margin account.
        flow_legs = reduction_legs(self._cluster.spec, planned, self.owner, 0)
        return PlannedReduction(self.account, planned), flow_legs
