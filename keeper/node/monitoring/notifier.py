"""Send notifications about raised and resolved alerts through Apprise.

alert change ─▶ one outbox per receiver ─▶ thread: Apprise ─▶ Telegram, mail, webhooks and others
                                                   ├─ not delivered ─▶ retry for ten minutes
                                                   └─ no answer ─────▶ at most five copies

The message of an alert that still applies is retried beyond these limits.
A failing receiver does not delay the others or cause duplicates for them. A failing message does
not hold up a newer one, and one about an alert is not repeated after one that contradicts it.
"""

import logging
import math
import re
import sys
from collections.abc import Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING

import structlog
import trio

from keeper.common.condition import Condition, Remedy, check
from keeper.common.errors import ConfigError, install_extra
from keeper.common.formatting import sentence
from keeper.common.metrics import Metrics
from keeper.common.schedule import Backoff
from keeper.common.timing.clock import CLOCK
from keeper.node.monitoring.alert_tracker import AlertRaised, AlertResolved
from keeper.node.monitoring.alerts import BY_URGENCY, Urgency
from keeper.node.monitoring.conditions import Alert
from keeper.settings.sections import Notify
from keeper.web.tls import accept_private_authorities_in_urllib3

if TYPE_CHECKING:
    import apprise

log = structlog.get_logger(__name__)

MAX_QUEUED_MESSAGES = 64
"""Messages queued for an unresponsive service. More would flood the reader when it recovers.
As many critical ones are queued on top of the others."""
RETRY, GIVE_UP_S = Backoff(5, 15), 600.0
"""After a certain failure, the retry delay doubles up to a limit, so that a warning arrives soon
after an outage ends."""
UNANSWERED_RETRIES_S = (20.0, 20.0, 20.0, 300.0)
"""The delays after attempts without an answer. They are few, because each may deliver a copy."""
UNANSWERED_CRITICAL_S = 3_600.0
"""The delay between further copies while a critical alert applies."""
FAILURES_PER_ROUND = 2
"""After this many failures the receiver is taken to be down, and only new messages are tried."""
_CONNECT_ERRORS = frozenset({"MaxRetryError", "ConnectionRefusedError", "gaierror"})
"""Exceptions that show that nothing was sent. In `requests`, the first is behind every failure to
connect, and behind no failure to read the answer."""
MAX_TITLE_CHARS, MAX_BODY_CHARS = 250, 1_700
"""Together they fit into a message of Discord, which refuses one above 2,000 characters."""
_MENTION = re.compile(r"@(?=(?:everyone|here|channel|all)\b)|(?<=<)@")
_DISCORD_URL = re.compile(r"(?i)discord://|https://discord(?:app)?\.com/")
_DISCORD_MARKUP = re.compile(r"(?m)[\\*_~|`\[\]<]|^[>#-]")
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
        return f"{name}: {change.text}", "No other alert is open."
    worst = change.remaining[0]
    body = f"Another alert still applies: {worst.definition.title} {_details(worst)}"
    return f"{name}: {change.text}", body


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


class MessageOutcome(Enum):
    """The outcome of one attempt. `FAILED` means that the message was certainly not delivered."""

    ACCEPTED = auto()
    FAILED = auto()
    UNKNOWN = auto()


@dataclass(slots=True, eq=False)
class _Message:
    """A message for one receiver. `alert` is the key of its alert, if it has one.

    `applies` means that it raises an alert which has not ended. `is_overdue` means that its usual
    retries are used up.
    """

    title: str
    body: str
    level: str
    alert: str
    applies: bool = False
    is_overdue: bool = False
    attempts: int = 0
    unanswered: int = 0
    due_at: float = -math.inf
    give_up_at: float = math.inf

    def outdates(self, older: _Message) -> bool:
        """Return whether an older message would mislead if it arrived after this one."""
        has_all_clear = "success" in (self.level, older.level)
        return bool(self.alert and older.alert) and (self.alert == older.alert or has_all_clear)

    def reschedule(self, delivery: MessageOutcome, now: float) -> None:
        """Record a failed attempt. The message is overdue if it is then due after `give_up_at`."""
        delay_s = RETRY.pause_s(self.attempts + 1)
        if delivery is MessageOutcome.UNKNOWN:
            last_s = UNANSWERED_CRITICAL_S if self.level == LEVELS[Urgency.ACT] else math.inf
            delay_s = (*UNANSWERED_RETRIES_S[self.unanswered :], last_s)[0]
            self.unanswered += 1
        self.attempts += 1
        self.due_at, self.give_up_at = now + delay_s, min(self.give_up_at, now + GIVE_UP_S)


