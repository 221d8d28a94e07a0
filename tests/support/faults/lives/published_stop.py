"""A life in which the owner has no server, and the running keeper serves published orders."""

import re
import shutil
import tempfile
from dataclasses import replace

import trio

from keeper.guard.orders.funding.published import SCAN_S
from tests.support.faults.checker import RECOVERY_S
from tests.support.faults.lives.life import STOP_HEALTHS, Life
from tests.support.faults.lives.market import AAVE
from tests.support.protocols.lending import ETHER

TIMINGS = 20
"""So many consecutive seeds spread the publication evenly over the time between two scans."""
BLOCK_MS = 2_000
LOG_RANGE = 10_000
SETTLED_S = 1_200
"""A keeper scans more often during this time after its start."""
_RUNTIME_FILES = shutil.ignore_patterns("*.db*", "*.lock", "*.reserve", "*.pid", "*.sock")


class PublishedStop(Life):
    """The loan never changes, so the keeper must close it at the stop price."""

    async def _live(self) -> None:
        market = self._market
        market.base.rules = replace(market.base.rules, block_ms=BLOCK_MS)
        market.endpoint.log_range = LOG_RANGE
        await self._borrow(AAVE, 300_000)
        await self._mined()
        stop = round(self._price_at(AAVE, STOP_HEALTHS[0]))
        self._checker.allow_stop(AAVE, stop)
        with tempfile.TemporaryDirectory() as home:
            shutil.copytree(
                self._world.machine.home, home, ignore=_RUNTIME_FILES, dirs_exist_ok=True
            )
            serving = await self._start_serving()
            await trio.sleep(SETTLED_S + self.outcome.seed % TIMINGS * SCAN_S / TIMINGS)
            options = f"--browser --stop-loss {stop} --publish --home {home}"
            options += f" --executor {serving} --fee 0.3% --fixed-fee 2"
            await self._run(f"keeper guard add {market.owner} {options}")
        await self._wait(SCAN_S + RECOVERY_S)
        market.set_price(stop - 5)
        await self._after_change(RECOVERY_S)
        self._checker.check_rescue(AAVE)

    async def _start_serving(self) -> str:
        """Return the operator account, from which the keeper now serves published orders."""
        balances = await self._run("keeper wallet balances --json")
        for account in sorted(set(re.findall(r"0x\w{40}\b", balances))):
            self._market.base.send(self._market.owner, account, wei=ETHER)
        await self._run("keeper guard serve --venue aave_v3@base")
        self._world.machine.kill(2)
        return str(re.findall(r'"operator",[^}]*?"(0x\w{40})"', balances)[0])
