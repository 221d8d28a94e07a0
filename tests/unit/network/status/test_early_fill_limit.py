"""A node says that its policy wants early orders for which it has no limit."""

from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from keeper.network.runners.filling.expired import ExpiredOrders
from keeper.network.status.network_checks import NetworkConditions
from keeper.node.policy_runtime.control import control_of
from tests.support.pages.dashboard import DashboardFixture


@pytest.mark.parametrize(("limit", "warns"), [(0, True), (1, False)])
async def test_the_status_keeps_a_note_and_the_log_has_one_line(tmp_path, limit, warns):
    page = DashboardFixture(tmp_path)
    page.work.auction.filler = SimpleNamespace(early_limit=limit, expired=ExpiredOrders())
    instance = SimpleNamespace(host=SimpleNamespace(wants=("early_orders",)))
    control_of(page.store).kinds["filling"] = SimpleNamespace(instances=[instance])
    reporter = NetworkConditions(page.parts, page.epochs, page.status)
    with capture_logs() as events:
        for _ in range(2):
            assert any("early_exposure_usd" in one.cause for one in reporter.conditions()) == warns
    assert [event["event"] for event in events] == ["early_fills_off"] * warns
    page.store.close()
