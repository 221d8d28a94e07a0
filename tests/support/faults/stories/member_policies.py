"""The member of `member.py` fills an order, hedges its own position, or reduces it.

No account becomes liquidatable, so only a refusal for good judges what the member shows.
"""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial

import trio

from keeper.common.abi import word
from keeper.common.units import PPM
from keeper.contracts import encode_call
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.devnet.traders import USD
from keeper.network.deploy.creation import Arguments
from keeper.settings import config, keys
from tests.support.faults import clock
from tests.support.faults.stories.member import MARKET, _hex
from tests.support.faults.stories.member_funds import WithoutLiquidation
from tests.support.faults.story import Truth
from tests.support.faults.world import World

FUNDS = 50_000 * USD
AMOUNT = 1_000 * USD
FEE = 20 * USD
ORDER_LIFE_S = 3_600
ROUND_S = 5
LEAST_KEPT_PPM = 650_000
"""One sale leaves more than this share of the position, and two leave less."""
_RECIPIENT = bytes([0x71]) * 20
_MINT = "mint(address,uint256)"


class Filling(WithoutLiquidation):
    """A user orders USDC on the hub, and the member wins the auction and delivers it."""

    outside_s = 10.0
    own_sites = ("network/runners/filling/", "transactions/")

    async def join(self, world: World, stack: AsyncExitStack) -> None:
        """Give the member its policy."""
        self._cluster.policies = {"filling": "filling"}
        await super().join(world, stack)

    async def warm_up(self, world: World) -> None:
        """Give the member its funds."""
        await super().warm_up(world)
        world.chains[0].send(self._admin, self._token(0), _MINT, self._account, FUNDS)
        await trio.sleep(ROUND_S)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Open the order on the venue's chain."""
        hub, origin = self._cluster.contracts
        settler = origin.contract("Intents")
        terms = OrderTerms(
            origin.tokens[0].address,
            AMOUNT + FEE,
            word(hub.tokens[0].address),
            AMOUNT,
            word(_RECIPIENT),
            bytes(32),
            hub.id,
            word(hub.contract("Intents") or b""),
        )
        order = OnchainOrder(int(clock.now()) + ORDER_LIFE_S, terms.encode())
        fields = order.fill_deadline, order.order_data_type, order.order_data
        send = partial(world.chains[1].send, _hex(self._admin))
        send(self._token(1), _MINT, self._admin, terms.input_amount)
        send(self._token(1), "approve(address,uint256)", settler, terms.input_amount)
        send(settler, encode_call("Intents", "open", fields))

    def truth(self, world: World) -> Truth:
        """Read the USDC of the member and of the recipient."""
        paid = FUNDS - self._balance(world, 0, self._account)
        unsafe = f"${paid / USD:,.0f} was paid for one order" if paid > AMOUNT else ""
        return Truth(self._balance(world, 0, _RECIPIENT) >= AMOUNT, unsafe=unsafe)


class _OwnPosition(WithoutLiquidation):
    """The first trader is the member itself, and a price move makes its policy sell a part."""

    policy: str
    price_ppm: int
    """The price after the incident, relative to the one before."""

    def settings(self) -> str:
        """Return the lines of the policy's section."""
        raise NotImplementedError

    async def join(self, world: World, stack: AsyncExitStack) -> None:
        """Give the member its policy."""
        cluster = self._cluster
        cluster.policies = {self.policy: self.policy}
        await super().join(world, stack)
        member = keys.load_from_config(config.load(world.machine.home))
        account = cluster.spec.account(member.address)
        own = replace(
            self._traders[0], secret=member.operator, owner=member.address, account=account
        )
        self._traders[0] = own
        world.machine.configure(f"[policy.{self.policy}]\n{self.settings()}")
        self.outside_s = Arguments.of(cluster.contracts[1]).order_delay_s + 3 * ROUND_S

    async def warm_up(self, world: World) -> None:
        """Deposit the member's collateral, and open the positions."""
        hub = self._cluster.contracts[0]
        own = self._traders[0]
        deposit = encode_call(
            "Vault", "deposit_for", own.account, hub.tokens[0].address, own.on_hub
        )
        send = partial(world.chains[0].send, _hex(self._admin))
        send(self._token(0), _MINT, self._admin, own.on_hub)
        send(self._token(0), "approve(address,uint256)", hub.vault, own.on_hub)
        send(hub.vault, deposit)
        await super().warm_up(world)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Move the price, and publish the rounds that price the member's order."""
        self._fell = True
        self._prices[MARKET] = self._prices[MARKET] * self.price_ppm // PPM
        while not self.truth(world).done:
            self._publish(world)
            await trio.sleep(ROUND_S)

    def truth(self, world: World) -> Truth:
        """Read the member's position."""
        kept_ppm = self._positions(world)[0] * PPM // self._sizes[0]
        is_right = (LEAST_KEPT_PPM if self._fell else PPM) <= kept_ppm <= PPM
        unsafe = "" if is_right else f"the position has {kept_ppm / PPM:.0%} of its size"
        return Truth(kept_ppm < PPM, unsafe=unsafe)


class Hedging(_OwnPosition):
    """A rise takes the long of $72,000 above 85 % of the band, and the hedge returns to 60 %."""

    policy = "hedging"
    price_ppm = 1_040_000
    own_sites = ("network/runners/hedging/", "network/runners/orders", "transactions/broadcaster")

    def settings(self) -> str:
        """Return the band."""
        return f"band = {86_000 * USD}"


class Deleverage(_OwnPosition):
    """A fall takes the health factor below the policy's limit, which is far above 1."""

    policy = "deleverage"
    price_ppm = 960_000
    own_sites = ("network/runners/deleverage", "network/runners/orders", "transactions/broadcaster")

    def settings(self) -> str:
        """Return the account and its levels."""
        account = _hex(self._traders[0].account)
        return f'accounts = ["{account}"]\nstart_ppm = 1_950_000\ntarget_ppm = 2_100_000'
