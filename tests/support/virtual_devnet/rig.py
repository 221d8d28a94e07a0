"""Run whole keepers and their chains in this process, on virtual time.

    with scratch_folder() as folder, virtual_keepers() as virtual:
        trio.run(main, folder, clock=virtual)

The program must import `tests.support.faults.virtual_time` before the product.
"""

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager
from pathlib import Path
from unittest.mock import patch

from policies.sandbox.discovery import isolation
from tests.support.chains.finality_steps import FinalitySteps
from tests.support.faults import clock
from tests.support.faults.inline_policy import inline_policies, instant_policies
from tests.support.virtual_devnet.anvils import LATENCY_S, virtual_anvils
from tests.support.virtual_devnet.geths import virtual_geths
from tests.support.virtual_devnet.keepers import keepers_as_tasks, locked_homes
from tests.support.virtual_devnet.socket_clock import SocketClock, instant_exits


@contextmanager
def scratch_folder() -> Iterator[Path]:
    """Work in a temporary folder, which also holds the state of the traders' clients."""
    with (
        tempfile.TemporaryDirectory() as folder,
        chdir(folder),
        patch.dict(os.environ, XDG_STATE_HOME=folder),
    ):
        yield Path(folder).resolve()


@contextmanager
def virtual_keepers(
    steps: FinalitySteps | None = None,
    latency_s: float = LATENCY_S,
    *,
    start_s: float | None = None,
    has_sandbox: bool = True,
    has_geth: bool = False,
    has_operators: bool = False,
) -> Iterator[clock.VirtualClock]:
    """Yield the clock for `trio.run`, while nodes are tasks and chains follow that clock.

    Args:
        steps: replaces the anvils' finality.
        latency_s: of a request to an anvil.
        start_s: the first moment; by default, now.
        has_sandbox: policies have their own processes, and do not run inside the node.
        has_geth: chains may run on geth.
        has_operators: commands can tell that a node runs, and `keeper doctor` works.
    """
    with ExitStack() as stack:
        stack.enter_context(virtual_anvils(steps, latency_s))
        if has_geth:
            stack.enter_context(virtual_geths())
        stack.enter_context(keepers_as_tasks())
        stack.enter_context(instant_policies() if has_sandbox else inline_policies())
        stack.enter_context(instant_exits())
        if has_operators:
            sandbox = isolation()  # its wait for a process would time out on virtual time
            stack.enter_context(patch("keeper.node.doctor.home.isolation", lambda: sandbox))
            stack.enter_context(locked_homes())
        yield clock.go_virtual(clock.now() if start_s is None else start_s, SocketClock())
