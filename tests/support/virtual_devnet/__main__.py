"""Replace the clock, the chains' mining and the keepers' processes, and run the command."""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

from unittest.mock import patch

from keeper.cli.main import main
from policies.sandbox.discovery import isolation
from tests.support.faults.inline_policy import instant_policies
from tests.support.scenarios.table import offer_scenarios
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.geths import virtual_geths
from tests.support.virtual_devnet.keepers import keepers_as_tasks, locked_homes
from tests.support.virtual_devnet.socket_clock import SocketClock, instant_exits

if __name__ == "__main__":
    offer_scenarios()
    sandbox = isolation()  # its wait for a process would time out on virtual time
    virtual = clock.go_virtual(clock.now(), SocketClock())
    with (
        patch("keeper.cli.devnet.lifetime.RunningTime", lambda: virtual),
        virtual_anvils(),
        virtual_geths(),
        keepers_as_tasks(),
        instant_policies(),
        instant_exits(),
        patch("keeper.node.doctor.home.isolation", lambda: sandbox),
        locked_homes(),
    ):
        main()
