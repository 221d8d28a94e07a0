"""Build a peer that is written in Go or Rust, and exchange JSON lines with it.

A program is built once for each version of its sources, into `.cache/peers`.
"""

import fcntl
import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.shared_data import ROOT

CACHE = ROOT / ".cache" / "peers"


class MissingTool(Exception):
    """The compiler of a peer is not on the PATH."""


def build(sources: Path, command: Sequence[str], output: Path, **env: str) -> Path:
    """Return the program that a command in the folder `sources` writes to `output`.

    Raises:
        MissingTool: the program is not in the cache, and the command is not installed.
        RuntimeError: the build failed.
    """
    files = sorted(path for path in sources.rglob("*") if path.is_file())
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()
    program = CACHE / f"{sources.name}-{digest[:16]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{sources.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if program.exists():
            return program
        if shutil.which(command[0]) is None:
            raise MissingTool(f"needs {command[0]} on the PATH")
        done = subprocess.run(
            command, cwd=sources, env=os.environ | env, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise RuntimeError(f"`{' '.join(command)}` failed: {done.stderr[-2000:]}")
        output.replace(program)
    return program


class LineProcess:
    """A process that answers one JSON line with another."""

    def __init__(self, *command: str | Path, env: Mapping[str, str] | None = None) -> None:
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env
        )
        self.pid = self._process.pid

    def tell(self, **order: Any) -> None:
        """Send an order without waiting for its answer."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(order) + "\n")
        self._process.stdin.flush()

    def read(self) -> dict[str, Any]:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        assert line, f"{self._process.args!r} ended"
        answer: dict[str, Any] = json.loads(line)
        assert "error" not in answer, answer
        return answer

    def close(self) -> None:
        with self._process:
            self._process.kill()
