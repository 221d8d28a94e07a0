"""Notifications arrive soon, in order and with few copies, while receivers fail."""

import io
import socket
from contextlib import asynccontextmanager

import pytest
import requests
import structlog
import trio

from keeper.common.metrics import Metrics
from keeper.node.monitoring import notifier
from keeper.node.monitoring.alert_tracker import AlertRaised, AlertResolved
from keeper.node.monitoring.conditions import Alert
from keeper.node.monitoring.notifier import MessageOutcome, Notifier
from keeper.settings.sections import Notify
from tests.support.conditions import alerts

DISK, GAS, CHAIN = (Alert(kind, "", "it is so") for kind in ("disk", "gas", "chain"))
TIMEOUT_S = 4


@pytest.fixture
def running(monkeypatch):
    """Run a notifier whose receivers answer by `outcome(url, title)`; yield it and its attempts."""

    async def here(work, *args, **_):  # threads would not follow the virtual clock
        result = work(*args)
        await trio.sleep(TIMEOUT_S if result is MessageOutcome.UNKNOWN else 0.1)
        return result

    @asynccontextmanager
    async def run(outcome, urls=("json://",), metrics=None):
        attempts = []

        def deliver(urls, title, *_):
            attempts.append((urls[0], title, outcome(urls[0], title)))
            return attempts[-1][2]

        monkeypatch.setattr(trio.to_thread, "run_sync", here)
        monkeypatch.setattr(notifier, "receivers_of", lambda _: None)
        monkeypatch.setattr(notifier, "deliver", deliver)
        messenger = Notifier(Notify(urls), metrics or Metrics())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(messenger.run)
            yield messenger, attempts
            nursery.cancel_scope.cancel()

    return run


def titles(*changes):
    return [notifier.text_of("K", change)[0] for change in changes]


def accepted(attempts):
    return [title for _, title, delivery in attempts if delivery is MessageOutcome.ACCEPTED]


def down_until(end_s, failure=MessageOutcome.FAILED):
    return lambda *_: failure if trio.current_time() < end_s else MessageOutcome.ACCEPTED


async def test_a_failing_receiver_neither_delays_nor_duplicates_messages_to_others(
    autojump_clock, running
):
    outcomes = {"good://": MessageOutcome.ACCEPTED, "dead://": MessageOutcome.FAILED}
    metrics = Metrics()
    changes = [AlertRaised(alert) for alert in (DISK, GAS, CHAIN)]
    async with running(lambda url, _: outcomes[url], tuple(outcomes), metrics) as (sender, tried):
        for change in changes:
            sender.notify("K", change)
        await trio.sleep(1)
        assert accepted(tried) == titles(*changes)
        await trio.sleep(610)
    assert accepted(tried) == titles(*changes)
    assert len(tried) < 100
    assert b'outcome="lost"} 3.0' in metrics.exposition()
    assert "dead did not accept" in alerts(sender)[0].cause


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failure", "outage_s", "late_s"),
    [(MessageOutcome.FAILED, outage_s, 16) for outage_s in (20, 80, 400, 1_300)]
    + [(MessageOutcome.UNKNOWN, outage_s, 30) for outage_s in (5, 30, 60)],
)
async def test_messages_arrive_soon_after_an_outage(
    autojump_clock, running, failure, outage_s, late_s
):
    changes = [AlertRaised(alert) for alert in (DISK, GAS, CHAIN)]
    async with running(down_until(outage_s, failure)) as (sender, tried):
        for change in changes:
            sender.notify("K", change)
        await trio.sleep(outage_s + late_s)
    assert sorted(accepted(tried)) == sorted(titles(*changes))
    assert failure is MessageOutcome.UNKNOWN or accepted(tried) == titles(*changes)


async def test_a_receiver_that_never_answers_gets_five_copies(autojump_clock, running):
    async with running(lambda *_: MessageOutcome.UNKNOWN) as (sender, tried):
        sender.notify("K", AlertRaised(DISK))
        await trio.sleep(3_600)
    assert len(tried) == 5
    assert "did not confirm" in alerts(sender)[0].cause


@pytest.mark.parametrize("failure", [MessageOutcome.FAILED, MessageOutcome.UNKNOWN])
async def test_a_failing_message_does_not_hold_up_a_newer_one(autojump_clock, running, failure):
    async with running(
        lambda _, title: failure if "disk" in title else MessageOutcome.ACCEPTED
    ) as run:
        sender, tried = run
        sender.notify("K", AlertRaised(DISK))
        await trio.sleep(40)
        sender.notify("K", AlertRaised(GAS))
        await trio.sleep(1)
    assert accepted(tried) == titles(AlertRaised(GAS))


@pytest.mark.parametrize(
    ("old", "new"),
    [(AlertResolved(DISK), AlertRaised(GAS)), (AlertRaised(DISK), AlertResolved(DISK, (GAS,)))],
)
async def test_a_message_is_not_repeated_after_one_that_contradicts_it(
    autojump_clock, running, old, new
):
    async with running(down_until(5, MessageOutcome.UNKNOWN)) as (sender, tried):
        sender.notify("K", old)
        await trio.sleep(10)
        sender.notify("K", new)
        await trio.sleep(600)
    assert accepted(tried) == titles(new)


@pytest.mark.filterwarnings("ignore:'imghdr' is deprecated:DeprecationWarning")
@pytest.mark.slow
def test_only_a_message_without_an_answer_has_an_unknown_outcome(monkeypatch):
    refusal = requests.Response()
    refusal.status_code, refusal.raw = 503, io.BytesIO()
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        url = f"json://127.0.0.1:{server.getsockname()[1]}/?rto=0.05"
        outcomes = [notifier.deliver([url], "title", "body", "info")]
        server.listen()
        outcomes.append(notifier.deliver([url], "title", "body", "info"))
        monkeypatch.setattr(requests, "request", lambda *_, **__: refusal)
        outcomes.append(notifier.deliver([url], "title", "body", "info"))
    assert outcomes == [MessageOutcome.FAILED, MessageOutcome.UNKNOWN, MessageOutcome.FAILED]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:'imghdr' is deprecated:DeprecationWarning")
@pytest.mark.parametrize(
    "url",
    ["tgram:/123:SECRET/7", "tgram//123:SECRET/7", "123:SECRET/7", "tgarm://123:SECRET/7"],
)
async def test_a_mistyped_url_is_reported_without_its_token(url, caplog):
    messenger = Notifier(Notify((url,)), Metrics())
    with caplog.at_level(1), structlog.testing.capture_logs() as logs:
        await messenger.run()
    (alert,) = alerts(messenger)
    assert "not a supported notification URL" in alert.cause
    assert "SECRET" not in f"{alert} {logs} {caplog.text}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failure", "late_s"), [(MessageOutcome.FAILED, 16), (MessageOutcome.UNKNOWN, 3_610)]
)
async def test_only_an_alert_that_still_applies_outlasts_a_long_outage(
    autojump_clock, running, failure, late_s
):
    async with running(down_until(18_000, failure)) as (sender, tried):
        sender.notify("K", AlertRaised(DISK))
        sender.notify("K", AlertRaised(GAS))
        await trio.sleep(2_000)
        sender.notify("K", AlertResolved(GAS, (DISK,)))
        await trio.sleep(16_000 + late_s)
    assert accepted(tried) == titles(AlertRaised(DISK))
    assert not alerts(sender)
