"""Each receiver gets each notification once, even if another receiver fails."""

from collections.abc import Callable, Sequence

import pytest
import structlog
import trio

from keeper.common.metrics import Metrics
from keeper.node.monitoring import notifier
from keeper.node.monitoring.alert_tracker import AlertRaised
from keeper.node.monitoring.alerts import Alert
from keeper.node.monitoring.notifier import MAX_ATTEMPTS, Notifier
from keeper.settings.sections import Notify


async def test_a_failing_receiver_neither_delays_nor_duplicates_messages_to_others(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    received: dict[str, list[str]] = {"good://": [], "dead://": []}

    def send(urls: Sequence[str], title: str, body: str, level: str) -> bool:
        for url in urls:
            received[url].append(title)
        return "dead://" not in urls

    async def here(work: Callable[..., object], *args: object, **_: object) -> object:
        await trio.lowlevel.checkpoint()
        return work(*args)

    monkeypatch.setattr(
        trio.to_thread, "run_sync", here
    )  # threads would not follow the virtual clock
    monkeypatch.setattr(notifier, "receivers_of", lambda _: None)
    monkeypatch.setattr(notifier, "send", send)
    metrics = Metrics()
    messenger = Notifier(Notify(tuple(received)), metrics)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(messenger.run)
        for kind in ("disk", "gas"):
            messenger.notify("K", AlertRaised(Alert(kind, "", "it is so")))
        await trio.sleep(1)
        good = ["K: The disk is full", "K: Your keeper lacks gas"]
        assert received["good://"] == good
        await trio.sleep(2 * 600)  # the retries of both messages, with no pause after the last
        nursery.cancel_scope.cancel()
    assert received == {
        "good://": good,
        "dead://": [title for title in good for _ in range(MAX_ATTEMPTS)],
    }
    assert b'outcome="lost"} 2.0' in metrics.exposition()
    assert "dead accepted no message" in messenger.active_alerts()[0].cause


@pytest.mark.filterwarnings("ignore:'imghdr' is deprecated:DeprecationWarning")
@pytest.mark.parametrize(
    "url",
    ["tgram:/123:SECRET/7", "tgram//123:SECRET/7", "123:SECRET/7", "tgarm://123:SECRET/7"],
)
async def test_a_mistyped_url_is_reported_without_its_token(url, caplog):
    messenger = Notifier(Notify((url,)), Metrics())
    with caplog.at_level(1), structlog.testing.capture_logs() as logs:
        await messenger.run()
    (alert,) = messenger.active_alerts()
    assert "not a supported notification URL" in alert.cause
    assert "SECRET" not in f"{alert} {logs} {caplog.text}"


@pytest.mark.parametrize("outage_s", [20, 80, 400])
async def test_a_message_arrives_soon_after_an_outage(monkeypatch, autojump_clock, outage_s):
    arrived = trio.Event()

    def send(*_):
        if trio.current_time() >= outage_s:
            arrived.set()
        return arrived.is_set()

    async def here(work, *args, **_):
        return work(*args)

    monkeypatch.setattr(notifier, "send", send)
    monkeypatch.setattr(notifier, "receivers_of", lambda _: None)
    monkeypatch.setattr(trio.to_thread, "run_sync", here)
    messenger = Notifier(Notify(("slow://",)), Metrics())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(messenger.run)
        messenger.notify("K", AlertRaised(Alert("disk", "", "it is so")))
        with trio.fail_after(outage_s + 15):
            await arrived.wait()
        nursery.cancel_scope.cancel()
