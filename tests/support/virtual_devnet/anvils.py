"""Let the anvils of `keeper devnet` follow virtual time, and serve stand-ins at loopback ports.

A devnet mines, saves, forks and reorganizes its anvils itself, so it cannot use `WorldChain`.
Requests block the event loop, so no time passes in them.
"""

import json
import re
import select
import socket
import subprocess
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any
from unittest.mock import patch

import trio

from keeper.chain.simulated import PRUNED_STATE
from tests.support.chains.finality_steps import FinalitySteps
from tests.support.faults import clock
from tests.support.faults.anvil_client import AnvilClient
from tests.support.faults.transport import Connection, HttpReply, HttpRequest, json_reply

LATENCY_S = 0.001
"""A loop that asks without a pause would otherwise stop the clock."""
PORTS: dict[int, Callable[[], trio.abc.Stream]] = {}
"""How to connect to each port that has a stand-in."""
_ANVIL_PRUNED = re.compile(rb'"code":-32602,"message":"BlockOutOfRangeError\D*(\d+)\D*(\d+)"')


def _as_geth(error: re.Match[bytes]) -> bytes:
    head, requested = map(int, error.groups())
    text = "header not found" if requested > head else PRUNED_STATE
    return b'"code":-32000,"message":"%s"' % text.encode()


def serve(port: int, answer: Callable[[HttpRequest], HttpReply], latency_s: float) -> None:
    """Let a stand-in answer the new connections to a port."""
    PORTS[port] = lambda: Connection(lambda request: lambda: answer(request), latency_s)


class _VirtualAnvil:
    """An anvil whose blocks have the virtual time, and which refuses old state in geth's words."""

    def __init__(
        self, client: AnvilClient, steps: FinalitySteps | None, *, automines: bool
    ) -> None:
        self._client = client
        self._steps = steps
        self._automines = automines
        self._timestamp = 0
        self._final_s = 0
        self._final_block = 0
        client.call("anvil_setBlockTimestampInterval", 0)

    def answer(self, request: HttpRequest) -> HttpReply:
        assert b"evm_setIntervalMining" not in request.body, "use `Anvil.is_paused` or `block_s`"
        self._set_time(clock.now())
        if b'"evm_setAutomine"' in request.body:
            call = json.loads(request.body)
            (self._automines,) = call["params"]
            return json_reply({"jsonrpc": "2.0", "id": call["id"], "result": None})
        body = self._client.post(self._with_final_block(request.body))
        if self._automines and b'"eth_send' in request.body:
            self._client.call("evm_mine")
        return HttpReply(_ANVIL_PRUNED.sub(_as_geth, body))

    def _with_final_block(self, body: bytes) -> bytes:
        if self._steps is None or b'"finalized"' not in body:
            return body
        final_s = self._timestamp - int(self._steps.age_s(self._timestamp))
        if final_s != self._final_s:
            blocks = range(int(self._client.call("eth_blockNumber"), 16) + 1)
            self._final_s = final_s
            self._final_block = max(0, bisect_right(blocks, final_s, key=self._time_of) - 1)
        return body.replace(b'"finalized"', b'"0x%x"' % self._final_block)

    def _time_of(self, number: int) -> int:
        return int(self._client.call("eth_getBlockByNumber", hex(number), False)["timestamp"], 16)

    def _set_time(self, moment: float) -> None:
        if int(moment) > self._timestamp:
            self._timestamp = int(moment)
            self._client.call("evm_setNextBlockTimestamp", self._timestamp)


def wait_until_listening(process: trio.Process | subprocess.Popen[bytes], port: int) -> None:
    """Wait in real time until a node has opened its port, or has ended."""
    while process.poll() is None:
        with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
            return
        select.select([], [], [], 0.01)  # `time.sleep` is virtual


@contextmanager
def virtual_anvils(
    steps: FinalitySteps | None = None, latency_s: float = LATENCY_S
) -> Iterator[None]:
    """Take over the clock and the connections of every anvil that starts inside the context.

    `steps` replaces the chains' finality.
    """
    open_process, open_stream = trio.lowlevel.open_process, trio.open_tcp_stream

    async def start(command: Sequence[str], **options: Any) -> trio.Process:
        if "--chain-id" not in command:
            return await open_process(command, **options)
        words = [word for word in command if word != "--no-mining"]
        words.append("--no-mining")
        if "--timestamp" not in words:
            words += "--timestamp", str(int(clock.now()))
        process, port = await open_process(words, **options), int(words[words.index("--port") + 1])
        automines = "--no-mining" not in command
        wait_until_listening(process, port)
        anvil = _VirtualAnvil(AnvilClient(port), steps, automines=automines)
        serve(port, anvil.answer, latency_s)
        return process

    async def connect(host: str, port: int, **options: Any) -> trio.abc.Stream:
        return PORTS[port]() if port in PORTS else await open_stream(host, port, **options)

    with patch("trio.lowlevel.open_process", start), patch("trio.open_tcp_stream", connect):
        yield
