"""The status routes, with and without a committee."""

import json
from unittest.mock import MagicMock, Mock

import pytest

from keeper.common.metrics import Metrics
from keeper.network.epoch import follower
from keeper.network.epoch.final_state import ViewGauges
from keeper.node.api.status import Health, StatusRoutes


def test_a_keeper_without_a_network_has_the_same_routes():
    unready = Health((("chain", "chain 1: no answer"),))
    health = [Health(())]
    routes = StatusRoutes(
        "live", Metrics(), lambda: health[0], (lambda: {"guard": {"accounts": 2}},)
    ).routes()

    status = json.loads(routes["/status"]("").body)
    assert status["guard"] == {"accounts": 2}
    assert status["mode"] == "live"
    assert status["health"] == {"ready": True, "reasons": [], "notes": []}
    assert routes["/readyz"]("").status == 200
    assert routes["/metrics"]("").content_type == "text/plain; version=0.0.4"
    assert routes["/account"]("id=0x" + 32 * "ab").status == 404
    assert routes["/proof"]("id=nonsense").status == 404

    health[0] = unready
    assert routes["/readyz"]("").status == 503
    assert b"chain 1: no answer" in routes["/readyz"]("").body


def test_a_follower_exports_its_final_and_sealed_views(monkeypatch: pytest.MonkeyPatch) -> None:
    """The gauges of a keeper that lost its seat must keep advancing."""
    metrics = Metrics()
    gauges = ViewGauges(metrics)
    gauges.final.set(3)  # from its epoch as a member
    for name in (
        *("TAPROOT_SUITE", "setting_of", "SnapshotRoutes", "SnapshotApplication", "StoreLog"),
        *("EpochCatchUp", "build_runners"),
    ):
        monkeypatch.setattr(follower, name, MagicMock())
    monkeypatch.setattr(follower, "FinalState", state := Mock(return_value=Mock(sealed_view=8)))
    parts, config = MagicMock(metrics=metrics), Mock(mode_of=lambda _: "live")
    follower.FollowerWork(parts, config, Mock(), Mock(group_key=1), (), Mock(), Mock())
    *_, on_final, on_seal = state.call_args.args
    on_final(Mock(header=Mock(view=9)))
    on_seal(8)
    lines = metrics.exposition().decode().splitlines()
    assert {"keeper_final_view 9.0", "keeper_sealed_view 8.0"} <= set(lines)
