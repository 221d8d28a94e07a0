"""Let geth answer on virtual time. Its requests block the event loop, so no time passes in them."""

import select
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import trio

from keeper.devnet.nodes.geth_chain import GethChain
from tests.support.virtual_devnet.anvils import LATENCY_S, wait_until_listening

ANSWER_S = 60.0
"""The real time after which virtual time goes on without geth's answer."""


def _blocking(stream: trio.SocketStream) -> trio.SocketStream:
    """Let a connection's reader wait for each answer outside the event loop."""
    send_all = stream.send_all
    receive_some = stream.receive_some

    async def send(data: bytes) -> None:
        await trio.sleep(LATENCY_S)
        await send_all(data)

    async def receive(max_bytes: int | None = None) -> bytes:
        select.select([stream.socket], [], [], ANSWER_S)
        return await receive_some(max_bytes)

    vars(stream).update(send_all=send, receive_some=receive)
    return stream


def _is_geth(command: Sequence[object]) -> bool:
    return "--datadir" in command or "dumpgenesis" in command


async def _wait_for_finality(chain: GethChain) -> None:
    await trio.sleep((2 * chain.spec.slots_in_an_epoch + 1) * chain.spec.own_block_s)


@contextmanager
def virtual_geths() -> Iterator[None]:
    """Take over the connections of every geth that starts inside the context.

    A scenario waits for finality where it would skip it, so the final block always has its age.
    """
    ports = set[int]()
    run_process = trio.run_process
    open_process = trio.lowlevel.open_process
    open_stream = trio.open_tcp_stream
    open_ipc = trio.open_unix_socket

    async def run(command: Sequence[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
        if not _is_geth(command):
            return await run_process(command, **options)
        return subprocess.run(command, capture_output=True, check=False)  # noqa: ASYNC221

    async def start(command: Sequence[str], **options: Any) -> trio.Process:
        if not _is_geth(command):
            return await open_process(command, **options)
        # The log index takes 30 ms of CPU time for each block. Without it, geth scans the blocks.
        process = await open_process([*command, "--history.logs.disable"], **options)
        port = int(command[command.index("--http.port") + 1])
        ports.add(port)
        wait_until_listening(process, port)
        return process

    async def connect(host: str, port: int, **options: Any) -> trio.abc.Stream:
        stream = await open_stream(host, port, **options)
        return _blocking(stream) if port in ports else stream

    async def connect_driver(path: str) -> trio.abc.Stream:
        return _blocking(await open_ipc(path))

    with (
        patch("trio.run_process", run),
        patch("trio.lowlevel.open_process", start),
        patch("trio.open_tcp_stream", connect),
        patch("trio.open_unix_socket", connect_driver),
        patch.object(GethChain, "skip_finality", _wait_for_finality),
    ):
        yield
