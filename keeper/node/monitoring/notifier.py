"""Send notifications about raised and resolved alerts through Apprise.

alert change ─▶ one queue per receiver ─▶ thread: Apprise ─▶ Telegram, mail, webhooks and others
                                                  └─ failure ─▶ retry with exponential backoff

A failing receiver does not delay the others or cause duplicates for them.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import structlog
import trio

from keeper.common.errors import ConfigError
from keeper.common.formatting import sentence
from keeper.common.metrics import Metrics
from keeper.node.monitoring.alert_tracker import AlertRaised, AlertResolved
from keeper.node.monitoring.alerts import BY_URGENCY, Urgency
from keeper.settings.sections import Notify

if TYPE_CHECKING:
    import apprise

log = structlog.get_logger(__name__)

MAX_QUEUED_MESSAGES = 64
"""Messages queued for an unresponsive service. More would flood the reader when it recovers."""
MAX_ATTEMPTS = 8
FIRST_RETRY_S = 5.0
"""The first retry delay. It doubles, so the last attempt comes ten minutes after the first."""
LEVELS = {Urgency.ACT: "failure", Urgency.SOON: "warning"}
"""Apprise's notification type for critical alerts and for warnings."""


def text_of(name: str, change: AlertRaised | AlertResolved) -> tuple[str, str]:
    """Return the title and body of a notification: what happened, and what to do.

    Args:
        name: the keeper's name, for operators who run several.
        change: the raised or resolved alert.
    """
    alert = change.alert
    if isinstance(change, AlertResolved):
        return f"{name}: {alert.definition.resolved}", "There is nothing to do."
    steps = [f"{step.text} {step.command}".rstrip() for step in alert.remedies]
    todo = "\n".join(steps) or "There is nothing to do: it resolves automatically."
    return f"{name}: {alert.definition.title.removesuffix('.')}", f"{sentence(alert.cause)}\n{todo}"


_Message = tuple[str, str, str]
"""(title, body, level)."""


class Notifier:
    """Sends messages to each receiver in order, without blocking the caller.

    Args:
        settings: the receivers and the minimum urgency.
        metrics: counts sent and lost messages.
    """

    def __init__(self, settings: Notify, metrics: Metrics) -> None:
        self._min_urgency = Urgency(settings.least)
        self._queues = {
            url: trio.open_memory_channel[_Message](MAX_QUEUED_MESSAGES) for url in settings.urls
        }
        self._sent = metrics.counter(
            "keeper_messages_total",
            "Notifications to each receiver, by outcome.",
            ("outcome",),
        )

    def notify(self, name: str, change: AlertRaised | AlertResolved) -> None:
        """Queue a message about a change that is urgent enough."""
        state = change.alert.definition.urgency
        level = "success" if isinstance(change, AlertResolved) else LEVELS.get(state, "info")
        self.announce(*text_of(name, change), state, level)

    def announce(self, title: str, body: str, urgency: Urgency, level: str = "") -> None:
        """Queue a message, unless it is less urgent than the receivers asked for."""
        if BY_URGENCY.index(urgency) > BY_URGENCY.index(self._min_urgency):
            return
        for sender, _ in self._queues.values():
            try:
                sender.send_nowait((title, body, level or LEVELS.get(urgency, "info")))
            except trio.WouldBlock:
                self._sent.labels("dropped").inc()

    async def run(self) -> None:
        """Send until cancelled.

        Raises:
            ConfigError: a receiver's URL is invalid.
        """
        if self._queues:
            await trio.to_thread.run_sync(receivers_of, tuple(self._queues))
        async with trio.open_nursery() as nursery:
            for url, (_, queue) in self._queues.items():
                nursery.start_soon(self._serve, url, queue)

    async def _serve(self, url: str, queue: trio.MemoryReceiveChannel[_Message]) -> None:
        receiver = url.partition("://")[0]  # the rest may hold secrets
        async for title, body, level in queue:
            for attempt in range(MAX_ATTEMPTS):
                if attempt:
                    log.warning("message_waits", receiver=receiver, title=title)
                    await trio.sleep(FIRST_RETRY_S * 2 ** (attempt - 1))
                accepted = await trio.to_thread.run_sync(  # type: ignore[call-arg]  # older stubs
                    send, (url,), title, body, level, abandon_on_cancel=True
                )
                if accepted:
                    self._sent.labels("sent").inc()
                    break
            else:
                self._sent.labels("lost").inc()
                log.error("message_lost", receiver=receiver, title=title)


def receivers_of(urls: Sequence[str]) -> "apprise.Apprise":
    """Return the Apprise receivers for some URLs. This blocks while Apprise imports its plug-ins.

    Raises:
        ConfigError: Apprise is not installed, or does not support a URL.
    """
    try:
        import apprise
    except ImportError as error:
        raise ConfigError(
            "notifications need the package apprise", remedy="pip install apprise"
        ) from error
    receivers = apprise.Apprise()
    for url in urls:
        if not receivers.add(url):
            raise ConfigError(
                f"{url.partition('://')[0]}://… is not a supported notification URL",
                where="[notify] of keeper.toml",
                remedy="use an Apprise URL, such as tgram://TOKEN/CHAT",
            )
    return receivers


def send(urls: Sequence[str], title: str, body: str, level: str = "info") -> bool:
    """Send one message to every receiver, and return whether all accepted it. This blocks.

    Raises:
        ConfigError: see `receivers_of`.
    """
    return bool(receivers_of(urls).notify(title=title, body=body, notify_type=level))
