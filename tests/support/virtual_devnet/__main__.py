"""Replace the clock, the chains' mining and the keepers' processes, and run the command."""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

from unittest.mock import patch

from keeper.cli.main import main
from tests.support.faults.inline_policy import instant_policies
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.keepers import keepers_as_tasks
from tests.support.virtual_devnet.socket_clock import SocketClock, instant_exits

if __name__ == "__main__":
    virtual = clock.go_virtual(clock.now(), SocketClock())
    with (
        patch("keeper.cli.devnet.lifetime.RunningTime", lambda: virtual),
        virtual_anvils(),
        keepers_as_tasks(),
        instant_policies(),
        instant_exits(),
    ):
        main()
