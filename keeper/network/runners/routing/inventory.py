"""Build the routing policy's view of this keeper's funds and of the lanes between them.

Only lanes between tokens in network.json are used. Any other token could not be spent by
the filling policy, a bid or a repayment.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any

import structlog

from keeper.bridges.limits import AssetPrice, QuotedLane
from keeper.bridges.port import AttestedBridge, Bridge, Crossing
from keeper.bridges.shipments import AssetInventory, ChainAsset
from keeper.common.units import ChainId, ceil_div, symbol_text
from keeper.margin.breaker import chain_scope, class_scope
from keeper.settings.network import NetworkSpec
from policies import api

log = structlog.get_logger(__name__)

STOPPED = 2
"""The level of a circuit breaker that stops a lane."""
_MAX_WIDE, _MAX_INT64 = (1 << 127) - 1, (1 << 63) - 1
"""The largest integers in a policy's view; `api.Wide` has 128 bits."""


def own_lanes(network: NetworkSpec, bridges: Sequence[Bridge]) -> list[tuple[Bridge, Crossing]]:
    """Return the lanes between this network's tokens. Others are logged once and not used."""
    tokens = {(spec.id, token.asset): token for spec in network.chains for token in spec.tokens}
    lanes = []
    for bridge in bridges:
        for crossing in bridge.crossings():
            ends = [tokens.get((chain, crossing.asset)) for chain in _chains_of(crossing)]
            origin, destination = ends
            if origin is None or destination is None or origin.decimals != destination.decimals:
                reason = (
                    "network.json does not list its asset with the same decimals on both chains"
                )
            elif (origin.address, destination.address) != bridge.tokens(crossing):
                reason = "its token address differs from the one in network.json"
            else:
                lanes.append((bridge, crossing))
                continue
            log.warning("lane_not_used", bridge=bridge.name, why=reason, **log_fields(crossing))
    return lanes


def decimals_of(network: NetworkSpec, places: Collection[ChainAsset]) -> dict[bytes, int]:
    """Return the decimals of each asset that has the same decimals on all own chains."""
    decimals: dict[bytes, set[int]] = {}
    for spec in network.chains:
        for token in spec.tokens:
            if (spec.id, token.asset) in places:
                decimals.setdefault(token.asset, set()).add(token.decimals)
    return {asset: next(iter(units)) for asset, units in decimals.items() if len(units) == 1}


def _chains_of(crossing: Crossing) -> tuple[ChainId, ChainId]:
    return crossing.origin, crossing.destination


def log_fields(crossing: Crossing) -> dict[str, Any]:
    """Return a crossing's log fields."""
    asset = symbol_text(crossing.asset)
    return {"asset": asset, "origin": crossing.origin, "destination": crossing.destination}


def stop_predicate(base_view: api.MarketView) -> Callable[[QuotedLane], bool]:
    """Return a predicate: whether a circuit breaker stops a lane.

    A breaker's scope is everything (zero), one bridge, one security class of bridges, or one chain.
    """
    scopes = {row.scope for row in base_view.breakers if row.level >= STOPPED}

    def stopped(lane: QuotedLane) -> bool:
        ends = {chain_scope(chain) for chain in _chains_of(lane.crossing)}
        kind = class_scope(lane.lane.security)
        return bool(scopes & {bytes(32), lane.lane.bridge.ljust(32, b"\0"), kind, *ends})

    return stopped


def native_cost(
    gas: api.Gas | None, price: AssetPrice | None, value: int, gas_units: int
) -> int | None:
    """Return a transfer's native token cost in the asset's unit, rounded up; None if unknown."""
    if gas is None or price is None or price.price <= 0:
        return None
    wei = value + gas_units * gas.price_wei
    return ceil_div(wei * gas.coin_price * 10**price.decimals, 10**18 * price.price)


def holding(place: ChainAsset, funds: AssetInventory, own_change: int | None) -> api.Holding:
    """Return a place's inventory row. `own_change` is the change caused by own transfers."""
    return api.Holding(
        place[0],
        place[1],
        _wide(funds.available),
        _wide(funds.in_flight),
        _wide(funds.reserved),
        None if own_change is None else _wide(own_change),
    )


def quote_row(
    quoted: QuotedLane, capacity: int, finality_s: int = 0, expected_fee_ppm: int | None = None
) -> api.BridgeQuote:
    """Return a lane's quote for the policy. `finality_s` is that of the lane's origin."""
    lane = quoted.lane
    return api.BridgeQuote(
        lane.bridge,
        lane.origin,
        lane.destination,
        lane.asset,
        lane.fee_ppm,
        min(lane.fee_fixed, _MAX_INT64),
        lane.p50_ms,
        lane.p95_ms,
        lane.security.value,
        _wide(capacity),
        min(quoted.native_cost or 0, _MAX_INT64),
        1000 * finality_s if isinstance(quoted.bridge, AttestedBridge) else 0,
        None if expected_fee_ppm is None else min(expected_fee_ppm, lane.fee_ppm),
    )


def _wide(amount: int) -> api.Wide:
    return api.Wide(max(min(amount, _MAX_WIDE), -_MAX_WIDE))
