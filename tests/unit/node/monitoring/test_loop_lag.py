"""Steps that block the event loop are counted by task and cause, and raise an alert."""

import pytest
import structlog
import trio

from keeper.common.metrics import Metrics
from keeper.node.monitoring import loop_lag
from tests.support.conditions import alerts


class Clock:
    """A stand-in for the module `time`, with separate wall time and CPU time."""

    now = worked = 0.0

    def perf_counter(self) -> float:
        return self.now

    def thread_time(self) -> float:
        return self.worked


async def test_long_steps_are_counted_by_cause_and_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock, metrics = Clock(), Metrics()
    monkeypatch.setattr(loop_lag, "time", clock)

    async def takes(seconds: float, worked: float) -> None:
        clock.now += seconds
        clock.worked += worked
        await trio.lowlevel.checkpoint()

    def count(cause: str) -> float | None:
        labels = {"task": "takes", "cause": cause}
        return metrics.registry.get_sample_value("keeper_loop_held_seconds_count", labels)

    loop = loop_lag.LoopLagMonitor(metrics)
    with structlog.testing.capture_logs() as logs, loop:
        async with trio.open_nursery() as nursery:
            for seconds, worked in ((0.01, 0.01), (0.03, 0.03), (0.4, 0.1), (0.5, 0.5)):
                nursery.start_soon(takes, seconds, worked)
        assert (count(loop_lag.CPU_BOUND), count(loop_lag.HOST_CONTENTION)) == (2, 1)
        assert not logs
        assert not alerts(loop)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(takes, loop_lag.REPORT_INTERVAL_S, 1.0)
    assert [(entry["event"], entry["task"]) for entry in logs] == [("loop_held", "takes (machine)")]
    (alert,) = alerts(loop)
    assert alert.kind == "slow"
    assert "other programs" in alert.cause
    clock.now += loop_lag.REPORT_INTERVAL_S
    assert not alerts(loop), "a quiet minute ends it"
    assert len(logs) == 1