@dataclass(slots=True)
class _Outbox:
    """One receiver's messages, oldest first."""

    messages: list[_Message] = field(default_factory=list)
    added: trio.Event = field(default_factory=trio.Event)


class Notifier:
    """Sends messages to each receiver, oldest first, without blocking the caller.

    Args:
        settings: the receivers and the minimum urgency.
        metrics: counts sent and lost messages.
    """

    def __init__(self, settings: Notify, metrics: Metrics) -> None:
        self._min_urgency = Urgency(settings.least)
        self._outboxes = {url: _Outbox() for url in settings.urls}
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
        for outbox in self._outboxes.values():
            for message in outbox.messages:
                message.applies &= message.alert != change.alert.key
        applies = isinstance(change, AlertRaised) and state in LEVELS
        self.announce(*text_of(name, change), state, level, change.alert.key, applies=applies)

    def announce(
        self,
        title: str,
        body: str,
        urgency: Urgency,
        level: str = "",
        alert: str = "",
        *,
        applies: bool = False,
    ) -> None:
        """Queue a message, unless it is less urgent than the receivers asked for."""
        if BY_URGENCY.index(urgency) > BY_URGENCY.index(self._min_urgency):
            return
        level = level or LEVELS.get(urgency, "info")
        for outbox in self._outboxes.values():
            queued = outbox.messages
            if level == LEVELS[Urgency.ACT]:
                queued = [message for message in queued if message.level == level]
            if len(queued) < MAX_QUEUED_MESSAGES:
                outbox.messages.append(_Message(title, body, level, alert, applies))
                outbox.added.set()
            else:
                self._sent.labels("dropped").inc()

    @property
    def queued(self) -> int:
        """The number of messages that their receivers have not accepted yet."""
        return sum(len(outbox.messages) for outbox in self._outboxes.values())

    def conditions(self) -> list[Condition]:
        """Report the receivers that are invalid or lose messages."""
        step = Remedy("Correct [notify] in keeper.toml, and test it:", "keeper notify test")
        return [check("notify", "", "; ".join(dict.fromkeys(self._errors.values())), step)]

    async def run(self) -> None:
        """Send until cancelled. An invalid receiver is reported, and the others are served."""
        async with trio.open_nursery() as nursery:
            for url, outbox in self._outboxes.items():
                nursery.start_soon(self._serve, url, outbox)

    async def _serve(self, url: str, outbox: _Outbox) -> None:
        try:
            await trio.to_thread.run_sync(receivers_of, (url,))
        except ConfigError as error:
            log.error("receiver_invalid", error=str(error))
            self._errors[url] = error.what
            return
        while True:
            outbox.added = trio.Event()
            await self._send_round(url, outbox.messages)
            with trio.move_on_at(min((one.due_at for one in outbox.messages), default=math.inf)):
                await outbox.added.wait()

    async def _send_round(self, url: str, messages: list[_Message]) -> None:
        """Try the messages in order. Those that certainly failed do not wait until they are due."""
        failures = 0
        for message in list(messages):
            now = CLOCK.now()
            if message.unanswered and now < message.due_at:
                continue
            if message.attempts and failures >= FAILURES_PER_ROUND:
                message.due_at = now + RETRY.max_s
            elif await self._attempt(url, message, messages):
                continue
            else:
                failures += 1
            if message.due_at > message.give_up_at:
                if not message.is_overdue:
                    self._report_overdue(url, message)
                if not message.applies or message.due_at == math.inf:
                    messages.remove(message)

    async def _attempt(self, url: str, message: _Message, messages: list[_Message]) -> bool:
        """Send one of a receiver's messages, and return whether it was accepted."""
        for older in filter(message.outdates, messages[: messages.index(message)]):
            messages.remove(older)
            self._sent.labels("dropped").inc()
        delivery = await trio.to_thread.run_sync(  # type: ignore[call-arg]  # older stubs
            deliver, (url,), message.title, message.body, message.level, abandon_on_cancel=True
        )
        if delivery is not MessageOutcome.ACCEPTED:
            log.warning("message_waits", receiver=receiver_name(url), title=message.title)
            message.reschedule(delivery, CLOCK.now())
            return False
        messages.remove(message)
        self._sent.labels("sent").inc()
        self._errors.pop(url, None)
        return True

    def _report_overdue(self, url: str, message: _Message) -> None:
        message.is_overdue, receiver = True, receiver_name(url)
        self._sent.labels("lost").inc()
        self._errors[url] = f"the receiver {receiver} " + (
            "did not confirm a message, which may not have arrived"
            if message.unanswered
            else "did not accept a message for ten minutes"
        )
        log.error("message_lost", receiver=receiver, title=message.title)


