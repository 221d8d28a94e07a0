"""Play the recovery stories on virtual time and print the results as JSON.

The arguments are a folder, and the numbers of past events and of past views.
"""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import json
import sys
from pathlib import Path

import trio

from tests.support.recovery_stories import aged_network, known_owners
from tests.support.virtual_devnet.rig import virtual_keepers


async def _play(folder: Path, events: int, views: int) -> None:
    async with aged_network(folder, events, views) as stories:
        join_s, newcomer = await stories.join()
        restore_s = await stories.restore()
        noticed_s, repaired_s, report = await stories.omit_logs()
        owners = await known_owners(newcomer)
        await newcomer.stop()
        await stories.depend_on_restored()
        results = {
            "seconds": [join_s, restore_s, noticed_s, repaired_s],
            "report": report,
            "endpoint": stories.cluster.providers[stories.cluster.spec.hub],
            "old_queries": stories.endpoints[0].old_queries,
            "owners": owners,
        }
    sys.stdout.write(json.dumps(results) + "\n")


if __name__ == "__main__":
    with virtual_keepers() as virtual:
        trio.run(_play, Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), clock=virtual)
