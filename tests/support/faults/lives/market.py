"""The world that all lives share, and a borrower's transactions and balances in it.

Base has Aave, one market of Morpho Blue, a Uniswap pool and a vault. Nothing here uses the keeper.
"""

import math
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from functools import partial
from math import isqrt
from typing import Any
from unittest.mock import patch

from keeper.devnet.contract_harness import MAX_UINT, Contract, ContractHarness
from keeper.devnet.protocols.uniswap import NO_DEADLINE, deploy_uniswap
from keeper.venues import morpho_api
from keeper.venues.deployments import section_of
from tests.support.anvil import pinned_anvil
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, staged
from tests.support.faults.chain import ARBITRUM_RULES, BASE_RULES
from tests.support.faults.circle import circle_of
from tests.support.faults.lives.free_plan import FreePlanEndpoint
from tests.support.faults.services import Service
from tests.support.faults.stories.loans import CALM_PRICE, OWNER, raw
from tests.support.faults.story import Story, Truth
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.faults.world import World
from tests.support.guard.orders import deploy_protect, deploy_stata
from tests.support.protocols.lending import CACHE, E8, ETHER, USD
from tests.support.protocols.morpho import PARAMS, deploy_morpho
from tests.support.protocols.morpho_lists import morpho_lists
from tests.support.protocols.price_oracles import morpho_oracle

AAVE, MORPHO = VENUES = "Aave", "Morpho"
WALLET, VAULT, REMOTE = PLACES = "the wallet on Base", "the vault", "the wallet on Arbitrum"
THRESHOLDS = {AAVE: 0.83, MORPHO: 0.86}
BLOCK_MS = 1_000
"""A life can last for hours, and most of its CPU time would go to the hashes of faster blocks."""
POOL_ETHER = 100_000
_MARKET = f"({','.join(PARAMS)})"
_SWAP = "exactInputSingle((address,address,uint24,address,uint256,uint256,uint256,uint160))"


@dataclass(frozen=True, slots=True)
class TrueLoan:
    """A loan's ether, its debt in dollars, and its health factor."""

    ether: float
    debt: float
    health: float


