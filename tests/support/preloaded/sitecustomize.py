"""Python runs this file at its start. It hands a `keeper` command to the server."""

import marshal
import os
import sys

HELPERS = (
    "tests.support.executor_crash",
    "tests.support.peers.fleet",
    "tests.support.bridges.route_node",
)
"""Modules that run parts of a keeper from the checkout's root, and are forked like a command."""


def stand_in(address: str, first_path: str) -> None:
    """Let a fork run this process's command, pass signals on to it, and end as it does."""
    import signal
    import socket
    from contextlib import suppress

    def forward(number: int, _frame: object) -> None:
        with suppress(ProcessLookupError):
            os.kill(fork, number)

    server = socket.socket(socket.AF_UNIX)
    server.connect(address)
    lifeline, _open_until_exit = os.pipe()
    socket.send_fds(server, [b"\0"], [0, 1, 2, lifeline])
    server.sendall(marshal.dumps((sys.argv, [first_path, *sys.path], os.getcwd(), {**os.environ})))
    answers = server.makefile("rb")
    fork = int(answers.readline())
    forwarded = signal.SIGINT, signal.SIGTERM, signal.SIGHUP
    for number in forwarded:
        signal.signal(number, forward)
    status = int(answers.readline())
    if status < 0:
        for number in forwarded:
            signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(-status)
    os._exit(status)


if _address := os.environ.get("PRELOADED_KEEPER"):
    _programs = os.path.dirname(sys.executable)
    try:
        if sys.orig_argv[1:3] == ["-m", "keeper"]:
            stand_in(_address, os.getcwd())
        elif sys.orig_argv[1:2] == [f"{_programs}/keeper"]:
            stand_in(_address, _programs)
        elif sys.orig_argv[1:3] in (["-m", name] for name in HELPERS):
            sys.argv[0] = sys.orig_argv[2].replace(".", "/") + ".py"
            stand_in(_address, os.getcwd())
    except (OSError, ValueError) as error:  # Python would go on, and run the command again
        sys.exit(f"the server of preloaded keepers failed: {error!r}")
