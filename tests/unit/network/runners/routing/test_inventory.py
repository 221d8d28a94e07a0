"""The lanes between the keeper's own balances, and the routing policy's view of them."""

from dataclasses import replace

from msgspec.structs import replace as replace_struct

from keeper.bridges.limits import AssetPrice, QuotedLane
from keeper.bridges.port import Crossing, LaneTerms
from keeper.bridges.shipments import AssetInventory
from keeper.bridges.statistics import current_lane, lane_history
from keeper.common.units import ChainId
from keeper.margin.breaker import chain_scope, class_scope
from keeper.network.runners.routing import inventory
from keeper.settings.network import ChainSpec, NetworkSpec, Token
from keeper.settings.parameters import BridgeClass
from policies import api
from tests.support.bridges.warp_chains import AWAY, HOME, USDC, WarpEnv

ENV = WarpEnv()
OUT = Crossing(HOME, AWAY, USDC)
TERMS = LaneTerms(fee_fixed=3, fee_ppm=40, value=7)
LANE = QuotedLane(
    ENV.route,
    OUT,
    current_lane(ENV.route, OUT, TERMS, lane_history((), TERMS, (), 0)),
    TERMS,
    0,
)


def network(*tokens: tuple[ChainId, Token]) -> NetworkSpec:
    specs = tuple(ChainSpec(chain, (), (token,)) for chain, token in tokens)
    return replace(ENV.network, chains=specs)


def test_only_lanes_between_the_networks_own_tokens_are_used() -> None:
    here, there = (spec.tokens[0] for spec in ENV.network.chains)
    assert [entry for _, entry in inventory.own_lanes(ENV.network, [ENV.route])] == [
        OUT,
        Crossing(AWAY, HOME, USDC),
    ]
    for other in (
        network((HOME, here)),
        network((HOME, here), (AWAY, replace(there, address=b"\x01" * 20))),
        network((HOME, here), (AWAY, replace(there, decimals=18))),
        network((HOME, here), (AWAY, replace(there, asset=b"other".ljust(32, b"\0")))),
    ):
        assert inventory.own_lanes(other, [ENV.route]) == []


def test_an_asset_with_differing_decimals_has_no_price() -> None:
    third = ChainId(3)
    here, there = (spec.tokens[0] for spec in ENV.network.chains)
    odd = network((HOME, here), (AWAY, there), (third, replace(here, decimals=18)))
    places = {(HOME, USDC), (AWAY, USDC)}
    assert inventory.decimals_of(odd, places) == {USDC: 6}, "it is no own place"
    assert inventory.decimals_of(odd, places | {(third, USDC)}) == {}


def test_a_breaker_stops_all_lanes_one_chain_or_one_bridge() -> None:
    def stopped(scope: bytes, level: int = 2) -> bool:
        view = api.MarketView(1, 1, 1, breakers=(api.Breaker(scope, 2, level),))
        return inventory.stop_predicate(view)(LANE)

    bridge = LANE.lane.bridge.ljust(32, b"\0")
    mine, other = (class_scope(entry) for entry in (BridgeClass.BONDED, BridgeClass.MULTISIG))
    for scope in (bytes(32), chain_scope(HOME), chain_scope(AWAY), mine, bridge):
        assert stopped(scope)
        assert not stopped(scope, 1), "slower is not stopped"
    assert not stopped(chain_scope(ChainId(9)))
    assert not stopped(other)


def test_gas_cost_is_converted_to_the_assets_unit_and_rounded_up() -> None:
    gas, price = api.Gas(HOME, 10**9, 2_000 * 10**8), AssetPrice(10**8, 6)
    assert inventory.native_cost(gas, price, 0, 300_000) == 600_000
    assert inventory.native_cost(gas, price, 1, 300_000) == 600_001
    assert (
        inventory.native_cost(None, price, 1, 300_000)
        is inventory.native_cost(gas, None, 1, 300_000)
        is None
    )
    assert inventory.native_cost(gas, AssetPrice(0, 6), 1, 300_000) is None


def test_the_view_fits_into_a_frame() -> None:
    huge = 10**60
    row = inventory.quote_row(replace(LANE, native_cost=huge), huge)
    assert (row.fee_fixed, row.fee_ppm, row.coin_cost) == (3, 40, (1 << 63) - 1)
    place = inventory.holding((HOME, USDC), AssetInventory(huge, huge, huge), -huge)
    view = api.MarketView(
        1, 1, 1, inventory=(place, inventory.holding((HOME, USDC), AssetInventory(1), None))
    )
    view = replace_struct(view, bridges=(row,))
    again = api.decoder(api.MarketView)(api.encoder().encode(view))
    assert again == view
    assert [entry.own is None for entry in again.inventory] == [False, True]
