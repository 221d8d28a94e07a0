"""A JSON-RPC proxy in front of a local chain that applies a profile's limits and faults.

    request ─▶ rate limit (429) ─▶ periodic 429 and 502 ─▶ batch size
            ─▶ each call: the plan's rate, the log range, the profile's `finalized` ─▶ the chain

Faults are periodic, not random, so that a run can be repeated. `Provider.meter` counts the calls.

A profile holds the settings of one simulated provider. Its plan charges billing units per call and
allows `units_per_s`. The finalized block is `final_blocks` behind the head, and advances
`final_step` blocks at once.
"""

import json
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Protocol

import h11
import trio

from keeper.chain.rpc import Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.timing.background import background_tasks
from keeper.devnet.flaky_rpc.meter import Meter
from keeper.devnet.flaky_rpc.profile import Profile

_MAX_BODY = 8 << 20
"""Size limit of one request, in bytes."""


class RpcResponder(Protocol):
    """Answers the JSON-RPC requests that `serve` receives."""

    @property
    def sends_retry_after(self) -> bool:
        """Whether HTTP status 429 comes with that header."""

    async def answer(self, body: Any) -> tuple[int, Any]:
        """Return HTTP status and JSON for one request."""


class Provider:
    """The provider's answers; `serve` adds the sockets.

    While `down` is set it answers 503, and while `quota_used_up` is set it refuses every request.
    """

    def __init__(self, profile: Profile, chain: Rpc) -> None:
        self.profile, self.chain = profile, chain
        self._requests, self._call_times = 0, deque[float]()
        self.down, self.meter = False, Meter()
        self.quota_used_up = False
        self._units, self._filled_at = float(profile.units_per_s * profile.burst_s), 0.0
        self.refused: dict[str, int] = {
            "limited": 0,
            "broken": 0,
            "stale": 0,
            "batch": 0,
            "range": 0,
        }

    @property
    def sends_retry_after(self) -> bool:
        """Whether HTTP status 429 comes with that header. The plans send none."""
        return not (self.profile.units_per_s or self.quota_used_up)

    async def answer(self, body: Any) -> tuple[int, Any]:
        """Return HTTP status and JSON for one request."""
        calls = body if isinstance(body, list) else [body]
        with self.meter.request([call["method"] for call in calls]):
            await trio.sleep(self.profile.latency_s)
            return (503, None) if self.down else await self._answer(body, calls)

    async def _answer(self, body: Any, calls: Sequence[Any]) -> tuple[int, Any]:
        self._requests += 1
        if self.quota_used_up:
            return 429, _error(None, 429, "Monthly capacity limit exceeded.")
        if self._every(self.profile.limited_every) or self._is_rate_limited(len(calls)):
            self.refused["limited"] += 1
            return 429, _error(None, -32005, "too many requests per second")
        if self._every(self.profile.broken_every):
            self.refused["broken"] += 1
            return 502, None
        if len(calls) > self.profile.batch:
            self.refused["batch"] += 1
            return 200, _error(None, -32600, f"batch size exceeds {self.profile.batch}")
        stale = self._every(self.profile.stale_every)
        self.refused["stale"] += stale
        responses = await self._answer_calls(calls, stale)
        if isinstance(body, list):
            return 200, responses
        return 429 if responses[0].get("error", {}).get("code") == 429 else 200, responses[0]

    def _every(self, count: int) -> bool:
        return count > 0 and self._requests % count == 0

    def _is_rate_limited(self, calls: int) -> bool:
        if not self.profile.calls_per_s:
            return False
        now = trio.current_time()
        while self._call_times and self._call_times[0] < now - 1:
            self._call_times.popleft()
        if len(self._call_times) + calls > max(self.profile.calls_per_s, calls):
            return True
        self._call_times.extend([now] * calls)
        return False

    def _refusal(self, method: str, params: Sequence[Any]) -> tuple[int, str] | None:
        """Return the error for a call that exceeds a limit. Only rate-limited calls are free."""
        plan, now = self.profile, trio.current_time()
        if plan.units_per_s:
            refill = max(0.0, now - self._filled_at) * plan.units_per_s
            self._units = min(plan.units_per_s * plan.burst_s, self._units + refill)
            self._filled_at = now
            if self._units < plan.price(method):
                self.refused["limited"] += 1
                return plan.rate_error
            self._units -= plan.price(method)
        self.meter.bill(method, plan.price(method))
        if too_wide := self._too_wide(method, params):
            self.refused["range"] += 1
            return -32602, too_wide
        return None

    async def _answer_calls(self, calls: Sequence[Any], stale: bool) -> list[Any]:
        head = None
        if any(_tag(call) for call in calls):
            head = int(await self.chain.call("eth_blockNumber"), 16)
        requests = [(call["method"], self._params(call, head, stale)) for call in calls]
        errors = [self._refusal(method, params) for method, params in requests]
        accepted = [
            request for request, refusal in zip(requests, errors, strict=True) if not refusal
        ]
        results = iter(await self.chain.batch(accepted) if accepted else [])
        responses = []
        for call, refusal in zip(calls, errors, strict=True):
            if refusal:
                responses.append(_error(call["id"], *refusal))
                continue
            result = next(results)
            if isinstance(result, RpcError):
                answer = _error(call["id"], result.code, result.message)
                answer["error"]["data"] = result.data
                responses.append(answer)
            else:
                responses.append({"jsonrpc": "2.0", "id": call["id"], "result": result})
        return responses

    def _params(self, call: Any, head: int | None, stale: bool) -> list[Any]:
        """Return a call's parameters, with its block tag resolved as the profile requires."""
        params = list(call.get("params") or [])
        tag = _tag(call)
        if tag is None or head is None:
            return params
        number = head - (stale and tag == "latest")
        if tag != "latest":
            number = head - self.profile.final_blocks
            number -= number % min(self.profile.final_step, self.profile.final_blocks)
        return [hex(max(number, 0)), *params[1:]]

    def _too_wide(self, method: str, params: Sequence[Any]) -> str:
        query = params[0] if method == "eth_getLogs" and params else {}
        try:
            width = int(query["toBlock"], 16) - int(query["fromBlock"], 16) + 1
        except KeyError, TypeError, ValueError:
            return ""
        max_range = self.profile.log_range
        return f"range {width} exceeds limit of {max_range}" if 0 < max_range < width else ""


