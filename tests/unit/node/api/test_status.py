"""The status routes, with and without a committee."""

import json
from dataclasses import dataclass, replace
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest
from keeper.network.epoch.rule_versions import unsupported_rules_text, unsupported_upgrade_text

from keeper.common.metrics import Metrics
from keeper.contracts.records.committee import committee_of
from keeper.network.epoch import follower
from keeper.network.epoch.final_state import ViewGauges
from keeper.node.api.status import Health, StatusRoutes
from keeper.settings.rules import RULE_SET
from keeper.snapshot import governance
from keeper.snapshot.state import EMPTY_STATE
from p2p.types import Committee, Member
from tests.support.snapshots import SPEC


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


@dataclass
class Epochs:
    """The parts of the epoch runner that the status reads."""

    phase: str
    committee: Committee
    newest: Any = None

    @property
    def snapshots(self) -> Any:
        return None if self.newest is None else self


def test_a_missing_rule_set_is_reported_before_and_after_its_date():
    members = (Member(b"a" * 20, b"peer"),)
    last, next_ = RULE_SET, RULE_SET + 1
    announced = governance.GovernanceState(settled=b"s", rule_set=next_, due=1_800_000_000)
    agreed = replace(EMPTY_STATE, rules={governance.STATE_KEY: announced.encode()})
    snapshot = type("Snapshot", (), {"state": agreed})()
    active: Any = Epochs("member", committee_of(SPEC, 1, members, last), snapshot)
    assert "from 2027-01-15 08:00 UTC the" in unsupported_upgrade_text(SPEC, active)
    assert f"rule set {next_}" in unsupported_upgrade_text(SPEC, active)
    assert unsupported_rules_text(SPEC, active) == ""

    known = replace(announced)
    snapshot.state = replace(agreed, rules={governance.STATE_KEY: known.encode()})
    assert unsupported_upgrade_text(SPEC, active) == "", "this release has them"

    left: Any = Epochs("outdated", committee_of(SPEC, 2, members, next_))
    message = unsupported_rules_text(SPEC, left)
    assert f"rule set {next_}, which this release does not have" in message


def test_a_follower_exports_its_final_and_sealed_views(monkeypatch: pytest.MonkeyPatch) -> None:
    """The gauges of a keeper that lost its seat must keep advancing."""
    metrics = Metrics()
    gauges = ViewGauges(metrics)
    gauges.final.set(3)  # from its epoch as a member
    for name in (
        *("TAPROOT_SUITE", "setting_of", "SnapshotRoutes", "SnapshotApplication", "StoreLog"),
        *("EpochCatchUp", "AuctionRunner", "control_of", "build_filler", "add_standby"),
        *("build_routing_runner", "connect_routing", "Authorizations", "DecisionRelayer"),
        "AwardRunner",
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
