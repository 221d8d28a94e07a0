"""Play `tests.support.runbook` on virtual time."""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

from unittest.mock import patch

import trio

from policies.sandbox.discovery import isolation
from tests.support.faults.inline_policy import inline_policies
from tests.support.runbook import main
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.keepers import keepers_as_tasks, locked_homes
from tests.support.virtual_devnet.socket_clock import SocketClock

if __name__ == "__main__":
    sandbox = isolation()  # its wait for a process would time out on virtual time
    virtual = clock.go_virtual(clock.now(), SocketClock())
    with (
        virtual_anvils(),
        keepers_as_tasks(),
        inline_policies(),
        patch("keeper.node.doctor.home.isolation", lambda: sandbox),
        locked_homes(),
    ):
        trio.run(main, clock=virtual)