def _tag(call: Any) -> str | None:
    """Return the block tag of an `eth_getBlockByNumber` call, or None."""
    params = call.get("params") or [None]
    is_block_query = call.get("method") == "eth_getBlockByNumber"
    return params[0] if is_block_query and params[0] in ("latest", "safe", "finalized") else None


def _error(number: object, code: int, message: str) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": number, "error": {"code": code, "message": message}}


@asynccontextmanager
async def serve(provider: RpcResponder) -> AsyncIterator[str]:
    """Serve a provider on loopback for the length of the block; yield its address."""

    async def one(stream: trio.SocketStream) -> None:
        async with stream:
            connection = h11.Connection(h11.SERVER)
            try:
                while await _exchange(provider, stream, connection):
                    connection.start_next_cycle()
            except trio.BrokenResourceError, h11.RemoteProtocolError:
                return

    async with background_tasks() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, one, listeners)
        yield f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}"


async def _exchange(
    provider: RpcResponder, stream: trio.SocketStream, connection: h11.Connection
) -> bool:
    """Answer one request; return whether the connection stays open."""
    body = bytearray()
    while True:
        event = connection.next_event()
        if event is h11.NEED_DATA:
            connection.receive_data(await stream.receive_some(65536))
        elif isinstance(event, h11.Data):
            body += event.data
            if len(body) > _MAX_BODY:
                return False
        elif isinstance(event, h11.EndOfMessage):
            break
        elif isinstance(event, h11.ConnectionClosed):
            return False
    try:
        status, answer = await provider.answer(json.loads(body))
    except RemoteFault, ValueError, KeyError, TypeError:
        status, answer = 502, None
    raw = b"<html>Bad Gateway</html>" if answer is None else json.dumps(answer).encode()
    headers = [("Content-Length", str(len(raw))), ("Content-Type", "application/json")]
    if status == 429 and provider.sends_retry_after:
        headers.append(("Retry-After", "1"))
    out = [
        connection.send(h11.Response(status_code=status, headers=headers)),
        connection.send(h11.Data(data=raw)),
        connection.send(h11.EndOfMessage()),
    ]
    await stream.send_all(b"".join(piece for piece in out if piece))
    return connection.our_state is h11.DONE and connection.their_state is h11.DONE
