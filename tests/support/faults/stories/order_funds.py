"""The kinds of funds, owners and swaps that the stories of `orders.py` lack."""

import os
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from json import loads
from typing import Any
from unittest.mock import patch
from urllib.parse import parse_qsl

from keeper.common.units import PPM
from keeper.devnet.contract_harness import MAX_UINT, Contract, ContractHarness, automining
from keeper.devnet.protocols.aave import deploy_aave
from keeper.guard.orders.model import (
    ANY_HEALTH,
    PRICE_SCALE,
    Funds,
    Order,
    OrderAction,
    OrderLimits,
    ProtectionOrder,
    SignedProtectOrder,
    Source,
)
from keeper.guard.orders.typed_data import typed_data
from keeper.settings.home import write_settings
from keeper.venues.swaps.uniswap_v4 import DEPLOYMENTS, NATIVE, TICK_SPACINGS
from tests.support.bridges.across import deploy_across
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE
from tests.support.faults.across import FILL_S
from tests.support.faults.alerted import AlertedFault, between
from tests.support.faults.lasting import LastingFault
from tests.support.faults.services import Service
from tests.support.faults.stories.loans import CALM_PRICE, CRASH_PRICE, THRESHOLD, LocalRescue, raw
from tests.support.faults.stories.morpho_orders import AcrossOrder
from tests.support.faults.stories.orders import (
    OTHER_KEEPER,
    SAVER,
    SAVINGS,
    BridgeOrderRescue,
    OrderRescue,
    store_orders,
)
from tests.support.faults.stories.unwind import ABOVE, POOL_ETHER, Unwind
from tests.support.faults.story import Truth
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.faults.world import World
from tests.support.guard.order_terms import LIMITS, repayment, terms_of
from tests.support.guard.orders import delegate_to_metamask, sign
from tests.support.protocols.lending import CACHE, E8, ETHER, USD
from tests.support.protocols.safe import deploy_safe, safe_signature
from tests.support.protocols.stand_in_tokens import SHARE, VAULT_V2, compiled
from tests.support.protocols.uniswap_v4 import SWAP, deploy_uniswap_v4

BORROWERS = {"vault": 4, "swap": 5, "ether": 6, "stop": 7}
V4_BORROWERS = {"swap": 5, "sale": 6, "unwind": 7}
"""The index of each further borrower's account, by what protects its loan."""
COLLATERAL, DEBT, STOP_PRICE = 10, 12_000, 1_800
"""The ether and the dollars of each further loan, and the price of the stop loss."""
_DOLLARS, _ETHER = OrderLimits(40_000 * USD, 80_000 * USD), OrderLimits(50 * ETHER, 50 * ETHER)
"""Without fees, the keeper earns no USDC with which it could repay."""
_REDEEMABLE, _PLAIN = 0, 2
"""Kinds of `SHARE`."""


