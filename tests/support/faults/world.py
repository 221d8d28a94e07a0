"""Everything outside the keeper: chains, services and the machine, with the faults of one case."""

import io
import json
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from pathlib import Path
from typing import Any

import trio

from keeper.devnet.chains import Anvil, free_port
from tests.support.faults import catalog, clock
from tests.support.faults.catalog import ANY, Event, Fault
from tests.support.faults.chain import ChainRules, WorldChain
from tests.support.faults.machine import Machine
from tests.support.faults.services import Endpoint, Service, Tamper
from tests.support.faults.sites import call_site
from tests.support.faults.transport import LATENCY_S, HttpReply, HttpRequest, Network, json_reply
from tests.support.faults.websocket import WebSocketEndpoint, WebSocketStream


@dataclass
class Injection:
    """A fault in a running case. Times are seconds since the case began."""

    fault: Fault
    began: float | None = None
    ended: float = math.inf


@dataclass(frozen=True, slots=True)
class Sent:
    """A request of the keeper, with the kind of each call.

    Only a calm run notes its call site, and the kinds whose answer differs from the first answer to
    the same call.
    """

    at: float
    service: str
    kinds: tuple[str, ...]
    writes: bool = False
    site: str = ""
    changed: set[str] = field(default_factory=set, compare=False)


