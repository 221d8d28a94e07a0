"""The heartbeat is sent only while the keeper can do its work."""

from types import SimpleNamespace

import pytest
import trio

from keeper.common.metrics import Metrics
from keeper.guard.planner import Shortage
from keeper.guard.protection import AccountProtection, ProtectionState
from keeper.guard.status import readiness
from keeper.node.api.status import Health
from keeper.node.monitoring import heartbeat
from keeper.node.monitoring.notifier import Notifier
from keeper.settings.sections import Notify
from tests.support.transport import json_response, replace_transport

UNPROTECTED = ProtectionState.UNPROTECTED


@pytest.mark.parametrize(
    ("protection", "reasons", "beats"),
    [
        (AccountProtection(ProtectionState.PROTECTED, ""), (), 3),
        (AccountProtection(ProtectionState.PROTECTED, ""), (("chain", "it cannot be read"),), 0),
        (AccountProtection(ProtectionState.OVERDUE, ""), (), 0),
        (AccountProtection(UNPROTECTED, "", shortage=Shortage.FUNDS), (), 3),
        (AccountProtection(UNPROTECTED, "", shortage=Shortage.FUNDS, endangered=True), (), 0),
        (AccountProtection(UNPROTECTED, "", shortage=Shortage.GAS), (), 0),
    ],
)
async def test_the_heartbeat_follows_the_readiness(
    autojump_clock, monkeypatch, protection, reasons, beats
):
    requests = []

    async def answer(request):
        requests.append(request)
        return json_response("OK")

    replace_transport(monkeypatch, answer)
    account = SimpleNamespace(protection=protection, account=SimpleNamespace(owner=bytes(20)))
    health = Health((*reasons, *readiness([account])[0]))
    settings = Notify(heartbeat="http://127.0.0.1:1/alive")
    with trio.move_on_after(150):
        await heartbeat.report_liveness(settings, None, str, lambda: health, str)
    assert len(requests) == beats


async def test_a_failure_between_two_heartbeats_leaves_a_gap(autojump_clock, monkeypatch):
    began, beats = trio.current_time(), []

    async def answer(request):
        beats.append(trio.current_time() - began)
        return json_response("OK")

    def health():
        return SimpleNamespace(ready=not 12 < trio.current_time() - began < 52)

    replace_transport(monkeypatch, answer)
    with trio.move_on_after(170):
        await heartbeat.report_liveness(
            Notify(heartbeat="http://127.0.0.1:1"), None, str, health, str
        )
    assert beats == [0, 100, 160]


async def test_a_refused_heartbeat_raises_an_alert_until_a_success(autojump_clock, monkeypatch):
    settings, causes = Notify(heartbeat="http://127.0.0.1:1/SECRET"), []
    notifier, statuses = Notifier(settings, Metrics()), iter((404, 404, 404, 200, 200))

    async def answer(request):
        causes.append([alert.cause for alert in notifier.active_alerts()])
        return json_response("", next(statuses))

    replace_transport(monkeypatch, answer)
    with trio.move_on_after(250):
        await heartbeat.report_liveness(
            settings, None, str, lambda: Health(()), notifier.note_heartbeat
        )
    assert causes == [[], [], [], ["requests to the heartbeat URL keep failing (HTTP 404)"], []]
