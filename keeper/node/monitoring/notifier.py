"""Send notifications about raised and resolved alerts through Apprise.

alert change ─▶ one queue per receiver ─▶ thread: Apprise ─▶ Telegram, mail, webhooks and others
                                                  └─ failure ─▶ retry for ten minutes

A failing receiver does not delay the others or cause duplicates for them.
"""

import logging
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

import structlog
import trio

from keeper.common.errors import ConfigError
from keeper.common.formatting import sentence
from keeper.common.metrics import Metrics
from keeper.node.monitoring.alert_tracker import AlertRaised, AlertResolved
from keeper.node.monitoring.alerts import BY_URGENCY, Alert, Remedy, Urgency
from keeper.settings.sections import Notify

if TYPE_CHECKING:
    import apprise

log = structlog.get_logger(__name__)

MAX_QUEUED_MESSAGES = 64
"""Messages queued for an unresponsive service. More would flood the reader when it recovers."""
MAX_ATTEMPTS = 42
FIRST_RETRY_S, MAX_RETRY_S = 5.0, 15.0
"""The retry delay doubles up to a limit, so that a warning arrives soon after an outage ends. The
last attempt comes ten minutes after the first."""
LEVELS = {Urgency.ACT: "failure", Urgency.SOON: "warning"}
"""Apprise's notification type for critical alerts and for warnings."""


def text_of(name: str, change: AlertRaised | AlertResolved) -> tuple[str, str]:
    """Return the title and body of a notification: the event, and its remedies.

    Args:
        name: the keeper's name, for operators who run several.
        change: the raised or resolved alert.
    """
    alert = change.alert
    if isinstance(change, AlertRaised):
        return f"{name}: {alert.definition.title.removesuffix('.')}", _details(alert)
    if not change.remaining:
        return f"{name}: {alert.definition.resolved}", "There is nothing to do."
    worst = change.remaining[0]
    body = f"Another alert still applies: {worst.definition.title} {_details(worst)}"
    return f"{name}: {alert.definition.resolved}", body


def _details(alert: Alert) -> str:
    steps = (f"{step.text} {step.command}".rstrip() for step in alert.steps)
    return "\n".join((sentence(alert.cause), *steps))


def receiver_name(url: str) -> str:
    """Return a receiver's scheme. The rest of its URL, also of a mistyped one, may be a secret."""
    scheme = re.match(r"([A-Za-z][A-Za-z0-9+]{1,15})://", url)
    return scheme[1] if scheme else "a URL without SCHEME://"


def setup_steps(settings: Notify) -> tuple[Remedy, ...]:
    """Return the steps that a keeper with guarded accounts needs to reach its owner."""
    steps = []
    if not settings.urls:
        text = "No notification is set up. Add urls under [notify] in keeper.toml, and test them:"
        steps.append(Remedy(text, "keeper notify test"))
    if not settings.heartbeat:
        text = "No heartbeat is set up, so nobody notices if this keeper stops."
        steps.append(Remedy(f"{text} Add heartbeat under [notify] in keeper.toml."))
    return tuple(steps)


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
        self._errors: dict[str, str] = {}
        """By URL, why a receiver gets no messages. Only a message that it accepts clears that."""
        self._sent = metrics.counter(
            "keeper_messages_total",
            "Notifications to each receiver, by outcome.",
            ("outcome",),
        )

    def notify(self, name: str, change: AlertRaised | AlertResolved) -> None:
        """Queue a message about a change that is urgent enough."""
        state = change.alert.definition.urgency
        all_clear = isinstance(change, AlertResolved) and not change.remaining
        level = "success" if all_clear else LEVELS.get(state, "info")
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

    def active_alerts(self) -> list[Alert]:
        """Return an alert if a receiver is invalid, or has lost its last message."""
        step = Remedy("Correct [notify] in keeper.toml, and test it:", "keeper notify test")
        cause = "; ".join(dict.fromkeys(self._errors.values()))
        return [Alert("notify", "", cause, (step,))] if cause else []

    async def run(self) -> None:
        """Send until cancelled. An invalid receiver is reported, and the others are served."""
        async with trio.open_nursery() as nursery:
            for url, (_, queue) in self._queues.items():
                nursery.start_soon(self._serve, url, queue)

    async def _serve(self, url: str, queue: trio.MemoryReceiveChannel[_Message]) -> None:
        receiver = receiver_name(url)
        try:
            await trio.to_thread.run_sync(receivers_of, (url,))
        except ConfigError as error:
            log.error("receiver_invalid", error=str(error))
            self._errors[url] = error.what
            return
        async for title, body, level in queue:
            for attempt in range(MAX_ATTEMPTS):
                if attempt:
                    log.warning("message_waits", receiver=receiver, title=title)
                    await trio.sleep(min(FIRST_RETRY_S * 2 ** (attempt - 1), MAX_RETRY_S))
                accepted = await trio.to_thread.run_sync(  # type: ignore[call-arg]  # older stubs
                    send, (url,), title, body, level, abandon_on_cancel=True
                )
                if accepted:
                    self._sent.labels("sent").inc()
                    self._errors.pop(url, None)
                    break
            else:
                self._sent.labels("lost").inc()
                self._errors[url] = f"the receiver {receiver} accepted no message for ten minutes"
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
    logging.getLogger("apprise").disabled = True  # its messages quote mistyped URLs
    receivers = apprise.Apprise()
    for url in urls:
        if not receivers.add(url):
            raise ConfigError(
                f"one of `urls` ({receiver_name(url)}) is not a supported notification URL",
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
