"""Risk reports leave most of the time to consensus."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
import trio

from keeper.common.metrics import Metrics
from keeper.network.status.risk import RiskReporter
from tests.support.models.clearing import ClearingEnv


@pytest.mark.parametrize(("takes_s", "pause_s"), [(0, 10), (1, 25), (20, 60)])
async def test_the_pause_after_a_report_grows_with_its_duration(autojump_clock, takes_s, pause_s):
    env, starts = ClearingEnv(), []

    class SlowReporter(RiskReporter):
        async def _examine(self, snapshot):
            starts.append(trio.current_time())
            await trio.sleep(takes_s)

    parts = SimpleNamespace(watchers=MagicMock(), network=env.network, metrics=Metrics())
    with trio.move_on_after(100):
        await SlowReporter(parts, env.view).run()
    assert starts[1] - starts[0] == takes_s + pause_s
