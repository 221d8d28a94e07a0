"""Run a tutorial's commands as its reader does."""

import os
import shlex
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from keeper.devnet.cluster import scaled_timeout


class Shell:
    """A shell in a folder, with the virtual environment activated."""

    def __init__(self, folder: Path) -> None:
        self.folder, path = folder, f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        own = {"PATH": path, "XDG_STATE_HOME": str(folder / "state"), "COLUMNS": "200"}
        self.shell: dict[str, Any] = {
            "cwd": folder,
            "env": os.environ | own,
            "stderr": subprocess.STDOUT,
        }

    async def types(self, line: str) -> str:
        """Run a command that must succeed, and return its output."""
        arguments = shlex.split(line, comments=True)
        done = await trio.run_process(arguments, capture_stdout=True, check=False, **self.shell)
        assert done.returncode == 0, done.stdout.decode()
        return done.stdout.decode()

    @asynccontextmanager
    async def terminal(
        self, line: str, ready: str, seconds: float = 120
    ) -> AsyncIterator[tuple[trio.Process, str]]:
        """Run a command that keeps running. Yield its process and output once it prints `ready`."""
        arguments = shlex.split(line, comments=True)
        log = self.folder / f"{arguments[1]}.log"
        with log.open("wb") as output:
            process = await trio.lowlevel.open_process(arguments, stdout=output, **self.shell)
        try:
            with trio.fail_after(scaled_timeout(seconds)):
                while ready not in log.read_text():
                    assert process.returncode is None, log.read_text()
                    await trio.sleep(0.2)
            yield process, log.read_text()
        finally:
            process.terminate()
            with trio.CancelScope(shield=True):
                await process.wait()
