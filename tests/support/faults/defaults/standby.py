"""The set-ups of a standby order. The network's only member runs the built-in policy."""

import io
import json
import os
import tempfile
from collections.abc import Sequence
from contextlib import AsyncExitStack, redirect_stderr, redirect_stdout
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import trio

from keeper.cli.common.trader import BROWSER_PORT
from keeper.common.chains import facts as chain_facts
from keeper.devnet.contract_harness import MAX_UINT
from tests.support.faults.defaults.user import Holdings, SetUp, User
from tests.support.faults.owner import Wallet
from tests.support.faults.stories.duty import THRESHOLD, OnDuty
from tests.support.faults.stories.loans import raw
from tests.support.faults.world import World
from tests.support.in_process import exit_status, run_client, todays_program
from tests.support.protocols.lending import E8, ETHER, USD

BUDGET = 10_000
"""The guide's example. It advises an own keeper above $15,000."""
START_S = 30
"""The member has caught up with the chains after this time."""
_ETHEREUM = chain_facts.ETHEREUM


class Network(OnDuty):
    """The network of the story `duty`, before its first order. Gas costs as much as on Ethereum."""

    inventory = 10 * BUDGET
    rules = replace(OnDuty.rules, calm_fee=_ETHEREUM.calm_fee, crash_fee=_ETHEREUM.crash_fee)

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Also tell the product the loan chain's fees, and publish the member's API."""
        await super().build(world, stack)
        facts = replace(_ETHEREUM, block_ms=self.rules.block_ms)
        stack.enter_context(patch.dict(chain_facts.FACTS, {self.chain.id: facts}))
        api = [f"http://127.0.0.1:{world.machine.http_port}"]
        public = self.cluster.spec.to_json() | {"rpc": self.cluster.providers, "api": api}
        self.file = self.cluster.folder / "public.json"
        self.file.write_text(json.dumps(public))
        self.owner, self.key = self._owner, self.cluster.hub.key(1)
        self.pool = self._aave.pool.address

    async def warm_up(self, world: World) -> None:
        await self.start_network(world)

    async def borrow(self, world: World, ether: float, dollars: int) -> None:
        """Open the owner's loan, and give the rival its funds."""
        send, owner, units = self.chain.send, raw(self.owner), int(ether * ETHER)
        weth, usdc = self._weth, self._usdc[1]
        send(self._admin, weth.address, "mint(address,uint256)", self._admin, units)
        self._mint(1, raw(self._admin), dollars)
        send(self._admin, usdc, "approve(address,uint256)", self.pool, MAX_UINT)
        supply = "supply(address,uint256,address,uint16)"
        send(self._admin, self.pool, supply, weth.raw, units, owner, 0)
        await world.next_blocks()
        borrow = "borrow(address,uint256,uint256,uint16,address)"
        send(self.owner, self.pool, borrow, usdc, dollars * USD, 2, 0, owner)
        await world.next_blocks()
        assert not self.chain.reverted

    def loan(self) -> Holdings:
        """Return the owner's debt and collateral."""
        data = self.chain.read(self.pool, "getUserAccountData(address)", self.owner)
        return Holdings(-data[1] / E8, data[0] / E8 / self._price)

    def liquidate(self) -> None:
        """Let a rival repay as much of the loan as Aave allows."""
        call = "liquidationCall(address,address,address,uint256,bool)"
        tokens = self._weth.raw, self._usdc[1]
        self.chain.send(self._admin, self.pool, call, *tokens, raw(self.owner), MAX_UINT, False)

    def funds(self) -> float:
        """Return the owner's dollars on the hub: in the wallet, and in locks."""
        return sum(self._dollars(0, raw(one)) for one in (self.owner, self._contracts[0])) / USD


class Locker(User):
    """Has a loan on one chain, funds on the hub, and no server."""

    story = Network
    market: Network
    size = 40_000
    experts = ({"guard standby lock": "--premium 10 --fee 1% --target 1.4"},)

    async def open_position(self) -> None:
        """Borrow against as much ether as the level needs."""
        market, world = self.market, self.world
        self.wallet = Wallet(market.owner, market.key, {one.id: one for one in world.chains})
        self.page_port = BROWSER_PORT
        os.environ["XDG_STATE_HOME"] = tempfile.mkdtemp(dir=market.file.parent)
        venue = f"{market.chain.id}:{market.pool}"
        self.variables = {"OWNER": market.owner, "NETWORK": str(market.file), "VENUE": venue}
        world.update_fees()
        await market.borrow(world, self.size / THRESHOLD / self.level, self.size)
        await trio.sleep(START_S)

    async def invoke(self, words: Sequence[str], output: io.StringIO) -> bool:
        """Run a command of the trader's client."""
        with redirect_stdout(output), redirect_stderr(output):
            return bool(await run_client(partial(exit_status, todays_program(), words)))

    def set_price(self, dollars: float) -> None:
        loan = self.market.loan()
        self.market.set_price(dollars)
        if loan.ether * dollars * THRESHOLD < -loan.dollars:
            self.market.liquidate()

    def holdings(self) -> Holdings:
        return self.market.loan().plus(Holdings(self.market.funds(), 0))

    async def meet_crash_fees(self) -> None:
        """Hold the next auction at a crash's gas fee, as one of the daily renewals will be."""
        self.world.crash_fees = True
        self.world.update_fees()
        await trio.sleep(START_S)


_LOCK = f"guard standby lock {BUDGET} --venue $VENUE --network $NETWORK --browser $OWNER"

SET_UPS = (
    # docs/how-to/standby-orders.md
    SetUp("standby", Locker, (_LOCK,)),
    SetUp("standby-renewed", Locker, (Locker.meet_crash_fees, _LOCK)),
)
