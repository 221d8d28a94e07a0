"""An operator's machine in a scenario: it runs `keeper` commands in a folder of its own.

The devnet scenario `founding` uses it to run the guides' commands.
"""

import json
import os
import shlex
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from string import Template
from typing import Any

import trio

from keeper.common.errors import LocalError, RemoteFault
from keeper.devnet.cluster import KeeperProcess
from keeper.web.client import request

PASSWORD = "devnet"
_GET = (
    "import socket, sys; link = socket.create_connection(('127.0.0.1', int(sys.argv[1])), 5);"
    "link.sendall(f'GET {sys.argv[2]} HTTP/1.0\\r\\nHost: 127.0.0.1\\r\\n\\r\\n'.encode());"
    "sys.stdout.buffer.write(link.makefile('rb').read().partition(b'\\r\\n\\r\\n')[2])"
)
"""Fetches a page on the machine's own loopback, which may be in another network namespace."""


@dataclass(frozen=True, slots=True)
class Machine:
    """The machine on which an operator runs commands.

    Args:
        address: its public address, for `keeper init --address`.
        prefix: the command that runs a program there, such as `nsenter`; empty for this machine.
    """

    address: str = "127.0.0.1"
    prefix: tuple[str, ...] = ()


@dataclass(slots=True)
class Operator(KeeperProcess):
    """A keeper that is set up by commands only. `home` is inside the operator's folder."""

    machine: Machine = field(default_factory=Machine)
    variables: dict[str, str] = field(default_factory=dict)
    """Shell variables for the commands."""
    command_lines: list[str] = field(default_factory=list)
    address: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    """Further environment variables of the commands."""

    def _command(self, line: str, more: Sequence[str]) -> list[str]:
        self.command_lines.append(line)
        _, *arguments = [
            Template(argument).substitute(self.variables) for argument in shlex.split(line)
        ]
        return [*self.machine.prefix, *self.command, *arguments, *more]

    @property
    def _environment(self) -> Mapping[str, str]:
        return os.environ | {"KEEPER_PASSWORD": PASSWORD, "COLUMNS": "200"} | self.environment

    async def run(self, line: str, *more: str, answer: bytes = b"") -> str:
        """Run a command line of the guides with additional options, and return its output.

        Raises:
            LocalError: the command failed.
        """
        result = await trio.run_process(
            self._command(line, more),
            stdin=answer,
            capture_stdout=True,
            capture_stderr=True,
            check=False,
            cwd=self.home.parent,
            env=self._environment,
        )
        if result.returncode:
            output = (result.stdout + result.stderr).decode(errors="replace")
            raise LocalError(f"`{line}` failed: {output[-3000:]}", where=str(self.home.parent))
        return result.stdout.decode()

    async def launch(self, line: str) -> None:
        """Start a command that keeps running; its output goes to the home's log."""
        await self._open(self._command(line, ()), cwd=self.home.parent, env=self._environment)

    async def page(self, path: str) -> str:
        """Return a page of the keeper's HTTP API, or an empty text while it does not answer."""
        if not self.machine.prefix:
            with suppress(RemoteFault):
                url = f"http://127.0.0.1:{self.http_port}"
                return (await request("GET", url, path=path)).body.decode()
            return ""
        fetch = [sys.executable, "-I", "-S", "-c", _GET, str(self.http_port), path]
        result = await trio.run_process(
            [*self.machine.prefix, *fetch], capture_stdout=True, capture_stderr=True, check=False
        )
        return "" if result.returncode else result.stdout.decode()

    async def status(self) -> dict[str, Any] | None:
        """Return /status, or None while the keeper does not answer."""
        if not self.machine.prefix:
            return await KeeperProcess.status(self)
        await trio.sleep(0.2)  # every poll starts a process
        text = await self.page("/status")
        return dict(json.loads(text)) if text.startswith("{") else None