class World:
    """The world of one story. A case runs on a copy of it."""

    def __init__(self, folder: Path) -> None:
        self.machine = Machine(folder / "home", free_port())
        self.network = Network(self.machine.http_port)
        self.chains: list[WorldChain] = []
        self.services: dict[str, Service] = {}
        self.bridges: list[Callable[[], float]] = []
        """Each returns the dollars that have left a chain over a bridge, and not arrived."""
        self.crash_fees, self.spikes = False, list[int]()
        """Whether fees are at their crash level, and each spike as a multiple of that level."""
        self.log: Callable[[str], None] = lambda _: None
        self.before_faults: Callable[[Callable[[Fault], bool]], None] = lambda _: None
        """Is called wherever faults can begin, with a function that says which of them do."""
        self.keeps_answers = self.notes_sites = False
        self.begin(None, (), {})

    # For stories

    def add_service(self, service: Service, port: int = 0) -> str:
        """Offer a service to the keeper, and return its URL."""
        port = port or free_port()
        self.services[service.name] = service
        self.network.services[port] = partial(self._exchange, service)
        return f"http://127.0.0.1:{port}"

    def add_chain(self, anvil: Anvil, rules: ChainRules) -> WorldChain:
        """Take over an anvil whose contracts are deployed. From now on, use only the result."""
        self.chains.append(WorldChain(anvil.chain, anvil.port, rules))
        return self.chains[-1]

    def add_endpoint(self, name: str, chain: WorldChain, port: int = 0) -> str:
        """Offer a chain's endpoint to the keeper, and return its URL."""
        return self.add_service(Endpoint(name, chain), port)

    def add_websocket(self, endpoint: WebSocketEndpoint) -> str:
        """Offer a chain's WebSocket endpoint to the keeper, and return its URL."""
        port = free_port()
        url = self.add_service(endpoint, port)
        exchange = self.network.services[port]
        self.network.websockets[port] = partial(WebSocketStream, endpoint, exchange)
        return url.replace("http", "ws")

    async def next_blocks(self) -> None:
        """Wait until every chain has included what the story sent."""
        await trio.sleep(max((chain.rules.block_ms for chain in self.chains), default=0) / 1000)
        for chain in self.chains:
            chain.advance()

    def start(self, task: Callable[[], Awaitable[object]]) -> None:
        """Run a task until it returns or the case ends."""
        assert self._nursery is not None
        self._nursery.start_soon(task)

    def show_output(self, text: str) -> None:
        """Take the output of a command that the user has run."""
        self.output = text
        self.notes = io.StringIO()
        self.log(text)

    def elapsed(self) -> float:
        """Return the seconds since the case began."""
        return clock.now() - self._began

    def has_struck(self, name: str, kind: str = "") -> bool:
        """Return whether a fault has begun whose kind of request starts with a text."""
        return any(
            each.began is not None and each.fault.name == name and each.fault.kind.startswith(kind)
            for each in self.injections
        )

    def are_aimed_faults_over(self) -> bool:
        """Return whether there are faults, and each has struck one kind of request and ended."""
        return bool(self.injections) and all(
            each.fault.kind != ANY and each.ended <= self.elapsed() for each in self.injections
        )

    def undelivered_usd(self) -> float:
        """Return the dollars that are in bridges."""
        return sum(undelivered() for undelivered in self.bridges)

    def chain_behind(self, service: str) -> WorldChain:
        endpoint = self.services[service]
        assert isinstance(endpoint, Endpoint)
        return endpoint.chain

    def update_fees(self) -> None:
        for chain in self.chains:
            level = chain.rules.crash_fee if self.crash_fees else chain.rules.calm_fee
            chain.set_fee(max(self.spikes, default=0) * chain.rules.crash_fee or level)

    # For the runner

    def add_owner(self) -> None:
        """Set up the home's notifications and heartbeat."""
        owner = Service("owner", lambda _: json_reply({}), answers_matter=False)
        owner.on_attempt = self._hear
        url = self.add_service(owner)
        receiver = url.replace("http", "json")
        self.machine.configure(f'[notify]\nurls = ["{receiver}/message"]\nheartbeat = "{url}/beat"')

    def begin(
        self, nursery: trio.Nursery | None, faults: Sequence[Fault], events: Mapping[str, Event]
    ) -> None:
        """Begin a case. The nursery runs its events."""
        self._began, self._nursery = clock.now(), nursery
        self._events = {
            **catalog.EVENTS,
            **catalog.ENDPOINT_EVENTS,
            **catalog.WEBSOCKET_EVENTS,
            **events,
        }
        self.sent: list[Sent] = []
        self.messages: list[tuple[float, dict[str, str]]] = []
        self.heartbeats: list[float] = []
        self.output = ""
        """The output of the last command, or the error with which it has ended."""
        self.notes = io.StringIO()
        """The messages of the command that is running."""
        self.obstacle = ""
        """The lasting fault that keeps the keeper from acting."""
        self.advised: dict[str, Any] | None = None
        """The dashboard's verdict that the owner has followed, until its alert ends."""
        self.missed_alert = ""
        """How the keeper has failed to announce an `AlertedFault`."""
        self.ending_alert = ""
        """The kind of the alert whose fault is over, until its end is announced."""
        self.ignored_pauses: list[str] = []
        self.exceeded_limits: list[str] = []
        """How the keeper has exceeded the published rate limits of services."""
        self._pauses: dict[tuple[str, int], float] = {}
        """(service, start of the node) → when the last Retry-After reached that node."""
        self._first_answers: dict[tuple[str, str], Any] = {}
        self.inject(faults)

    def inject(self, faults: Sequence[Fault]) -> None:
        """Set the faults of the case, before the first of them begins."""
        self.injections = [Injection(fault) for fault in faults]
        self._timed = [each for each in self.injections if each.fault.service == ANY]
        if faults:
            self.keeps_answers = any(fault.name == catalog.OLD_ANSWER for fault in faults)

    def start_timed_events(self) -> None:
        """Start the events that need no request and are due within a second. Call it as often."""
        soon = self.elapsed() + 1.1

        def is_due(fault: Fault) -> bool:
            return fault.service == ANY and fault.after_s < soon

        self.before_faults(is_due)
        for injection in [each for each in self._timed if is_due(each.fault)]:
            assert self._nursery is not None
            self._timed.remove(injection)
            self._nursery.start_soon(self._happen, injection)

    def _hear(self, request: HttpRequest) -> None:
        if request.path == "/beat":
            self.heartbeats.append(self.elapsed())
        else:
            self.messages.append((self.elapsed(), json.loads(request.body)))
            self.log("message: {title} | {message}".format(**self.messages[-1][1]))

    async def _happen(self, injection: Injection) -> None:
        await trio.sleep(max(0.0, injection.fault.after_s - self.elapsed()))
        injection.began = self.elapsed()
        self.log(f"begins: {injection.fault}")
        await self._events[injection.fault.name](self, injection.fault)
        injection.ended = self.elapsed()
        self.log(f"ends: {injection.fault}")

    def strike(self, service: str, kinds: Sequence[str]) -> list[Fault]:
        """Begin the faults that a request triggers, and return those that act on it."""
        now, acting = self.elapsed(), []
        site = cache(call_site)

        def is_due(fault: Fault, has_begun: bool = False) -> bool:
            return (
                fault.service == service
                and now >= fault.after_s
                and any(fault.strikes(kind, has_begun=has_begun) for kind in kinds)
                and (not fault.site or fault.site == site())
            )

        self.before_faults(is_due)
        for injection in self.injections:
            fault = injection.fault
            if not is_due(fault, injection.began is not None):
                continue
            if fault.name in self._events:
                if injection.began is None and self._nursery:
                    injection.began = now
                    self._nursery.start_soon(self._happen, injection)
                continue
            if injection.began is None:
                injection.began, injection.ended = now, now + fault.lasts_s
            elif now >= injection.ended:
                continue
            acting.append(fault)
        return acting

    def _tamper(self, service: Service, sent: Sent, kind: str, faults: Sequence[Fault]) -> Tamper:
        names = [
            fault.name
            for fault in faults
            if fault.name in catalog.CALL_FAULTS
            and fault.strikes(kind, has_begun=True)
            and kind.startswith(catalog.CALL_FAULTS[fault.name][0])
        ]

        def remember(call: Any, execute: Callable[[], Any]) -> Any:
            key = service.name, service.identity(call)
            if names and key in self._first_answers:
                return self._first_answers[key]
            if (result := execute()) != self._first_answers.setdefault(key, result):
                sent.changed.add(kind)
            return result

        if names and names[0] != catalog.OLD_ANSWER:
            return catalog.CALL_FAULTS[names[0]][1]
        return remember if self.keeps_answers or self.notes_sites else lambda _, execute: execute()

    def _exchange(self, service: Service, request: HttpRequest) -> Callable[[], HttpReply | None]:
        if self._nursery and not self.machine.running:
            return lambda: None
        kinds, calls = zip(*service.calls(request), strict=True)
        now = self.elapsed()
        service.on_attempt(request)
        site = call_site() if self.notes_sites else ""
        self.sent.append(sent := Sent(now, service.name, kinds, service.writes(request), site))
        caller = service.name, self.machine.starts
        paused_s = now - self._pauses.get(caller, -math.inf)
        if LATENCY_S < paused_s < catalog.RETRY_AFTER_S - LATENCY_S:
            self.ignored_pauses.append(f"{service.name} got {kinds[0]} after {paused_s:.1f} s")
        faults = self.strike(service.name, kinds)

        def serve() -> HttpReply:
            tampers = [self._tamper(service, sent, kind, faults) for kind in kinds]
            return service.answer(request, calls, tampers)

        def arrive() -> HttpReply | None:
            name = next((f.name for f in faults if f.name in catalog.REQUEST_FAULTS), None)
            reply = catalog.REQUEST_FAULTS[name](serve) if name else serve()
            if name == "http-429" and request.method:  # a WebSocket's message has no headers
                self._pauses[caller] = now + LATENCY_S
            errors = reply.body.partition(b'"error"')[2][:150].decode() if reply else ""
            self.log(f"{service.name} {' '.join([*kinds, *(f.name for f in faults)])} {errors}")
            return reply

        return arrive
