"""Measure `keeper guard rehearse --fork` on two chains behind free plans, before and after signing.

The loan is at an Aave pool with as many reserves as Base's. Its rescue crosses CCTP.
"""

import json
import tempfile
from pathlib import Path
from typing import Any

import trio

from keeper.devnet.chains import ensure_anvil
from keeper.devnet.flaky_rpc.profile import PROFILE_SETS
from scripts.benches._figure import at_least, at_most
from tests.support.anvil import CACHE
from tests.support.base_arbitrum_chains import BASE
from tests.support.fork_origins import ForkOrigins, fork_origins
from tests.support.lending import E8, USD

RESERVES = 15


async def measure(origins: ForkOrigins, name: str) -> dict[str, Any]:
    """Print the figures of one rehearsal, and return its report."""
    files, began = origins.files(), trio.current_time()
    report = await origins.rehearse()
    at_most(f"{name}_time", trio.current_time() - began, "s", 120)
    calls = sum(provider.meter.billed for provider in origins.providers.values())
    at_most(f"{name}_upstream_calls", calls, "calls", 1_000)
    at_most(f"{name}_upstream_writes", len(origins.writes()), "calls", 0)
    at_most(f"{name}_changed_files", len(files.items() ^ origins.files().items()), "files", 0)
    at_least(f"{name}_transactions", len(report["transactions"]), "transactions", 3)
    return report


async def main(folder: Path) -> None:
    """The loan's chain has the slower plan."""
    plans = PROFILE_SETS["free-plan"][::-1]
    async with fork_origins(ensure_anvil(CACHE), folder, plans) as origins:
        stage, base = origins.stage, origins.stage.harnesses[BASE]
        for number in range(RESERVES - 2):
            token = await base.token(f"T{number}", 18)
            await stage.aave.list_reserve(token, await base.feed(E8), (5_000, 6_000, 10_500))
        planned = await measure(origins, "fork_planned")
        await origins.sign()
        signed = await measure(origins, "fork_signed")
        # The original chains now have the contract, the approvals, gas, funds and the danger.
        await stage.price(1_550)
        await stage.usdc[BASE].tx("mint", origins.owner, 100_000 * USD)
        rows = json.loads(await origins.keeper("wallet", "balances", "--json"))
        guard = next(row["address"] for row in rows if row["account"] == "guard")
        working = await origins.working_replays(planned, [base.deployer, guard])
        working += await origins.working_replays(signed, [base.deployer])
        at_most("fork_working_replays", len(working), "replays", 0)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        trio.run(main, Path(temporary))
