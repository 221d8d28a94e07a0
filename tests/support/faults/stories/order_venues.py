"""A borrower signs the orders that only one venue has: a deposit, or a sale at Morpho Blue."""

import json
from collections.abc import Sequence
from contextlib import AsyncExitStack

from keeper.devnet.hyperliquid import forwarder
from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.guard.orders.model import BridgeOrder, ProtectionOrder, Source
from tests.support.chains.base_arbitrum_chains import ARBITRUM
from tests.support.faults import clock
from tests.support.faults.services import Service
from tests.support.faults.stories.hedges import SIZE, _kind_at_hyperliquid
from tests.support.faults.stories.loans import raw
from tests.support.faults.stories.order_commands import OrderSearch
from tests.support.faults.stories.order_deposits import MARGIN, SAVINGS
from tests.support.faults.stories.order_options import UnwindCommands
from tests.support.faults.stories.owner_commands import OwnerCommands, Step
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.protocols.lending import USD


def _reply(status: int, answer: object) -> HttpReply:
    return json_reply(answer, status)


def _circle(request: HttpRequest) -> HttpReply:
    return _reply(*forwarder.fees(f"{request.path}?{request.query}"))


class HyperliquidCommands(OwnerCommands):
    """The owner has a short on Hyperliquid, and USDC on Arbitrum."""

    chain_names, lasts_s = ("base", "arbitrum"), 12.0

    async def deploy(self, stack: AsyncExitStack) -> None:
        """Open the short instead of a loan. `Protect` is not deployed."""
        harness, usdc = self.stage.harnesses[ARBITRUM], self.stage.usdc[ARBITRUM]
        await usdc.tx("mint", self.owner, SAVINGS * USD)
        self._messenger = (await harness.deploy_own("DevHookMessenger", usdc.address)).address
        self._exchange = StandInExchange(clock.now)
        self._exchange.deposit(self.owner.lower(), MARGIN)
        self._exchange.open(self.owner.lower(), "ETH", -SIZE)

    def _hyperliquid(self, request: HttpRequest) -> HttpReply:
        return _reply(*self._exchange.handle(request.path, json.loads(request.body)))

    async def steps(self) -> Sequence[Step]:
        """Guard the account, and sign its deposit order with the owner's key."""
        world, usdc = self.world, self.stage.usdc[ARBITRUM].address
        url = world.add_service(Service("hyperliquid", self._hyperliquid, _kind_at_hyperliquid))
        circle = world.add_service(Service("forwarding", _circle))
        world.machine.configure(
            f'[exchanges.hyperliquid]\nurl = "{url}"\ntestnet = true\ncctp_service = "{circle}"\n'
            f"[exchanges.hyperliquid.deposits.{ARBITRUM}]\ndomain = 3\n"
            f'messenger = "{self._messenger}"\ntoken = "{usdc}"'
        )
        words = "add", self.owner, "--venue=hyperliquid", self.key
        return [Step(words, lambda _: self.lack_of_orders(1) or self._lack_of_deposit())]

    def _lack_of_deposit(self) -> str:
        order = self.orders()[0].order
        is_deposit = isinstance(order, BridgeOrder) and raw(self.owner) in order.hook
        return "" if is_deposit else "the order does not deposit into the owner's account"


class MorphoSaleCommands(OrderSearch, UnwindCommands):
    """The borrower lets the guard sell the collateral of the loan at Morpho on Uniswap."""

    chain_names, lasts_s, keeper_sends = ("base",), 14.0, 1

    async def steps(self) -> Sequence[Step]:
        """Deploy `Protect`, authorize it at Morpho, and sign with the owner's key."""
        venue = f"--venue=morpho_blue@base/{self.market}"
        words = "add", self.owner, venue, self.key, "--sell=WETH"
        return [Step(words, lambda _: self.lack_of_orders(1) or self._lack_of_sale())]

    def _lack_of_sale(self) -> str:
        order = self.orders()[0].order
        is_at_morpho = isinstance(order, ProtectionOrder) and order.loan.is_morpho
        sells = order.terms.funds.source is Source.COLLATERAL
        return "" if is_at_morpho and sells else "the order sells no collateral at Morpho"
