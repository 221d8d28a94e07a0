"""The general faults. None is written for a particular defect of the keeper.

A request fault replaces a whole HTTP response. A call fault changes the result of one call. An
event happens in the world or on the machine, and a story can add its own.
"""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from tests.support.faults import clock
from tests.support.faults.anvil_client import NodeError
from tests.support.faults.chain import SignedTransaction
from tests.support.faults.forks import PROCESS
from tests.support.faults.machine import RESTART_S
from tests.support.faults.services import Endpoint, Tamper
from tests.support.faults.transport import LATENCY_S, HttpReply, json_reply
from tests.support.faults.websocket import WebSocketEndpoint, WebSocketStream

if TYPE_CHECKING:
    from tests.support.faults.world import World

ANY = "*"
RETRY_AFTER_S = 5
BRIEF_S = 5.0
"""The duration of an event that happens once."""
LAG_S = 90.0
SLOW_S = 2.5
GAS_CAP = 2_000_000


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault that begins with the first request of a kind to a service after some time.

    It happens once if `lasts_s` is 0. The kind can be `ANY`. An event whose service is `ANY` begins
    at `after_s` without a request. A fault with a `site` strikes only that call site.
    """

    name: str
    service: str
    kind: str
    after_s: float
    lasts_s: float = 0
    site: str = ""

    def __str__(self) -> str:
        text = f"{self.name}@{self.service}@{self.kind}@{self.after_s:g}+{self.lasts_s:g}"
        return f"{text}@{self.site}" if self.site else text

    @classmethod
    def parse(cls, text: str) -> Fault:
        """Return the fault that prints as a text."""
        name, service, kind, times, *site = text.split("@")
        after_s, lasts_s = map(float, times.split("+"))
        return cls(name, service, kind, after_s, lasts_s, *site)

    @property
    def is_for_good(self) -> bool:
        """Whether it never ends."""
        return self.lasts_s == math.inf

    def strikes(self, kind: str, *, has_begun: bool) -> bool:
        """Return whether it strikes a kind of call.

        A keeper replaces a refused aggregated read with other calls, so a refusal for good takes
        those too. The call site would otherwise never see a failure.
        """
        if has_begun and self.is_for_good and self.kind.startswith("eth_call:many-"):
            return kind.startswith("eth_call")
        return self.kind in (ANY, kind)


# Request faults


def _error(status: int, code: int, message: str) -> HttpReply:
    body = {"jsonrpc": "2.0", "id": None, "error": {"code": code, "message": message}}
    return json_reply(body, status)


def _lose_answer(serve: Callable[[], HttpReply]) -> None:
    serve()


_HTML = (("Content-Type", "text/html"),)
REQUEST_FAULTS: dict[str, Callable[[Callable[[], HttpReply]], HttpReply | None]] = {
    "no-answer": lambda _: None,
    "answer-lost": _lose_answer,
    "slow": lambda serve: replace(serve(), delay_s=SLOW_S),
    "http-401": lambda _: _error(401, -32600, "Must be authenticated!"),
    "http-403": lambda _: HttpReply(b"<h1>403 Forbidden</h1>", 403, _HTML),
    "http-429": lambda _: HttpReply(b"slow down", 429, (("Retry-After", str(RETRY_AFTER_S)),)),
    "http-503": lambda _: HttpReply(b"no healthy upstream", 503, ()),
    "quota": lambda _: _error(429, 429, "Monthly capacity limit exceeded."),
    "html": lambda _: HttpReply(b"<!DOCTYPE html><title>Just a moment...</title>", 200, _HTML),
}
UNAVAILABLE = ("no-answer", "http-503")
"""The faults of a service whose answers the keeper does not read."""

# Call faults


def _failing(message: str) -> Tamper:
    def fail(call: Any, execute: Callable[[], Any]) -> Any:
        raise NodeError(message)

    return fail


def _cap_gas(call: Any, execute: Callable[[], Any]) -> Any:
    message = call["params"][0]
    message["gas"] = hex(min(int(message.get("gas", hex(GAS_CAP)), 16), GAS_CAP))
    return execute()


UNKNOWN_ERROR = "unknown-error"
REFUSAL_CODE = "E4012"
"""A part of that error's text, by which the checker recognizes its cause."""
OLD_ANSWER = "old-answer"
"""Repeats the first answer to the same call, as a cache would. The world keeps those answers."""
CALL_FAULTS: dict[str, tuple[str, Tamper]] = {
    UNKNOWN_ERROR: ("", _failing(f"backend 7 said: {REFUSAL_CODE}")),
    "null": ("", lambda *_: None),
    "empty-list": ("", lambda *_: []),
    OLD_ANSWER: ("", lambda _, execute: execute()),
    "logs-pruned": ("eth_getLogs", _failing("pruned history unavailable")),
    "gas-cap": ("eth_call", _cap_gas),
    "refused": ("eth_sendRawTransaction", _failing("txpool is full")),
    "dropped": (
        "eth_sendRawTransaction",
        lambda call, _: SignedTransaction.decode(call["params"][0]).hash,
    ),
}
"""Name → the start of the kinds that it applies to, and the change."""

