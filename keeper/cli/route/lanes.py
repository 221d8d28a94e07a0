"""`keeper route lanes`: the current on-chain state of the configured bridges' lanes.

A `Crossing` identifies a lane, `LaneTerms` are its fees and limits on chain, and `Lane` is the
resulting edge of the routing graph.
"""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from keeper.bridges.port import UNBOUNDED, Bridge, Crossing, LaneTerms
from keeper.bridges.reader import read_lanes
from keeper.bridges.settings import bridges_of
from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import Shipment
from keeper.bridges.statistics import current_lane, lane_history
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.output import Home, JsonFlag, print_json, print_table
from keeper.common.errors import ConfigError, StoreError
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.common.units import symbol_text
from keeper.route.congestion import MIN_DELIVERIES
from keeper.route.files import lane_to_json
from keeper.route.graph import Lane
from keeper.settings import config, network


@asynchronous
async def lanes(
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Read the fee, capacity and state of every configured bridge lane.

    With --json the output is a graph file for `keeper route quote --graph`.
    """
    settings = config.load(home.resolve())
    where = str(settings.home / "keeper.toml")
    spec = network.load(settings.network_file)
    bridges = bridges_of(settings.bridges, spec.id, where)
    if not bridges:
        raise ConfigError(
            "no bridges are configured",
            where=where,
            remedy="docs/how-to/configure-bridges.md shows a section",
        )
    origins = sorted({crossing.origin for bridge in bridges for crossing in bridge.crossings()})
    missing = [chain for chain in origins if chain not in settings.endpoints]
    if missing:
        raise ConfigError(
            f"no endpoint for chain {missing[0]}", where=where, remedy=f"add [chains.{missing[0]}]"
        )
    session = session_of(settings)
    lane_terms = await session.step(lambda: read_lanes(session.chains(origins), bridges))
    if as_json:
        print_json({"lanes": [lane_to_json(lane) for lane, _ in lane_terms]})
        return
    routes = [(bridge, crossing) for bridge in bridges for crossing in bridge.crossings()]
    shipments = _stored_shipments(settings)
    rows = [
        (
            bridge.name,
            *_row(lane, terms),
            _latency(bridge, crossing, terms, shipments, settings.routing.late_after),
            _state(bridge, terms, shipments),
        )
        for (bridge, crossing), (lane, terms) in zip(routes, lane_terms, strict=True)
    ]
    columns = (
        "bridge",
        "asset",
        "from",
        "to",
        "fee",
        "native fee (wei)",
        "capacity",
        "p95 latency",
        "state",
    )
    print_table(columns, rows, "Lanes")


def _row(lane: Lane, terms: LaneTerms) -> tuple[str | int, ...]:
    capacity = "no limit" if lane.available >= UNBOUNDED else lane.available
    fee = f"{lane.fee_ppm} ppm + {lane.fee_fixed} base units"
    return symbol_text(lane.asset), lane.origin, lane.destination, fee, terms.value, capacity


def _stored_shipments(settings: config.Config) -> list[Shipment]:
    try:
        with closing(Store(settings.store_file, read_only=True)) as store:
            return ShipmentStore(store).all()
    except StoreError:  # no keeper has run in this home
        return []


def _latency(
    bridge: Bridge,
    crossing: Crossing,
    terms: LaneTerms,
    shipments: Sequence[Shipment],
    late_after: int,
) -> str:
    """Return the advertised latency, and the one of the keeper's own recent transfers."""
    address, advertised_ms = bridge.address(crossing), bridge.timing.p95_ms
    own = [one for one in shipments if (one.bridge, one.crossing) == (address, crossing)]
    history = lane_history(own, terms, (), CLOCK.unix_ms(), late_after * advertised_ms)
    if len(history.deliveries) < MIN_DELIVERIES:
        return f"{advertised_ms / 1000:g} s"
    measured_ms = current_lane(bridge, crossing, terms, history).p95_ms
    return f"{measured_ms / 1000:.0f} s measured, {advertised_ms / 1000:g} s advertised"


def _state(bridge: Bridge, terms: LaneTerms, shipments: Sequence[Shipment]) -> str:
    if terms.fault:
        return f"faulty: {terms.fault}"
    lanes = {(bridge.address(crossing), crossing) for crossing in bridge.crossings()}
    late = (one for one in shipments if one.open and one.warned)
    is_closed = any((one.bridge, one.crossing) in lanes for one in late)
    return "closed by a late transfer" if is_closed else "ok"
