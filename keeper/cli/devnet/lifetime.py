"""A devnet command's directory, and its end at a signal."""

import contextlib
import shutil
import signal
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import trio

from keeper.cli.common.output import (
    console,
)
from keeper.cli.devnet import running
from keeper.devnet import control
from keeper.devnet.clock import RunningTime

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


def run_devnet(main: Callable[[], Awaitable[None]]) -> None:
    """Run a devnet's event loop, on a clock that stands still while the process does."""
    trio.run(main, clock=RunningTime())


async def stop_on_signal(folder: Path, scope: trio.CancelScope) -> None:
    """Cancel the scope at a signal. Later signals do not interrupt the saving of the chains."""
    # A closed terminal sends SIGHUP, which `nohup` has set to be ignored.
    hangup = [] if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else [signal.SIGHUP]
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, *hangup) as signals:
        async for _ in signals:
            scope.cancel()
            with contextlib.suppress(OSError):
                (folder / control.STOPPING).touch()