# Events

Event = Callable[["World", Fault], Awaitable[None]]
"""Makes a fault happen, and returns when it has ended."""


async def _lag(lags_s: tuple[float, ...], world: World, fault: Fault) -> None:
    endpoint = world.services[fault.service]
    assert isinstance(endpoint, Endpoint)
    endpoint.lags_s = lags_s
    await trio.sleep(fault.lasts_s or BRIEF_S)
    endpoint.lags_s = (0,)


async def _crash_fees(world: World, fault: Fault) -> None:
    """Raise the fees for good. The keeper must act at these fees, so the fault ends at once."""
    world.crash_fees = True
    world.update_fees()


async def _fee_spike(times_crash_fee: int, world: World, fault: Fault) -> None:
    world.spikes.append(times_crash_fee)
    world.update_fees()
    await trio.sleep(fault.lasts_s or BRIEF_S)
    world.spikes.remove(times_crash_fee)
    world.update_fees()


async def _reorg(world: World, fault: Fault) -> None:
    await trio.sleep(2)
    world.chain_behind(fault.service).reorganize(4)


async def _outage(world: World, fault: Fault) -> None:
    chain = world.chain_behind(fault.service)
    chain.halt(True)
    await trio.sleep(fault.lasts_s or BRIEF_S)
    chain.halt(False)


async def _kill(delay_s: float, world: World, fault: Fault) -> None:
    await trio.sleep(delay_s)
    world.machine.kill(fault.lasts_s or RESTART_S)
    await trio.sleep(fault.lasts_s or RESTART_S)


async def _clock_jump(seconds: float, world: World, fault: Fault) -> None:
    clock.CLOCKS.error_s += seconds
    await trio.sleep(fault.lasts_s or BRIEF_S)
    clock.CLOCKS.error_s -= seconds


async def _full_disk(world: World, fault: Fault) -> None:
    if world.machine.program is None:
        PROCESS.give_up_if_branch()  # the node deletes its reserve
    world.machine.disk_full = True
    await trio.sleep(fault.lasts_s or BRIEF_S)
    world.machine.disk_full = False


def _websocket(world: World, fault: Fault) -> WebSocketEndpoint:
    endpoint = world.services[fault.service]
    assert isinstance(endpoint, WebSocketEndpoint)
    return endpoint


async def _each_connection(
    change: Callable[[WebSocketStream], None], world: World, fault: Fault
) -> None:
    for connection in list(_websocket(world, fault).connections):
        change(connection)


async def _push_fault(name: str, world: World, fault: Fault) -> None:
    faults = _websocket(world, fault).push_faults
    faults.append(name)
    await trio.sleep(fault.lasts_s or BRIEF_S)
    faults.remove(name)


_CONNECTION_EVENTS: dict[str, Event] = {
    "connection-closes": partial(_each_connection, WebSocketStream.close),
    "connection-silent": partial(_each_connection, WebSocketStream.silence),
    "subscription-silent": partial(_each_connection, WebSocketStream.end_subscriptions),
}
WEBSOCKET_EVENTS: dict[str, Event] = {
    **_CONNECTION_EVENTS,
    **{f"push-{name}": partial(_push_fault, name) for name in ("late", "twice", "reordered")},
}
"""These happen to a WebSocket endpoint. What has become silent stays so until it is replaced."""
ENDPOINT_EVENTS: dict[str, Event] = {
    "lag": partial(_lag, (LAG_S,)),
    "alternating-nodes": partial(_lag, (0, 20)),
    "reorg": _reorg,
    "sequencer-outage": _outage,
}
"""These happen to the endpoint of the request, or to its chain."""
FEE_EVENTS: dict[str, Event] = {
    "crash-fees": _crash_fees,
    "fee-spike": partial(_fee_spike, 5),
    "fee-spike-extreme": partial(_fee_spike, 40),
}
"""These change nothing in a world without chains."""
EVENTS: dict[str, Event] = {
    **FEE_EVENTS,
    "kill-before": partial(_kill, 0),
    "kill-after": partial(_kill, LATENCY_S * 3 / 4),  # the request is executed by then
    "clock-ahead": partial(_clock_jump, 8 * 3600),
    "clock-behind": partial(_clock_jump, -8 * 3600),
    "full-disk": _full_disk,
}
INSTANT = {"reorg", "crash-fees", *_CONNECTION_EVENTS}
"""The events that have no duration."""
