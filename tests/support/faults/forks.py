"""Run work in a copy of this process, also from the middle of a running case.

A *branch* is a copy that is made while the node runs. It shares the node's sockets and open files
with its parent, so it cannot restart the node. It then gives up, and the case runs from the start.
"""

import os
import pickle
import random
import resource
import select
import signal
import sys
from collections.abc import Iterator
from typing import Any, BinaryIO, NoReturn

MAX_CPU_S = 120
"""A case that uses more is in a loop that never waits."""
MAX_WAIT_S = 600
"""A case, or the set-up of a story, that takes more real time is blocked."""


class Process:
    """This process, as the copy of another."""

    def __init__(self) -> None:
        self.is_branch = False
        self._to_parent: BinaryIO | None = None

    def fork(self) -> Iterator[Any] | None:
        """Return None in the copy, and here what the copy sends until it ends."""
        reader, writer = os.pipe()
        seeded = random.getstate()
        if pid := os.fork():
            os.close(writer)
            return _received(pid, reader)
        os.close(reader)
        random.setstate(seeded)
        if apprise := sys.modules.get("apprise.apprise"):
            vars(apprise)["_shared_executor"] = None  # its threads are not copied
        resource.setrlimit(resource.RLIMIT_CPU, (MAX_CPU_S, MAX_CPU_S))
        signal.alarm(MAX_WAIT_S)
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # an exception would run the parent's clean-up
        self._to_parent = open(writer, "wb")  # noqa: SIM115  it is open until the copy ends
        return None

    def become_branch(self) -> None:
        """Give trio its own epoll instance, which would otherwise be shared with the parent."""
        self.is_branch = True
        manager = sys.modules["trio._core._run"].GLOBAL_RUN_CONTEXT.runner.io_manager
        manager._epoll = select.epoll()
        for descriptor, waiters in manager._registered.items():
            if waiters.current_flags:
                manager._epoll.register(descriptor, waiters.current_flags | select.EPOLLONESHOT)

    def send(self, value: Any) -> None:
        assert self._to_parent is not None
        pickle.dump(value, self._to_parent)
        self._to_parent.flush()

    def end(self) -> NoReturn:
        """End a copy without any clean-up."""
        os._exit(0)

    def give_up_if_branch(self) -> None:
        """End a branch before it does what its parent could not undo."""
        if self.is_branch:
            self.end()


PROCESS = Process()


def _received(pid: int, reader: int) -> Iterator[Any]:
    left_s = signal.alarm(0)  # the copy has a limit of its own
    with open(reader, "rb") as pipe:
        while pipe.peek(1):
            yield pickle.load(pipe)
    os.waitpid(pid, 0)
    signal.alarm(left_s)
