"""`keeper route lanes`: the current on-chain state of the configured bridges' lanes.

A `Crossing` identifies a lane, `LaneTerms` are its fees and limits on chain, and `Lane` is the
resulting edge of the routing graph.
"""

from pathlib import Path

from keeper.bridges.port import UNBOUNDED, LaneTerms
from keeper.bridges.reader import read_lanes
from keeper.bridges.settings import bridges_of
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.output import Home, JsonFlag, print_json, print_table
from keeper.common.errors import ConfigError
from keeper.common.units import symbol_text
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
    names = [bridge.name for bridge in bridges for _ in bridge.crossings()]
    rows = [
        (name, *_row(lane, terms)) for name, (lane, terms) in zip(names, lane_terms, strict=True)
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
    state = f"faulty: {terms.fault}" if terms.fault else "ok"
    native_fee_wei = terms.value
    return (
        symbol_text(lane.asset), lane.origin, lane.destination, fee, native_fee_wei, capacity,
        f"{lane.p95_ms / 1000:g} s", state,
    )  # fmt: skip
