"""Import the keeper's modules at the first request, and fork a process for each command."""

import atexit
import fcntl
import gc
import marshal
import os
import runpy
import select
import signal
import socket
import sys
from contextlib import suppress
from functools import cache
from importlib import import_module, invalidate_caches
from pkgutil import walk_packages

_exit_status: list[object] = []


@cache
def preload() -> None:
    """Import all commands, and the large modules that they import on first use."""
    commands = walk_packages(import_module("keeper.cli").__path__, "keeper.cli.")
    late = "keeper.network.node", "keeper.chain.trio_web3", "numpy.ma"
    for name in (*(module.name for module in commands), *late):
        import_module(name)
    gc.freeze()


def accept_in_fork(listener: socket.socket) -> socket.socket:
    """Return each connection in a process of its own. The server exits when its input ends."""
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        preload()
        client, _ = listener.accept()
        if os.fork() == 0:
            return client
        client.close()
        reap()
    reap()
    os._exit(0)


def reap() -> None:
    """Collect the forks that have ended."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def report_on_fork(client: socket.socket) -> None:
    """Return in a new process. This one tells the client that process's id and exit status."""
    if fork := os.fork():
        with suppress(ConnectionError):
            client.sendall(b"%d\n" % fork)
            client.sendall(b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(fork, 0)[1]))
        os._exit(0)


def take_over(client: socket.socket) -> None:
    """Take the client's streams, arguments, folder and environment, and die when it does."""
    *streams, lifeline = socket.recv_fds(client, 1, 4)[1]
    fcntl.fcntl(lifeline, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    if select.select([lifeline], [], [], 0)[0]:  # the client has ended already
        os._exit(1)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    with client.makefile("rb") as request:
        sys.argv[:], sys.path[:], folder, environment = marshal.load(request)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    invalidate_caches()


def run_command() -> None:
    """Run the command. Its exit frees no modules, because that would copy all shared memory."""
    try:
        if sys.argv[0] == "-m":
            runpy.run_module("keeper", run_name="__main__", alter_sys=True)
        else:
            runpy.run_path(sys.argv[0], run_name="__main__")
    except SystemExit as end:
        _exit_status.append(end.code)
        raise


def exit_early() -> None:
    """End the process, after its threads and its other exit handlers."""
    if _exit_status and isinstance(_exit_status[0], int):
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(_exit_status[0])


def main() -> None:
    """Serve on the inherited socket."""
    atexit.register(exit_early)
    gc.disable()
    with socket.socket(fileno=int(sys.argv[1])) as listener:
        client = accept_in_fork(listener)
    with client:
        report_on_fork(client)
        take_over(client)
    gc.enable()
    run_command()


if __name__ == "__main__":
    main()