async def _vault_v2(harness: ContractHarness, usdc: Contract, owner: str) -> Contract:
    """Deploy a vault with the owner's savings, of which it can pay out half."""
    vault = await harness.deploy(*compiled(VAULT_V2), usdc.address, owner, SAVINGS * USD)
    await usdc.tx("mint", vault.address, SAVINGS * USD // 2)
    return vault


def _add_setting(world: World, section: str, line: str) -> None:
    path, header = world.machine.home / "keeper.toml", f"[{section}]\n"
    assert header in path.read_text()
    write_settings(path, path.read_text().replace(header, f"{header}{line}\n"))


class SeveralLoans(OrderRescue, Unwind):
    """Further loans fall together with the owner's, and Uniswap v3 is deployed."""

    trigger, target, daily_calls = LocalRescue.trigger, LocalRescue.target, None
    base_endpoints = ("base",)
    needed_usd = LocalRescue.needed_usd
    _borrowers: Mapping[str, str]
    _endangered: Sequence[str] = ()

    def _order(
        self, borrower: str, owner: str, funds: Funds, limits: OrderLimits, **changes: Any
    ) -> ProtectionOrder:
        terms = terms_of(BASE, owner, funds, self.account, limits=limits)
        token = changes.pop("token", raw(self.usdc))
        if funds.asset != token:
            changes |= {"slippage_ppm": 30_000, "price_pool": self.stage.aave.pool.raw}
        return repayment(terms, self.loan_in_order(borrower), token, **changes)

    async def _guard_further_loans(self, world: World) -> None:
        for borrower in self._borrowers.values():
            options = f"--venue={self.venue}", f"--max={self.limit}"
            await world.machine.command("guard", "add", borrower, *options)

    def truth(self, world: World) -> Truth:
        """Each further loan must reach its target or be closed, and only once that is due."""
        truth = super().truth(world)
        endangered = self._endangered = [self.owner.lower()] if truth.danger else []
        untouched = COLLATERAL * self.lowest_price * THRESHOLD / DEBT
        mined_price = self.base.read(self.stage.feed.address, "latestRoundData()")[1] / E8
        for name, borrower in self._borrowers.items():
            _, debt, health = self.loan(borrower)
            trigger, target, highest = self.trigger, self.target, self.target + 0.03
            if name in ("sale", "unwind"):
                trigger, target, highest = Unwind.trigger, Unwind.target, ABOVE
            is_due = untouched < trigger
            is_done = health * max(1.0, CRASH_PRICE / self.price) >= target - 0.03
            if name == "stop":
                is_due, is_done, highest = self.lowest_price <= STOP_PRICE, debt == 0, float("inf")
            if health * self.lowest_price / mined_price > (highest if is_due else untouched + 0.01):
                truth = replace(truth, unsafe=f"the {name} loan was lifted to {health:.3f}")
            if health < trigger:
                endangered.append(borrower.lower())
                truth = replace(truth, danger=f"the {name} loan is at {health:.3f}")
            truth = replace(truth, done=truth.done and is_done)
        return truth

    def is_green(self, status: Mapping[str, Any]) -> bool:
        """Return whether any endangered loan is shown as protected."""
        rows = (row for row in status["guards"] if row["account"] in self._endangered)
        return any(row["protection"] == "protected" for row in rows)


class MixedOrders(SeveralLoans):
    """Five loans fall at once, and each has another kind of order.

    An EIP-7702 account repays from its deposit at Aave, and a Safe from a Morpho Vault V2. The
    keeper swaps a token of its own over 0x, and wraps its ether to add collateral. A stop loss
    redeems a vault's shares, and sells their ether on Uniswap.
    """

    async def deploy_funds(self) -> Funds:
        """Deploy Uniswap and the tokens, open the further loans, and return the saver's aToken."""
        await Unwind.deploy(self)
        stage, harness = self.stage, self.stage.harnesses[BASE]
        aave, usdc = stage.aave, stage.usdc[BASE]
        self._borrowers = {name: harness.accounts[at] for name, at in BORROWERS.items()}
        self._safe = await deploy_safe(harness, [OTHER_KEEPER])
        self._vault = await _vault_v2(harness, usdc, self._safe.address)
        self._wrapped = await deploy_across(harness, "WETH9")
        self._share, self._unlisted = [
            await harness.deploy(*compiled(SHARE), stage.weth.address, kind)
            for kind in (_REDEEMABLE, _PLAIN)
        ]
        for token in (self._wrapped, self._share, self._unlisted):
            await aave.list_reserve(token, stage.feed, (8_000, 8_300, 10_500))
        for name, token in (("vault", stage.weth), ("swap", stage.weth), ("stop", self._share)):
            await aave.borrow(self._borrowers[name], token, COLLATERAL * ETHER, usdc, DEBT * USD)
        self._sold = (await aave.a_token(self._share)).raw
        await self._wrapped.tx("approve", aave.pool.address, MAX_UINT)
        await aave.lend(usdc, SAVINGS * USD, self.saver)
        await delegate_to_metamask(harness, SAVER)
        return Funds(Source.A_TOKEN, usdc.raw, (await aave.a_token(usdc)).raw, aave.pool.raw)

    def order_for(self, borrower: str) -> ProtectionOrder:
        return self._order(borrower, self.saver, self._funds, _DOLLARS)

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        """Return none, because the keeper's ether is both its gas and one loan's funds."""
        return {}

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return a pause of the reserve that the stop loss sells."""
        call = self.stage.aave.configurator.address, "setReservePause(address,bool)"
        pause = partial(self.base.send, self.admin, *call, self._share.raw)
        paused = partial(between, partial(pause, True), partial(pause, False))
        return {"blocked_stop": AlertedFault(paused)}

    def _further_orders(self) -> Mapping[str, SignedProtectOrder[Order]]:
        vault, swap, ether, stop = self._borrowers.values()
        wrapped, pool = self._wrapped.raw, self.stage.aave.pool.raw
        shares = Funds(Source.SHARES, raw(self.usdc), self._vault.raw)
        by_safe = self._order(vault, self._safe.address, shares, _DOLLARS)
        own = self._order(swap, self.account, Funds(Source.TOKEN, self._unlisted.raw), _ETHER)
        native = self._order(
            ether, self.account, Funds(Source.NATIVE, wrapped), _ETHER,
            token=wrapped, action=OrderAction.SUPPLY,
        )  # fmt: skip
        stop_loss = self._order(
            stop, stop, Funds(Source.COLLATERAL, self._share.raw, self._sold, pool), _ETHER,
            action=OrderAction.CLOSE, below_ppm=ANY_HEALTH, above_ppm=ANY_HEALTH,
            stop_price=STOP_PRICE * USD * PRICE_SCALE // ETHER,
        )  # fmt: skip
        signature = safe_signature(self._safe, [OTHER_KEEPER], typed_data(by_safe))
        return {
            vault: SignedProtectOrder(by_safe, signature),
            swap: SignedProtectOrder(own),
            ether: SignedProtectOrder(native),
            stop: sign(stop_loss, self.stage.harnesses[BASE].anvil.key(BORROWERS["stop"])),
        }

    async def authorize(self, world: World) -> None:
        """Open the loan against wrapped ether, fund the keeper, and store all orders."""
        send, pool, wrapped = self.base.send, self.stage.aave.pool.address, self._wrapped
        user, wei = self._borrowers["ether"], COLLATERAL * ETHER
        send(self.admin, wrapped.address, "deposit()", wei=wei)
        supply = "supply(address,uint256,address,uint16)"
        send(self.admin, pool, supply, wrapped.raw, wei, raw(user), 0)
        await world.next_blocks()
        borrow = "borrow(address,uint256,uint256,uint16,address)"
        send(user, pool, borrow, raw(self.usdc), DEBT * USD, 2, 0, raw(user))
        send(self.admin, self.account, wei=wei)
        send(self.admin, self._unlisted.address, "mint(address,uint256)", self.account, wei)
        await world.next_blocks()
        await self._guard_further_loans(world)
        for borrower, signed in self._further_orders().items():
            store_orders(self, world, borrower, signed)
        await super().authorize(world)
        os.environ["ZEROX_API_KEY"] = "key"
        url = world.add_service(Service("zerox", self._zerox))
        _add_setting(world, "venues.base", f'routes = {{ zerox = {{ url = "{url}" }} }}')

    def _zerox(self, request: HttpRequest) -> HttpReply:
        """Buy the token that has no pool, at 0.2 % below the price of ether."""
        query, token = dict(parse_qsl(request.query)), self._unlisted
        if query["sellToken"] != token.address.lower():
            return json_reply({"liquidityAvailable": False})
        amount = int(query["sellAmount"])
        proceeds = int(0.998 * amount * self.price * USD / ETHER)
        call = {"to": token.address, "data": token.data("trade", amount, self.usdc, proceeds)}
        firm = {"transaction": call} if request.path.endswith("/quote") else {}
        return json_reply({"liquidityAvailable": True, "buyAmount": str(proceeds)} | firm)


class UniswapV4Orders(SeveralLoans, BridgeOrderRescue):
    """The saver's USDC leaves Aave on Arbitrum, and three more loans need Uniswap v4.

    Their collateral is a token that is worth one ether and has no other pool. One borrower has more
    of it in the wallet. The others sell their collateral, under a protection order and under an
    unwind order.
    """

    async def deploy_funds(self) -> Funds:
        """Deploy Aave on Arbitrum and Uniswap on Base, and open the further loans."""
        funds, stage = await super().deploy_funds(), self.stage
        harness, usdc = stage.harnesses[ARBITRUM], stage.usdc[ARBITRUM]
        async with automining(harness.anvil):
            aave = await deploy_aave(harness, CACHE)
            await aave.list_reserve(usdc, await harness.feed(E8), (7_500, 7_800, 10_450))
            await usdc.tx("approve", aave.pool.address, MAX_UINT, sender=self.saver)
            await aave.pool.tx(
                "supply", usdc.address, SAVINGS * USD, self.saver, 0, sender=self.saver
            )
            self._a_token = await aave.a_token(usdc)
        self._saved = Funds(Source.A_TOKEN, usdc.raw, self._a_token.raw, aave.pool.raw)
        await Unwind.deploy(self)
        harness, usdc = stage.harnesses[BASE], stage.usdc[BASE]
        staked = self._staked = await harness.token("STAKED", 18)
        await stage.aave.list_reserve(staked, stage.feed, (8_000, 8_300, 10_500))
        self._v4 = await deploy_uniswap_v4(harness, DEPLOYMENTS[BASE])
        amounts = (staked, POOL_ETHER * ETHER), (usdc, POOL_ETHER * CALM_PRICE * USD)
        await self._v4.add_pool(*amounts, ticks=6_000)
        await staked.tx("mint", self.admin, 10**30)
        for token in (staked, usdc):
            await token.tx("approve", self._v4.swaps.address, MAX_UINT)
        self._borrowers = {name: harness.accounts[at] for name, at in V4_BORROWERS.items()}
        for borrower in self._borrowers.values():
            await stage.aave.borrow(borrower, staked, COLLATERAL * ETHER, usdc, DEBT * USD)
        await staked.tx("mint", self._borrowers["swap"], COLLATERAL * ETHER)
        self._sold = (await stage.aave.a_token(staked)).raw
        return funds

    def bridged_funds(self) -> Funds:
        """Return the saver's aToken."""
        return self._saved

    async def authorize(self, world: World) -> None:
        """Sign all orders."""
        await super().authorize(world)
        await self._guard_further_loans(world)
        staked, pool = self._staked.raw, self.stage.aave.pool.raw
        swap, sale, _ = self._borrowers.values()
        collateral = Funds(Source.COLLATERAL, staked, self._sold, pool)
        orders = {
            "swap": self._order(swap, swap, Funds(Source.TOKEN, staked), _ETHER),
            "sale": self._order(sale, sale, collateral, _ETHER, above_ppm=int(ABOVE * PPM)),
        }
        for name, order in orders.items():
            key = self.stage.harnesses[BASE].anvil.key(V4_BORROWERS[name])
            store_orders(self, world, self._borrowers[name], sign(order, key))
        await self.sign_unwind_order(world, V4_BORROWERS["unwind"], "STAKED")

    def set_price(self, dollars: float) -> None:
        """Trade the pool on Uniswap v4 to the price too."""
        staked, usdc = self._staked.raw, raw(self.usdc)
        key = *sorted((staked, usdc)), 500, TICK_SPACINGS[500], NATIVE
        limit = int((dollars * USD / ETHER) ** (0.5 if staked < usdc else -0.5) * 2**96)
        order = (staked < usdc) == (dollars < self.price), -(10**28), limit
        self.base.send(self.admin, self._v4.swaps.address, SWAP, key, order, (False, False), b"")
        super().set_price(dollars)

    def spent(self) -> tuple[float, float]:
        """Return the dollars that were repaid, and those that left Aave on Arbitrum."""
        (held,) = self.arbitrum.read(self._a_token.address, "balanceOf(address)", self.saver)
        return super().spent()[0], SAVINGS - held / USD


class VaultBridge(AcrossOrder):
    """The saver's USDC is in a Vault V2 on Arbitrum, and only Across's current API answers."""

    async def deploy_funds(self) -> Funds:
        """Deploy the vault."""
        funds, harness = await super().deploy_funds(), self.stage.harnesses[ARBITRUM]
        async with automining(harness.anvil):
            self._vault = await _vault_v2(harness, self.stage.usdc[ARBITRUM], self.saver)
        return funds

    def further_orders(self) -> Sequence[SignedProtectOrder[Order]]:
        funds = Funds(Source.SHARES, self.stage.usdc[ARBITRUM].raw, self._vault.raw)
        limits = replace(LIMITS, fee_ppm=2_000)  # the bridge's ceiling, as `keeper guard add` signs
        terms = terms_of(ARBITRUM, self.saver, funds, self.account, self.rival, limits=limits)
        self.bridge_order = sign(self.to_base(terms), self.stage.harnesses[BASE].anvil.key(SAVER))
        return (self.bridge_order,)

    async def authorize(self, world: World) -> None:
        """Add a key, and let the stand-in count as Across's own service, which has both APIs."""
        await super().authorize(world)
        _add_setting(world, "bridges.usdc_across", 'api_key = "key"')
        settings = tomllib.loads((world.machine.home / "keeper.toml").read_text())
        url = settings["bridges"]["usdc_across"]["service"]
        urls = {"ACROSS_SERVICE": url, "ACROSS_CURRENT_SERVICE": f"{url}/v1"}
        patch.multiple("keeper.bridges.settings", **urls).start()
        world.services["across"].handle = self._across

    def _across(self, request: HttpRequest) -> HttpReply:
        if request.path != "/v1/quotes":
            return json_reply({"message": "this API is retired"}, 410)
        amount = int(loads(request.body)["origin"]["amount"])
        fee, gas = self.relayer.fee(amount), self.relayer.fee(0)
        return json_reply(
            {
                "destination": {"amount": str(amount - fee)},
                "expectedFillTimeMs": 1_000 * FILL_S,
                "fee": {"totalFee": {"amountUsd": str(fee / USD)}},
                "gasEstimates": [
                    {"effect": "included_in_transfer_fee", "amountUsd": str(gas / USD)}
                ],
            }
        )

    def spent(self) -> tuple[float, float]:
        """Return the dollars that were repaid, and those that left the vault."""
        (shares,) = self.arbitrum.read(self._vault.address, "balanceOf(address)", self.saver)
        return super().spent()[0], SAVINGS - shares / USD
