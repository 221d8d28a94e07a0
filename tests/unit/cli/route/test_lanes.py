"""`keeper route lanes` shows what the keeper has measured, and a bridge that it avoids."""

from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

from typer.testing import CliRunner

from keeper.bridges.port import Crossing, LaneTerms, build_lane
from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import Shipment, ShipmentState
from keeper.cli.route import lanes
from keeper.cli.route.app import app
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.route.congestion import MIN_DELIVERIES
from keeper.settings import config, template
from tests.support.bridges.warp_chains import AWAY, HOME, USDC, WarpEnv


def test_the_table_has_the_measured_latency_and_a_late_transfer(tmp_path, monkeypatch):
    env, out, now_ms = WarpEnv(), Crossing(HOME, AWAY, USDC), CLOCK.unix_ms()
    endpoints = dict.fromkeys((HOME, AWAY), ("http://127.0.0.1:1",))
    (tmp_path / "keeper.toml").write_text(
        template.render(
            mode="live", password_file="", p2p_port=0, bootstrap=(), http_port=1,
            endpoints=endpoints,
        )
    )  # fmt: skip
    read = [(build_lane(env.route, at, LaneTerms()), LaneTerms()) for at in env.route.crossings()]
    session = SimpleNamespace(step=AsyncMock(return_value=read))
    monkeypatch.setattr(lanes, "session_of", lambda _: session)
    monkeypatch.setattr(lanes, "bridges_of", lambda *_: [env.route])
    monkeypatch.setattr(lanes.network, "load", lambda _: env.network)

    def table():
        done = CliRunner().invoke(app, ["lanes", "--home", str(tmp_path)], env={"COLUMNS": "250"})
        assert done.exit_code == 0, done.exception
        return done.stdout

    assert "measured" not in table()
    late = Shipment(b"late", b"", out, env.route.address(out), b"", 9, 9, 9, 0, 1, 0, warned=True)
    arrived = replace(
        late, state=ShipmentState.ARRIVED, latency_measured=True,
        bridge_from_ms=now_ms - 90_000, bridge_until_ms=now_ms,
    )  # fmt: skip
    with closing(Store(config.load(tmp_path).store_file)) as store:
        rows = (replace(arrived, id=bytes([at])) for at in range(MIN_DELIVERIES))
        ShipmentStore(store).put(late, *rows)
    assert "90 s measured, 60 s advertised" in table()
    assert "closed by a late transfer" in table()
