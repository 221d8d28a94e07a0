"""Let anvil mine on virtual time. Its requests block the event loop, so no time passes in them."""

import json
import math
import select
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import trio

from tests.support.faults import clock
from tests.support.faults.anvil_client import AnvilClient
from tests.support.faults.transport import Connection, HttpReply, HttpRequest, json_reply
from tests.support.finality_steps import FinalitySteps

LATENCY_S = 0.001
"""A loop that asks without a pause would otherwise stop the clock."""


class _VirtualAnvil:
    """An anvil that mines only on request, and the mining mode that its clients have set."""

    def __init__(
        self,
        client: AnvilClient,
        interval_s: float,
        steps: FinalitySteps | None,
        *,
        automines: bool,
    ) -> None:
        self._steps = steps
        self._client, self._automines, self._timestamp = client, automines, 0
        self._set_interval(interval_s)
        client.call("anvil_setBlockTimestampInterval", 0)

    def answer(self, request: HttpRequest) -> HttpReply:
        while self._next_block_at <= clock.now():
            self._set_time(self._next_block_at)
            self._client.call("evm_mine")
            self._next_block_at += self._interval_s
        self._set_time(clock.now())
        if b'"evm_set' in request.body and self._sets_mode(call := json.loads(request.body)):
            return json_reply({"jsonrpc": "2.0", "id": call["id"], "result": None})
        reply = HttpReply(self._client.post(self._with_final_block(request.body)))
        if self._automines and b'"eth_send' in request.body:
            self._client.call("evm_mine")
        return reply

    def _with_final_block(self, body: bytes) -> bytes:
        if self._steps is None or b'"finalized"' not in body:
            return body
        head_s = self._next_block_at - self._interval_s
        depth = math.ceil(self._steps.age_s(head_s) / self._interval_s)
        number = max(0, int(self._client.call("eth_blockNumber"), 16) - depth)
        return body.replace(b'"finalized"', b'"0x%x"' % number)

    def _sets_mode(self, call: Any) -> bool:
        match call:
            case {"method": "evm_setAutomine", "params": [automines]}:
                self._automines = automines
            case {"method": "evm_setIntervalMining", "params": [seconds]}:
                self._automines = False
                self._set_interval(seconds)
            case _:
                return False
        return True

    def _set_interval(self, seconds: float) -> None:
        self._interval_s, self._next_block_at = seconds, clock.now() + (seconds or math.inf)

    def _set_time(self, moment: float) -> None:
        if int(moment) > self._timestamp:
            self._timestamp = int(moment)
            self._client.call("evm_setNextBlockTimestamp", self._timestamp)


def _connect(process: trio.Process, port: int) -> AnvilClient:
    while process.poll() is None:
        try:
            return AnvilClient(port)
        except ConnectionRefusedError:
            select.select([], [], [], 0.01)  # `time.sleep` is virtual
    raise ChildProcessError(f"anvil has ended with status {process.returncode}")


@contextmanager
def virtual_anvils(
    steps: FinalitySteps | None = None, latency_s: float = LATENCY_S
) -> Iterator[None]:
    """Take over the mining and the connections of every anvil that starts inside the context.

    `steps` replaces the finality of chains that mine at intervals.
    """
    anvils = dict[int, _VirtualAnvil]()
    open_process, open_stream = trio.lowlevel.open_process, trio.open_tcp_stream

    async def start(command: Sequence[str], **options: Any) -> trio.Process:
        if "--chain-id" not in command:
            return await open_process(command, **options)
        words, interval_s = [word for word in command if word != "--no-mining"], 0.0
        if "--block-time" in words:
            interval_s = float(words.pop(words.index("--block-time") + 1))
            words.remove("--block-time")
        words += "--no-mining", "--timestamp", str(int(clock.now()))
        process, port = await open_process(words, **options), int(words[words.index("--port") + 1])
        automines = not interval_s and "--no-mining" not in command
        anvils[port] = _VirtualAnvil(
            _connect(process, port), interval_s, steps, automines=automines
        )
        return process

    async def connect(host: str, port: int, **options: Any) -> trio.abc.Stream:
        if port not in anvils:
            return await open_stream(host, port, **options)
        return Connection(lambda request: lambda: anvils[port].answer(request), latency_s)

    with patch("trio.lowlevel.open_process", start), patch("trio.open_tcp_stream", connect):
        yield