class BorrowersMarket(Story):
    """The keeper has a home and guards nothing. The owner has only gas.

    What the owner borrows or withdraws is spent elsewhere, and what the owner pays comes from
    elsewhere. So neither changes the funds.
    """

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Deploy all contracts at their public addresses, and create the home."""
        stage = self._stage = await stack.enter_async_context(staged(pinned_anvil(), mined=False))
        harness, tokens = stage.harnesses[BASE], (stage.weth, stage.usdc[BASE])
        self.owner, self.key = harness.accounts[OWNER], harness.anvil.key(OWNER)
        self._admin, self.price = harness.deployer, float(CALM_PRICE)
        self._morpho = await deploy_morpho(
            harness, tokens[1], stage.weth, 10**9 * USD, CACHE,
            await morpho_oracle(harness, stage.feed), section_of("morpho_blue@base")["blue"],
        )  # fmt: skip
        await self.deploy_more(harness, tokens[1])
        dex = await deploy_uniswap(harness, stage.weth.address, CACHE)
        await dex.add_pool(tokens, (POOL_ETHER * ETHER, POOL_ETHER * CALM_PRICE * USD))
        await harness.copy_to(dex.router02, section_of("aave_v3@base")["router"])
        await harness.copy_to(dex.quoter, section_of("aave_v3@base")["quoter"])
        self._router, self._swap_pool = dex.router.address, (await dex.pool(*tokens)).address
        self._pool, self._blue = stage.aave.pool.address, self._morpho.blue.address
        self.vault = (await deploy_stata(stage.aave, tokens[1])).address
        self._a_weth = (await stage.aave.a_token(stage.weth)).address
        for token in tokens:
            await token.tx("mint", self._admin, 10**30)
            for spender in (self._router, self._pool, self._blue):
                await token.tx("approve", spender, MAX_UINT)
        await tokens[1].tx("approve", self.vault, MAX_UINT, sender=self.owner)
        for each in stage.harnesses.values():
            self._protect = (await deploy_protect(each)).raw
        self.base, self.arbitrum = (
            world.add_chain(stage.harnesses[chain].anvil, replace(rules, block_ms=BLOCK_MS))
            for chain, rules in ((BASE, BASE_RULES), (ARBITRUM, ARBITRUM_RULES))
        )
        self.circle = circle_of(stage, world)
        stage.service = world.add_service(Service("circle", self.circle.answer))
        api = world.add_service(Service("morpho-api", self._morpho_api))
        stack.enter_context(patch.object(morpho_api, "MORPHO_API", api))
        self.endpoint = FreePlanEndpoint("base", self.base)
        await world.machine.init(
            base=world.add_service(self.endpoint),
            arbitrum=world.add_service(FreePlanEndpoint("arbitrum", self.arbitrum)),
        )
        stage.localize(world.machine.home)
        self._weth, self._usdc = (token.raw for token in tokens)
        self.use_morpho_market(self._morpho.market)
        self._places = {
            WALLET: (self.base, tokens[1].address),
            VAULT: (self.base, self.vault),
            REMOTE: (self.arbitrum, stage.usdc[ARBITRUM].address),
        }

    async def deploy_more(self, harness: ContractHarness, usdc: Contract) -> None:
        """Deploy what a subclass needs on Base, once Morpho exists."""

    def use_morpho_market(self, market: tuple[Any, ...]) -> None:
        """Choose the market in which the owner borrows at Morpho, and which its API lists."""
        self._morpho = replace(self._morpho, market=market)
        self._params = (*map(raw, market[:4]), market[4])

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """A life has its own events."""
        raise NotImplementedError

    def truth(self, world: World) -> Truth:
        """A life has its own checker."""
        raise NotImplementedError

    def _morpho_api(self, request: HttpRequest) -> HttpReply:
        # A stand-in for a pre-liquidation is its own factory.
        contract = section_of("morpho_blue@base")["pre_liquidations"]
        return json_reply(morpho_lists([self._morpho.id], pre_liquidations=[contract]))

    # Transactions, which the next block includes in this order

    def set_price(self, dollars: float) -> None:
        """Trade the pool to a price of ether, and set the oracles'."""
        self.price, limit = dollars, isqrt((int(dollars * USD) << 192) // ETHER)
        if (root := self.base.read(self._swap_pool, "slot0()")[0]) != limit:
            tokens = (self._weth, self._usdc)[:: 1 if limit < root else -1]
            swap = *tokens, 500, raw(self._admin), NO_DEADLINE, 10**28, 0, limit
            self.base.send(self._admin, self._router, _SWAP, swap)
        feed = self._stage.feed.address
        self.base.send(self._admin, feed, "set_answer(int256)", int(dollars * E8))

    def supply(self, venue: str, ether: float) -> None:
        owner, units = raw(self.owner), int(ether * ETHER)
        if venue == AAVE:
            supply = "supply(address,uint256,address,uint16)"
            self.base.send(self._admin, self._pool, supply, self._weth, units, owner, 0)
        else:
            supply = f"supplyCollateral({_MARKET},uint256,address,bytes)"
            self.base.send(self._admin, self._blue, supply, self._params, units, owner, b"")

    def borrow(self, venue: str, dollars: float) -> None:
        """Borrow and spend USDC."""
        send, owner, units = self.base.send, raw(self.owner), int(dollars * USD)
        if venue == AAVE:
            borrow = "borrow(address,uint256,uint256,uint16,address)"
            send(self.owner, self._pool, borrow, self._usdc, units, 2, 0, owner)
            self._spend(WALLET, units)
        else:
            borrow = f"borrow({_MARKET},uint256,uint256,address,address)"
            send(self.owner, self._blue, borrow, self._params, units, 0, owner, raw(self._admin))

    def repay(self, venue: str, share: float) -> None:
        """Repay a share of a debt, up to all of it."""
        owner = raw(self.owner)
        if venue == AAVE:
            units = int(share * (self.loan(venue).debt + 10) * USD)
            repay = "repay(address,uint256,uint256,address)"
            self.base.send(self._admin, self._pool, repay, self._usdc, units, 2, owner)
        else:
            shares = self._position()[1] * round(100 * share) // 100
            repay = f"repay({_MARKET},uint256,uint256,address,bytes)"
            self.base.send(self._admin, self._blue, repay, self._params, 0, shares, owner, b"")

    def withdraw(self, venue: str) -> None:
        """Withdraw and spend all collateral."""
        send, to = self.base.send, raw(self._admin)
        if venue == AAVE:
            send(
                self.owner,
                self._pool,
                "withdraw(address,uint256,address)",
                self._weth,
                MAX_UINT,
                to,
            )
        else:
            withdraw = f"withdrawCollateral({_MARKET},uint256,address,address)"
            send(
                self.owner,
                self._blue,
                withdraw,
                self._params,
                self._position()[2],
                raw(self.owner),
                to,
            )

    def lend_out_ether(self) -> None:
        """Let another user borrow Aave's ether, so that no collateral can be withdrawn or sold."""
        send, user = partial(self.base.send, self._admin, self._pool), raw(self._admin)
        (cash,) = self.base.read(self._stage.weth.address, "balanceOf(address)", self._a_weth)
        cash -= ETHER // 10**6  # Aave lends no more than its aTokens, without accrued fees
        send("supply(address,uint256,address,uint16)", self._usdc, 10**9 * USD, user, 0)
        send("borrow(address,uint256,uint256,uint16,address)", self._weth, cash, 2, 0, user)

    def return_ether(self) -> None:
        """Let that user repay."""
        repay = "repay(address,uint256,uint256,address)"
        self.base.send(self._admin, self._pool, repay, self._weth, MAX_UINT, 2, raw(self._admin))

    def spend_funds(self) -> None:
        """Empty all places."""
        for place, (chain, token) in self._places.items():
            if units := chain.read(token, "balanceOf(address)", self.owner)[0]:
                self._spend(place, units)

    def add_funds(self, place: str, dollars: float) -> None:
        """Put USDC into a place."""
        chain, token = self._places[WALLET if place == VAULT else place]
        units, owner = int(dollars * USD), raw(self.owner)
        chain.send(self.owner, token, "mint(address,uint256)", owner, units)
        if place == VAULT:
            chain.send(self.owner, self.vault, "deposit(uint256,address)", units, owner)

    def withdraw_approvals(self) -> None:
        """Set the allowances of all funds to zero, as a tool that cleans up approvals does."""
        for chain, token in self._places.values():
            chain.send(self.owner, token, "approve(address,uint256)", self._protect, 0)

    def _spend(self, place: str, units: int) -> None:
        chain, token = self._places[place]
        chain.send(self.owner, token, "transfer(address,uint256)", self._admin, units)

    # The truth

    def _position(self) -> list[int]:
        return self.base.read(
            self._blue, "position(bytes32,address)", self._morpho.id, raw(self.owner)
        )

    def loan(self, venue: str) -> TrueLoan:
        read, owner = self.base.read, raw(self.owner)
        if venue == AAVE:
            ether = read(self._a_weth, "balanceOf(address)", owner)[0] / ETHER
            debt = read(self._pool, "getUserAccountData(address)", owner)[1] / E8
        else:
            _, shares, collateral = self._position()
            _, _, borrowed, all_shares, *_ = read(self._blue, "market(bytes32)", self._morpho.id)
            ether, debt = collateral / ETHER, shares * borrowed / max(all_shares, 1) / USD
        return TrueLoan(
            ether, debt, ether * self.price * THRESHOLDS[venue] / debt if debt else math.inf
        )

    def approved_deposit(self) -> float:
        """Return the dollars of ether at Aave that back no debt, and that `Protect` may take."""
        loan, pair = self.loan(AAVE), (raw(self.owner), self._protect)
        allowed = self.base.read(self._a_weth, "allowance(address,address)", *pair)[0] / ETHER
        return 0 if loan.debt else min(loan.ether, allowed) * self.price

    def funds(self, place: str, *, approved: bool = False) -> float:
        """Return the dollars in a place, or the part that `Protect` may take. A share is $1."""
        (chain, token), owner = self._places[place], raw(self.owner)
        units = chain.read(token, "balanceOf(address)", owner)[0]
        if approved:
            units = min(
                units, chain.read(token, "allowance(address,address)", owner, self._protect)[0]
            )
        return units / USD
