"""The heartbeat is sent only while the keeper can do its work."""

from types import SimpleNamespace

import pytest
import trio

from keeper.node.api.status import Health
from keeper.node.monitoring import heartbeat
from tests.support.conditions import alerts
from tests.support.servers.transport import json_response, replace_transport


@pytest.mark.parametrize(
    ("begin_s", "end_s", "expected"),
    [(12, 52, [0, 100, 160]), (-1, 38, [65, 125]), (-1, 8, [10, 70, 130])],
)
async def test_a_failure_leaves_a_gap_unless_it_is_a_usual_start(
    autojump_clock, monkeypatch, begin_s, end_s, expected
):
    began, beats = trio.current_time(), []

    async def answer(request):
        beats.append(trio.current_time() - began)
        return json_response("OK")

    def health():
        return SimpleNamespace(ready=not begin_s < trio.current_time() - began < end_s)

    replace_transport(monkeypatch, answer)
    with trio.move_on_after(170):
        await heartbeat.HeartbeatSender("http://127.0.0.1:1", health).run()
    assert beats == expected


async def test_a_refused_heartbeat_raises_an_alert_until_a_success(autojump_clock, monkeypatch):
    beat, causes = heartbeat.HeartbeatSender("http://127.0.0.1:1/SECRET", lambda: Health(())), []
    statuses = iter((404, 404, 404, 200, 200))

    async def answer(request):
        causes.append([alert.cause for alert in alerts(beat)])
        return json_response("", next(statuses))

    replace_transport(monkeypatch, answer)
    with trio.move_on_after(250):
        await beat.run()
    assert causes == [[], [], [], ["requests to the heartbeat URL keep failing (HTTP 404)"], []]