_caught: ContextVar[list[BaseException]] = ContextVar("caught")
"""The exceptions that Apprise has caught during the current attempt."""


def _note_exception(_: logging.LogRecord) -> bool:
    """Drop a log record of Apprise, which may quote a URL, and note the exception behind it.

    Apprise's result is the same for a refusal and for a timeout.
    """
    error = sys.exception()
    while error is not None:
        _caught.get([]).append(error)
        error = error.__context__
    return False


def receivers_of(urls: Sequence[str]) -> apprise.Apprise:
    """Return the Apprise receivers for some URLs. This blocks while Apprise imports its plug-ins.

    Raises:
        ConfigError: Apprise is not installed, or does not support a URL.
    """
    try:
        import apprise
    except ImportError as error:
        raise ConfigError(
            "notifications need the package apprise", remedy=install_extra("notify")
        ) from error
    accept_private_authorities_in_urllib3()
    logger = logging.getLogger("apprise")
    logger.setLevel(logging.WARNING)
    logger.addFilter(_note_exception)
    receivers = apprise.Apprise()
    for url in urls:
        if not receivers.add(url):
            raise ConfigError(
                f"one of `urls` ({receiver_name(url)}) is not a supported notification URL",
                where="[notify] of keeper.toml",
                remedy="use an Apprise URL, such as tgram://TOKEN/CHAT",
            )
    return receivers


def _as_text(text: str, limit: int, urls: Sequence[str]) -> str:
    """Shorten a text in its middle, which keeps the remedy, and disarm what a quoted error holds.

    Apprise escapes markup for all receivers but Discord, and mentions for none.
    """
    text = _MENTION.sub("@\N{ZERO WIDTH SPACE}", text)
    is_markdown = any(_DISCORD_URL.match(url) for url in urls)
    if is_markdown:
        limit = max(limit // 2, limit - len(_DISCORD_MARKUP.findall(text)))
    if len(text) > limit:
        text = f"{text[: limit // 2]} … {text[3 - limit // 2 :]}"
    return _DISCORD_MARKUP.sub(r"\\\g<0>", text) if is_markdown else text


def deliver(urls: Sequence[str], title: str, body: str, level: str) -> MessageOutcome:
    """Send one message to every receiver, and return the outcome. This blocks.

    Raises:
        ConfigError: see `receivers_of`.
    """
    receivers = receivers_of(urls)
    caught: list[BaseException] = []
    _caught.set(caught)
    title, body = _as_text(title, MAX_TITLE_CHARS, urls), _as_text(body, MAX_BODY_CHARS, urls)
    result = receivers.notify(title=title, body=body, notify_type=level, body_format="text")
    if result:
        return MessageOutcome.ACCEPTED
    if any(type(error).__name__ in _CONNECT_ERRORS for error in caught):
        return MessageOutcome.FAILED
    is_cut_off = any(isinstance(error, OSError) for error in caught)
    return (
        MessageOutcome.UNKNOWN
        if is_cut_off or result.status.name == "TIMEOUT"
        else MessageOutcome.FAILED
    )


def send(urls: Sequence[str], title: str, body: str, level: str = "info") -> bool:
    """Return whether every receiver accepted a message; see `deliver`."""
    return deliver(urls, title, body, level) is MessageOutcome.ACCEPTED
