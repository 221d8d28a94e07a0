"""Play `tests.support.scenarios.runbook` on virtual time."""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip


import trio

from tests.support.scenarios.runbook import main
from tests.support.virtual_devnet.rig import virtual_keepers

if __name__ == "__main__":
    with virtual_keepers(has_sandbox=False, has_operators=True) as virtual:
        trio.run(main, clock=virtual)
