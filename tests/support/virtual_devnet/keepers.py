"""Run a devnet's nodes and `keeper` commands as tasks of its own event loop."""

import io
import json
import os
import shutil
import signal
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, chdir, contextmanager
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any, TextIO, cast
from unittest.mock import patch

import structlog
import trio

from keeper.cli.main import app
from keeper.devnet.cluster import KeeperProcess, keeper_command
from keeper.devnet.operators import PASSWORD, Operator
from keeper.node import supervisor
from keeper.settings import config, keys
from tests.support.faults.machine import node_of
from tests.support.in_process import run_client, run_command

_log = ContextVar[TextIO]("log_of_node")


def running_home() -> Path | None:
    """Return the home of the node to which the current task belongs, if there is one."""
    log = _log.get(None)
    return None if log is None else Path(log.name).parent


class _NodeTask:
    """Stands in for the process of `keeper run`.

    A kill keeps the home as it was just then, but the node closes its connections in order.
    """

    def __init__(self, home: Path) -> None:
        self.returncode: int | None = None
        self._home, self._at_kill = home, home.with_name(f"{home.name}.killed")
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        trio.lowlevel.spawn_system_task(self._run)

    async def _run(self) -> None:
        with (self._home / "keeper.log").open("a", buffering=1) as log, self._scope:
            _log.set(log)
            try:
                settings = config.load(self._home)
                make = partial(node_of, settings, keys.load_from_config(settings))
                await supervisor.supervise(settings, make, "Keeper")
            except Exception:  # noqa: BLE001  a process would print it and exit
                traceback.print_exc(file=log)
        self.returncode = 0 if self._scope.cancel_called else 1
        if self._at_kill.exists():
            shutil.rmtree(self._home)
            self._at_kill.rename(self._home)
            self.returncode = -signal.SIGKILL
        self._ended.set()

    def poll(self) -> int | None:
        return self.returncode

    async def wait(self) -> int | None:
        await self._ended.wait()
        return self.returncode

    def terminate(self) -> None:
        self._scope.cancel()

    def kill(self) -> None:
        if not self._scope.cancel_called and self.returncode is None:
            shutil.copytree(self._home, self._at_kill)
        self._scope.cancel()

    def send_signal(self, number: int) -> None:
        assert number == signal.SIGKILL, "no other signal has a stand-in"
        self.kill()


def _write_to_nodes_log(_logger: Any, level: str, event: Any) -> Any:
    if (log := _log.get(None)) is not None:
        log.write(
            json.dumps({"at_s": round(time.monotonic(), 3), "level": level} | event, default=str)
            + "\n"
        )
    raise structlog.DropEvent


def _node_task(home: Path) -> trio.Process:
    structlog.configure(
        processors=[structlog.processors.format_exc_info, _write_to_nodes_log],
        wrapper_class=structlog.make_filtering_bound_logger(
            os.environ.get("KEEPER_LOG_LEVEL", "info")
        ),
    )
    return cast(trio.Process, _NodeTask(home))


async def _start(keeper: KeeperProcess) -> None:
    keeper.process = _node_task(keeper.home)
    await trio.lowlevel.checkpoint()


def locked_homes() -> AbstractContextManager[Any]:
    """Return a context in which a node holds its home's lock, by which commands recognize it."""
    supervise = supervisor.supervise

    async def supervise_locked(settings: config.Config, *arguments: Any) -> None:
        with supervisor.locked(settings.home):
            await supervise(settings, *arguments)

    return patch.object(supervisor, "supervise", supervise_locked)


@contextmanager
def keepers_as_tasks() -> Iterator[None]:
    """Start no process for a node or a command inside the context."""
    run_process, program, turn = trio.run_process, keeper_command(), trio.Lock()
    joining = trio.Lock()

    async def run(command: Sequence[str], **options: Any) -> CompletedProcess[bytes]:
        if list(command[: len(program)]) != program:
            return await run_process(command, **options)
        output, notes = io.StringIO(), io.StringIO()
        async with turn:  # all commands share the standard streams, the folder and the variables
            with (
                chdir(options.get("cwd") or "."),
                patch.dict(os.environ, options.get("env", {})),
                patch("sys.stdin", io.StringIO(options.get("stdin", b"").decode())),
            ):
                status = await run_command(app, command[len(program) :], output, notes, run_client)
        return CompletedProcess(
            command, status, output.getvalue().encode(), notes.getvalue().encode()
        )

    async def join(operator: Operator, line: str) -> None:
        """Run `keeper network join` up to the start of its node, which then becomes a task."""
        async with joining:
            with (
                patch("keeper.cli.network.join.run") as run_node,
                patch("keeper.cli.network.join._check_can_start"),  # it nests two event loops
            ):
                await operator.run(line)
        home = operator.home.parent / run_node.call_args.kwargs["home"]
        operator.process = _node_task(home.resolve())

    with (
        patch.object(KeeperProcess, "start", _start),
        patch.object(Operator, "launch", join),
        patch("trio.run_process", run),
        patch.dict(os.environ, KEEPER_PASSWORD=PASSWORD),  # an operator's node has that variable
        patch("os.getloadavg", lambda: (0.0, 0.0, 0.0)),
    ):
        yield
