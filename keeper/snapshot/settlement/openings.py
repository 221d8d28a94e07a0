"""Give a flow's openings the checks that the venue makes for an order (`checks_flow_trades`).

    locked ─▶ no breaker, within the pool's limit ─▶ held ─▶ the pool's credit leaves room ─▶ commit

The venue fills a committed opening without any check, and meanwhile accepts orders up to the
pool's credit. The risk of a held opening is therefore deducted from that credit, and the flow
commits once a final block shows a credit that is low enough. A small opening fits into the pool's
reserve and commits at once. It stays held until a final block shows it filled.
"""

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from dataclasses import replace

from keeper.common.units import ChainId, ceil_div, ppm_ceil
from keeper.contracts.records import perps
from keeper.contracts.records.escrow import FlowLeg
from keeper.margin.breaker import RestrictedAction
from keeper.margin.cover import gap_risks, total_risk
from keeper.settings.venue_gaps import gap_ppm
from keeper.snapshot.breaker_levels import stopped
from keeper.snapshot.clearing.pools.pool_credit import PoolRoom, pool_room
from keeper.snapshot.decisions import Context
from keeper.snapshot.flow_state import FlowOpening
from keeper.snapshot.settlement.reductions import opens, trading_account

MAX_OPENINGS = 1_024
"""Held openings on one chain, about 120 kB of state.

Flood: each needs a funded account with credit. A further flow waits until its deadline.
"""

_Risks = Counter[tuple[bytes, bool]]
"""(market, whether long) → the pool's loss in µUSD if the price gaps in favour of that side."""


def is_blocked(context: Context, leg: FlowLeg) -> bool:
    """Return whether a breaker, a pause or a stale price stops orders like this opening."""
    price = context.prices.get(leg.market)
    is_stopped = stopped(context, RestrictedAction.INCREASE, leg.chain, leg.market)
    return price is None or price.stale or is_stopped


class Openings:
    """The held openings during one view. An account has at most one at each venue."""

    def __init__(
        self, context: Context, before: Iterable[FlowOpening], waiting: Container[bytes]
    ) -> None:
        """Drop those that are filled, or whose flow has ended without a commit."""
        self._context = context
        self._pools: dict[ChainId, tuple[PoolRoom, _Risks]] = {}
        self._held = {
            (one.chain, one.account): one
            for one in before
            if (self._is_unfilled(one) if one.committed else one.flow in waiting)
        }

    def _is_unfilled(self, opening: FlowOpening) -> bool:
        table = self._context.tables.get(opening.chain)
        spec = self._context.network.chain(opening.chain)
        return table is None or opening.account in perps.reserved_credit(spec, table)

    def rows(self) -> tuple[FlowOpening, ...]:
        """Return the openings for the state."""
        return tuple(one for _, one in sorted(self._held.items()))

    def hold(self, flow: bytes, legs: Iterable[FlowLeg]) -> Sequence[FlowOpening] | None:
        """Hold and return a flow's openings, or return None if one would be refused as an order."""
        context = self._context
        legs = [leg for leg in legs if opens(context, leg)]
        if any(is_blocked(context, leg) for leg in legs):
            return None
        own = [self._opening(flow, leg) for leg in legs]
        held = self._held | {(one.chain, one.account): one for one in own}
        for chain in {one.chain for one in own}:
            room, positions = self._pool(chain)
            risks, on_chain = positions.copy(), [one for one in held.values() if one.chain == chain]
            for one in on_chain:
                risks[one.market, one.is_long] += one.risk
            if total_risk(risks) > room.limit or len(on_chain) > MAX_OPENINGS:
                return None
        self._held = held
        return own

    def have_room(self, own: Sequence[FlowOpening]) -> bool:
        """Return whether the pools cover these openings even if orders use all of their credit."""
        for chain in {one.chain for one in own}:
            room, _ = self._pool(chain)
            committed = (one for one in self._held.values() if one.committed)
            risk = sum(one.risk for one in (*own, *committed) if one.chain == chain)
            if room.granted > max(0, room.free - risk):
                return False
        return True

    def commit(self, own: Iterable[FlowOpening]) -> None:
        """Keep these openings until they are filled."""
        self._held |= {(one.chain, one.account): replace(one, committed=True) for one in own}

    def release(self, flow: bytes) -> None:
        """Drop the openings of a flow that does not commit now."""
        self._held = {
            at: one for at, one in self._held.items() if one.committed or one.flow != flow
        }

    def _opening(self, flow: bytes, leg: FlowLeg) -> FlowOpening:
        context = self._context
        unit = 10 ** (context.parameters.margin.market_of[leg.market].decimals + 2)
        notional = ceil_div(leg.amount * context.prices[leg.market].price_e8, unit)
        risk = ppm_ceil(notional, gap_ppm(context.network.chain(leg.chain), leg.market))
        account = trading_account(context, leg)
        return FlowOpening(leg.chain, account, flow, leg.market, leg.opens > 0, risk)

    def _pool(self, chain: ChainId) -> tuple[PoolRoom, _Risks]:
        if chain not in self._pools:
            spec = self._context.network.chain(chain)
            self._pools[chain] = pool_room(self._context, spec), gap_risks(self._context.book, spec)
        return self._pools[chain]
