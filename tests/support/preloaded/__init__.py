"""Fork the tests' `keeper` processes from a server that has imported the modules once.

    keeper … ─▶ sitecustomize.py ── arguments, environment, streams, signals ─▶ fork of server.py
                                 ◀─ exit status ───────────────────────────────┘

This saves a second of CPU time for each process. The started process stands in for the fork, and
killing it kills the fork. The fork has another process id, group and priority, SIGSTOP does not
reach it, and all forks have one hash seed. Where that matters, mark the test `fresh_processes`.
"""

import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

FOLDER = Path(__file__).parent
"""A `keeper` process is forked if its PYTHONPATH has this folder."""
SOCKET_VARIABLE = "PRELOADED_KEEPER"


@contextmanager
def serving() -> Iterator[None]:
    """Run the server, and name its socket in the environment."""
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{folder}/socket")
        listener.listen()
        with subprocess.Popen(
            [sys.executable, "-m", f"{__name__}.server", str(listener.fileno())],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=[listener.fileno()],
            process_group=0, cwd=FOLDER.parents[2],
        ):  # fmt: skip
            os.environ[SOCKET_VARIABLE] = listener.getsockname()
            listener.close()  # if the server fails, commands fail too and do not wait
            try:
                yield
            finally:
                del os.environ[SOCKET_VARIABLE]


def environment() -> dict[str, str]:
    """Return the variables that a test passes on if it builds a command's environment itself."""
    names = SOCKET_VARIABLE, "PYTHONPATH"
    return {name: os.environ[name] for name in names if name in os.environ}
