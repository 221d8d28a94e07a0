"""Replace the clock, the chains' mining and the keepers' processes, and run the command."""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

from unittest.mock import patch

import trio

from keeper.cli.main import main
from tests.support.faults.inline_policy import instant_policies
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.keepers import keepers_as_tasks


class SocketClock(clock.VirtualClock, trio.abc.Instrument):
    """Jumps only if no socket has become ready either."""

    _has_polled = False

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        """Note that a task may have written to a socket."""
        self._has_polled = False

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Let trio poll the sockets once before each jump."""
        if self._has_polled:
            return super().deadline_to_sleep_time(deadline)
        self._has_polled = True
        return 0

    def start_clock(self) -> None:
        """Begin to observe the tasks."""
        trio.lowlevel.add_instrument(self)


if __name__ == "__main__":
    virtual = clock.go_virtual(clock.now(), SocketClock())
    with (
        patch("keeper.cli.devnet.lifetime.RunningTime", lambda: virtual),
        virtual_anvils(),
        keepers_as_tasks(),
        instant_policies(),
    ):
        main()
