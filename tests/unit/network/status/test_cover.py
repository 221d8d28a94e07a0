"""A pool's cover and a trader's place reach the API, the dashboard, the metrics and the alerts."""

import pytest

from keeper.common.condition import State
from keeper.network.status.cover import CoverReport
from tests.support.models.clearing import ETH, HOUSE, UNIT, USD, B, trader
from tests.support.pages.dashboard import DashboardFixture

SMALL, LARGE, SHORT = map(trader, (1, 2, 3))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("funds", "level", "severity", "alerts", "warning"),
    [
        (9_000, "covered", "fine", [], ""),
        (4_900, "low", "soon", ["pool_cover"], "position is number 2 of 2 to be closed"),
        (4_300, "deleveraging", "soon", ["pool_cover"], "your gain of $1,000.00 counts only"),
        (2_000, "insolvent", "act", ["pool_insolvent"], "your equity lacks $500.00"),
    ],
)
def test_each_level_appears_everywhere(tmp_path, funds, level, severity, alerts, warning):
    page = DashboardFixture(tmp_path, traders=0)
    env, report = page.env, CoverReport(lambda: page.snapshots, page.metrics)
    env.deposit(HOUSE, B, funds * USD)
    for account, size, gain in ((SMALL, 3, 1_000), (LARGE, 2, 3_000), (SHORT, -1, 0)):
        env.deposit(account, B, 5_000 * USD)
        env.chains[B].set_position(account, ETH, size * UNIT, (gain - size * 2_000) * USD)
    page.view()
    assert [at.kind for at in report.conditions() if at.state is State.BAD] == alerts
    pool = page.snapshots.pools()["pools"][1]
    assert (pool["level"], pool["value_uusd"]) == (level, (funds - 4_000) * USD)
    assert pool["cover_ppm"] / 10**6 == pytest.approx((funds - 4_000) / (8_000 * 0.062), abs=1e-5)
    gauge = page.metrics.registry.get_sample_value("keeper_pool_cover", {"chain": str(B)})
    row = page.dashboard.sections(page.now)["network"]["pools"][1]
    assert (gauge, row["state"]) == (row["cover_ppm"] / 10**6, severity)
    small, large, short = map(page.snapshots.account, (SMALL, LARGE, SHORT))
    (place,) = small["deleveraging"]
    assert (place["place"], place["positions"], place["ahead_uusd"]) == (2, 2, 4_000 * USD)
    assert warning in small["warnings"][0] if warning else not small["warnings"]
    assert ("keepers are closing" in str(large["warnings"])) == (funds < 4_496)
    assert (short["deleveraging"][0]["on_larger_side"], short["warnings"]) == (False, [])
