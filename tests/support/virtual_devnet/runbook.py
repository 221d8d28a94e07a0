"""Play `tests.support.runbook` on virtual time."""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

from typing import Any
from unittest.mock import patch

import trio

from keeper.node.supervisor import locked, supervise
from keeper.settings.config import Config
from policies.sandbox.discovery import isolation
from tests.support.faults.inline_policy import inline_policies
from tests.support.runbook import main
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.keepers import keepers_as_tasks
from tests.support.virtual_devnet.socket_clock import SocketClock


async def _supervise_locked(settings: Config, *arguments: Any) -> None:
    """Hold the home's lock, by which commands recognize their keeper."""
    with locked(settings.home):
        await supervise(settings, *arguments)


if __name__ == "__main__":
    sandbox = isolation()  # its wait for a process would time out on virtual time
    virtual = clock.go_virtual(clock.now(), SocketClock())
    with (
        virtual_anvils(),
        keepers_as_tasks(),
        inline_policies(),
        patch("keeper.node.doctor.home.isolation", lambda: sandbox),
        patch("keeper.node.supervisor.supervise", _supervise_locked),
    ):
        trio.run(main, clock=virtual)
