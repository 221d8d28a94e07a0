"""The loan of `loans.py` falls while the keeper has no funds, so the guard sells collateral."""

import json
from math import isqrt

from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.devnet.contract_harness import MAX_UINT, Contract
from keeper.devnet.protocols.uniswap import NO_DEADLINE, Uniswap, deploy_uniswap
from keeper.venues.deployments import section_of
from tests.support.chains.base_arbitrum_chains import BASE
from tests.support.faults.stories.loans import (
    CALM_PRICE,
    COLLATERAL,
    DEBT,
    OWNER,
    THRESHOLD,
    LocalRescue,
    raw,
)
from tests.support.faults.story import SENDING
from tests.support.faults.world import World
from tests.support.protocols.lending import CACHE, ETHER, USD

POOL_ETHER = 3_000
"""The sale moves a pool of this depth by half of the order's allowance."""
ABOVE, SLIP = 1.2, 0.01
"""The limits of the owner's order."""
_SWAP = "exactInputSingle((address,address,uint24,address,uint256,uint256,uint256,uint160))"


class Unwind(LocalRescue):
    """The owner has signed an unwind order. Base has two endpoints."""

    funds = (0, 0)
    base_endpoints: tuple[str, ...] = ("base", "base-2")
    trigger, target, daily_calls = 1.10, 1.15, None

    async def deploy(self) -> None:
        """Deploy Uniswap v3 with its router and quoter at their addresses on Base."""
        stage, section = self.stage, section_of("aave_v3@base")
        harness, (dex, ether) = stage.harnesses[BASE], await self.deploy_exchange()
        tokens, self._traded = (ether, stage.usdc[BASE]), ether.raw
        await dex.add_pool(tokens, (POOL_ETHER * ETHER, POOL_ETHER * CALM_PRICE * USD))
        await harness.copy_to(dex.router02, section["router"])
        await harness.copy_to(dex.quoter, section["quoter"])
        for token in tokens:
            await token.tx("mint", self.admin, 10**30)
            await token.tx("approve", dex.router.address, MAX_UINT)
        self._router, self._pool = dex.router.address, (await dex.pool(*tokens)).address

    async def deploy_exchange(self) -> tuple[Uniswap, Contract]:
        """Return Uniswap, and the wrapped ether that it trades against USDC."""
        weth = self.stage.weth
        return await deploy_uniswap(self.stage.harnesses[BASE], weth.address, CACHE), weth

    async def authorize(self, world: World) -> None:
        await self.sign_unwind_order(world, OWNER, "WETH")

    async def sign_unwind_order(self, world: World, index: int, collateral: str) -> None:
        """Let an account sign its order, whose contract is deployed with little gas."""
        command, harness = world.machine.command, self.stage.harnesses[BASE]
        self.base.send(self.admin, self.account, wei=ETHER // 5_000)
        await world.next_blocks()
        options = f"--collateral={collateral}", "--debt=USDC", "--below=auto"
        order = "guard", "order", harness.accounts[index], *options
        typed, key = json.loads(await command(*order)), harness.anvil.key(index)
        signature, permit = (
            Account.sign_message(encode_typed_data(full_message=typed[name]), key).signature.hex()
            for name in ("order", "permit")
        )
        await command(
            *order, f"--until={typed['until']}", f"--signature={signature}", f"--permit={permit}"
        )

    def set_price(self, dollars: float) -> None:
        """Trade the pool to the price, and then set the oracle's."""
        amounts = {self._traded: ETHER, raw(self.usdc): int(dollars * USD)}
        tokens = sorted(amounts)
        limit = isqrt((amounts[tokens[1]] << 192) // amounts[tokens[0]])
        sold, bought = tokens if limit < self.base.read(self._pool, "slot0()")[0] else tokens[::-1]
        swap = sold, bought, 500, raw(self.admin), NO_DEADLINE, 10**28, 0, limit
        self.base.send(self.admin, self._router, _SWAP, swap)
        super().set_price(dollars)

    def needed_usd(self) -> float:
        """Return the sale that reaches the order's upper limit at the lowest price so far."""
        missing = ABOVE * DEBT - COLLATERAL * self.lowest_price * THRESHOLD
        return max(0.0, missing / (ABOVE - THRESHOLD * (1 + SLIP)))


class TwoPoolUnwind(Unwind):
    """The collateral trades only against ether, like staked ether, so Aave must lend the USDC."""

    swept, calm_run_s = SENDING, 180

    async def deploy_exchange(self) -> tuple[Uniswap, Contract]:
        """Return Uniswap with another wrapped ether, and a deep pool of that and the collateral."""
        harness, depth = self.stage.harnesses[BASE], 100 * POOL_ETHER * ETHER
        ether = await harness.token("ETH", 18)
        dex = await deploy_uniswap(harness, ether.address, CACHE)
        await dex.add_pool((self.stage.weth, ether), (depth, depth), fee=100)
        return dex, ether


class FlashSwapUnwind(Unwind):
    """Aave gives no flash loans of USDC, so the swap's own pool must lend it."""

    swept, calm_run_s = SENDING, 180

    async def deploy(self) -> None:
        """Deploy Uniswap, and switch the flash loans off."""
        await super().deploy()
        await self.stage.aave.configurator.tx("setReserveFlashLoaning", self.usdc, False)
