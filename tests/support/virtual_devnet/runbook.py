"""Play `tests.support.runbook` on virtual time."""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()


import trio

from tests.support.runbook import main
from tests.support.virtual_devnet.rig import virtual_keepers

if __name__ == "__main__":
    with virtual_keepers(has_sandbox=False, has_operators=True) as virtual:
        trio.run(main, clock=virtual)
