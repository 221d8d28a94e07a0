"""Run the manual's commands as a new user, on a local chain with Aave at its known addresses."""

import re
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.devnet.chains import free_port
from keeper.devnet.cluster import KeeperProcess
from keeper.venues.deployments import section_of
from tests.support import preloaded
from tests.support.protocols.lending import ETHER, USD, Lending, lending
from tests.support.shared_data import ROOT

PLACE, PASSWORD = "aave_v3@base", "alone"


def lines() -> list[str]:
    """Return the manual's commands from the installation to a running liquidator."""
    pages = "how-to/install.md", "tutorials/first-liquidation.md"
    install, tutorial = ((ROOT / "docs" / page).read_text(encoding="utf-8") for page in pages)
    setup = re.findall(r"^scripts/setup .*", install, re.MULTILINE)[:1]
    return setup + re.findall(r"^keeper .*", tutorial, re.MULTILINE)[:3]


@dataclass
class Newcomer:
    """A home directory, a shell, and a chain on which one borrower is below one."""

    made: Lending
    home: Path
    port: int

    async def types(self, line: str, *, fails: bool = False) -> str:
        """Run a line in a shell and return its output."""
        tools = Path(sys.executable).parent
        env = {
            "HOME": str(self.home),
            "PATH": f"{tools}:/usr/bin:/bin",
            "KEEPER_PASSWORD": PASSWORD,
            **preloaded.environment(),
        }
        done = await trio.run_process(
            ["bash", "-c", line], env=env, capture_stdout=True, capture_stderr=True, check=False
        )
        output = (done.stdout + done.stderr).decode()
        assert bool(done.returncode) is fails, output
        return output

    def init(self, line: str) -> str:
        """Return the tutorial's `keeper init` for this chain."""
        return line.replace("https://…", self.made.harness.anvil.url) + f" --http-port={self.port}"

    async def decides(self) -> dict[str, Any]:
        """Run the keeper until its first decision; return its venue's status."""
        keeper = KeeperProcess(0, self.home / "keeper", self.port, 0)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("KEEPER_PASSWORD", PASSWORD)
            await keeper.start()
        try:
            while True:
                assert keeper.process is not None
                assert keeper.process.poll() is None, (keeper.home / "keeper.log").read_text()
                await self.made.harness.anvil.mine()
                await trio.sleep(0.2)
                venue_statuses: list[dict[str, Any]] = (await keeper.status() or {}).get(
                    "desks"
                ) or [{}]
                if venue_statuses[0].get("acts"):
                    return venue_statuses[0]
        finally:
            await keeper.stop()


@asynccontextmanager
async def newcomer(binary: Path, home: Path) -> AsyncIterator[Newcomer]:
    """Run the chain."""
    row = section_of(PLACE)
    number = ("--number", str(row["first_block"]))
    async with lending(binary, row["chain"], row, extra=number) as market:
        await market.aave.borrow(
            market.harness.accounts[2], market.weth, 10 * ETHER, market.usdc, 15_900 * USD
        )
        await market.fall(1_890)
        await market.harness.anvil.mine(3)
        yield Newcomer(market, home, free_port())
