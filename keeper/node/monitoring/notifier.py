"""Messages to people: what began and what is over, through whatever service they chose.

Began, Over ─▶ a queue a receiver ─▶ thread: apprise ─▶ Telegram, mail, webhooks, a hundred others
                                       └─ fails ─▶ again, each time after twice as long

A receiver that fails neither holds up the others nor has them told again.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import structlog
import trio

from keeper.common.errors import ConfigError
from keeper.common.metrics import Metrics
from keeper.node.dashboard.formatting import sentence
from keeper.node.monitoring.alert_tracker import AlertRaised, AlertResolved
from keeper.node.monitoring.alerts import WORST, Urgency
from keeper.settings.sections import Notify

if TYPE_CHECKING:
    import apprise

log = structlog.get_logger(__name__)

QUEUE = 64
"""Messages that wait for a service that does not answer: more would bury whoever reads them."""
TRIES = 8
FIRST_RETRY_S = 5.0
"""Doubled each time: the last try comes ten minutes after the first."""
LEVELS = {Urgency.ACT: "failure", Urgency.SOON: "warning"}


def text_of(name: str, change: AlertRaised | AlertResolved) -> tuple[str, str]:
    """Return title and body: what happened, and what a person must do.

    Args:
        name: the keeper's, for whoever has several.
        change: what began or is over.
    """
    trouble = change.trouble
    if isinstance(change, AlertResolved):
        return f"{name}: {trouble.means.over}", "There is nothing to do."
    steps = [f"{step.text} {step.command}".rstrip() for step in trouble.todo]
    todo = "\n".join(steps) or "There is nothing to do: it passes by itself."
    return f"{name}: {trouble.means.title.removesuffix('.')}", f"{sentence(trouble.why)}\n{todo}"


_Message = tuple[str, str, str]
"""(title, body, level)."""


class Notifier:
    """Sends messages to each receiver in order; whoever asks never waits.

    Args:
        settings: who is told, and what is worth a message.
        metrics: counts what was sent and what was lost.
    """

    def __init__(self, settings: Notify, metrics: Metrics) -> None:
        self._least = Urgency(settings.least)
        self._queues = {url: trio.open_memory_channel[_Message](QUEUE) for url in settings.urls}
        self._sent = metrics.counter(
            "keeper_messages_total",
            "Messages to each receiver, by what became of them.",
            ("outcome",),
        )

    def tell(self, name: str, change: AlertRaised | AlertResolved) -> None:
        """Queue a message about a change that is urgent enough."""
        state = change.trouble.means.state
        level = "success" if isinstance(change, AlertResolved) else LEVELS.get(state, "info")
        self.announce(*text_of(name, change), state, level)

    def announce(self, title: str, body: str, urgency: Urgency, level: str = "") -> None:
        """Queue a message, unless it is less urgent than the receivers asked for."""
        if WORST.index(urgency) > WORST.index(self._least):
            return
        for into, _ in self._queues.values():
            try:
                into.send_nowait((title, body, level or LEVELS.get(urgency, "info")))
            except trio.WouldBlock:
                self._sent.labels("dropped").inc()

    async def run(self) -> None:
        """Send until cancelled.

        Raises:
            ConfigError: nothing can ever be sent to these addresses.
        """
        if self._queues:
            await trio.to_thread.run_sync(receivers_of, tuple(self._queues))
        async with trio.open_nursery() as nursery:
            for url, (_, queue) in self._queues.items():
                nursery.start_soon(self._serve, url, queue)

    async def _serve(self, url: str, queue: trio.MemoryReceiveChannel[_Message]) -> None:
        receiver = url.partition("://")[0]  # the rest may hold secrets
        async for title, body, level in queue:
            for turn in range(TRIES):
                taken = await trio.to_thread.run_sync(  # type: ignore[call-arg]  # older stubs
                    send, (url,), title, body, level, abandon_on_cancel=True
                )
                if taken:
                    self._sent.labels("sent").inc()
                    break
                log.warning("message_waits", receiver=receiver, title=title)
                await trio.sleep(FIRST_RETRY_S * 2**turn)
            else:
                self._sent.labels("lost").inc()
                log.error("message_lost", receiver=receiver, title=title)


def receivers_of(urls: Sequence[str]) -> "apprise.Apprise":
    """Return the receivers of some addresses. Blocks: a hundred services are imported.

    Raises:
        ConfigError: apprise is not installed, or does not know such an address.
    """
    try:
        import apprise
    except ImportError as error:
        raise ConfigError(
            "messages need the package apprise", remedy="pip install apprise"
        ) from error
    found = apprise.Apprise()
    for url in urls:
        if not found.add(url):
            raise ConfigError(
                f"{url.partition('://')[0]}://… is no address that messages can be sent to",
                where="[notify] of keeper.toml",
                remedy="it takes the addresses of apprise, like tgram://TOKEN/CHAT",
            )
    return found


def send(urls: Sequence[str], title: str, body: str, level: str = "info") -> bool:
    """Send one message to every receiver; return whether all took it. Blocks.

    Raises:
        ConfigError: see `receivers_of`.
    """
    return bool(receivers_of(urls).notify(title=title, body=body, notify_type=level))
