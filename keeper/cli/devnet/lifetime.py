"""A devnet command's directory, its end at a signal, and its report."""

import contextlib
import json
import shutil
import signal
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import trio

from keeper.cli.common.output import (
    console,
)
from keeper.cli.devnet import running
from keeper.devnet import control
from keeper.devnet.clock import RunningTime
from keeper.devnet.nodes.geth import node_report
from keeper.devnet.progress import Progress
from keeper.devnet.results import logged_failures

EXIT_INTERRUPTED = 130
"""The shell's exit status for SIGINT."""
CACHE = Path.home() / ".cache" / "flowkeeper"


@contextlib.contextmanager
def devnet_folder(directory: Path | None) -> Iterator[Path]:
    """Yield the devnet's directory. A temporary one is removed unless the run failed."""
    if directory is not None:
        directory.mkdir(parents=True, exist_ok=True)
        with control.running(directory):
            if any(directory.iterdir()):
                raise running.not_empty(directory)
            yield directory.resolve()
        return
    folder = Path(tempfile.mkdtemp(prefix="flowkeeper-"))
    try:
        with control.running(folder):
            yield folder
    except Exception:  # including the `typer.Exit` of a failed assertion
        console(err=True).print(f"homes and logs are kept in {folder}")
        raise
    shutil.rmtree(folder)


def record_report(
    folder: Path,
    progress: Progress,
    value: dict[str, Any],
    report: Path | None,
    result: dict[str, Any],
) -> None:
    """Put a scenario's result and all logged failures into `value` and the report file."""
    progress.finished = True
    value |= result | node_report(folder)
    failures = logged_failures(folder)
    if value.get("unexpected_rpc_errors"):
        failures.append("geth has answered with errors that no code expects")
    if failures:
        value |= {"ok": False, "failed": [*value.get("failed", ()), *failures]}
    if report is not None:
        report.write_text(json.dumps(value, indent=2) + "\n")


def run_devnet(main: Callable[[], Awaitable[None]]) -> None:
    """Run a devnet's event loop, on a clock that stands still while the process does."""
    trio.run(main, clock=RunningTime())


def run_until_stopped(
    folder: Path,
    play: Callable[[], Awaitable[dict[str, Any] | None]],
    progress: Progress,
    value: dict[str, Any],
    report: Path | None,
) -> int:
    """Play until the end or a signal, and return the exit status.

    `play` returns its report, or passes it to `record_report` itself.
    """

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            stop = trio.CancelScope()
            nursery.start_soon(stop_on_signal, folder, stop)
            with stop:
                if (result := await play()) is not None:
                    record_report(folder, progress, value, report, result)
            nursery.cancel_scope.cancel()

    run_devnet(main)
    if not value:
        progress.announce("stopped")
        return EXIT_INTERRUPTED
    return 0 if value.get("ok") else 1


async def stop_on_signal(folder: Path, scope: trio.CancelScope) -> None:
    """Cancel the scope at a signal. Later signals do not interrupt the saving of the chains."""
    # A closed terminal sends SIGHUP, which `nohup` has set to be ignored.
    hangup = [] if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else [signal.SIGHUP]
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, *hangup) as signals:
        async for _ in signals:
            scope.cancel()
            with contextlib.suppress(OSError):
                (folder / control.STOPPING).touch()
