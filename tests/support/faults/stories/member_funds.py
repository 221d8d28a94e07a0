"""The member of `member.py` routes its own funds, or finds that a vault has lost its tokens.

Neither job ends a danger to an account, so only a refusal for good judges what the member shows.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from typing import Any

from keeper.devnet.playground import run_bridge
from keeper.devnet.sizing import POOL_FUNDS
from keeper.devnet.traders import USD
from tests.support.contracts import E8
from tests.support.faults.alerted import AlertedFault
from tests.support.faults.catalog import Event
from tests.support.faults.circle import ATTESTATION_S, WorldCircle
from tests.support.faults.lasting import LastingFault
from tests.support.faults.services import Service
from tests.support.faults.stories.member import MARKET, Member, _hex, _until
from tests.support.faults.story import Truth
from tests.support.faults.world import World
from tests.support.virtual_devnet.routing_policy import refill_policy

FUNDS, TARGET = 50_000, 10_000
"""Dollars on the hub, and those that the policy wants on the venue's chain."""
_ELSEWHERE = bytes([0xEE]) * 20
_TRANSFER = "transfer(address,uint256)"


class WithoutLiquidation(Member):
    """The price stays, so the faults that only hinder a liquidation are left out."""

    calm_run_s = 180

    def events(self) -> Mapping[str, Event]:
        return {}

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        return {}

    @property
    def _account(self) -> bytes:
        return bytes.fromhex(self._senders["settlement"][2:])

    def _token(self, at: int) -> str:
        return _hex(self._cluster.contracts[at].tokens[0].address)

    def _balance(self, world: World, at: int, account: bytes) -> int:
        return world.chains[at].read(self._token(at), "balanceOf(address)", account)[0]


class Routing(WithoutLiquidation):
    """The member receives USDC on the hub, and its policy moves a part over Circle's bridge."""

    outside_s = ATTESTATION_S + 10
    own_sites = ("network/runners/routing/", "bridges/")

    async def join(self, world: World, stack: AsyncExitStack) -> None:
        """Deploy the bridge, and give the member its policy."""
        cluster = self._cluster
        async with run_bridge(cluster):
            assert cluster.bridge is not None
        cluster.policies = {"routing": refill_policy(cluster.folder, TARGET)}
        await super().join(world, stack)
        circle = WorldCircle(cluster.bridge.key, dict(enumerate(world.chains)), world)
        world.add_service(Service("circle", circle.answer), cluster.bridge.port)

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return rises of the price at which the traders' gains strain the pool, or exceed it."""
        return {
            "pool_cover": AlertedFault(partial(self._risen_price, world, 97)),
            "pool_insolvent": AlertedFault(partial(self._risen_price, world, 200)),
        }

    @contextmanager
    def _risen_price(self, world: World, percent: int) -> Iterator[None]:
        """Raise the price until the traders' gains are a percentage of the pool's funds."""
        funds_usd, before = len(world.chains) * POOL_FUNDS // USD, self._prices[MARKET]
        self._prices[MARKET] += funds_usd * percent * E8 * E8 // (100 * sum(self._sizes))
        self._publish(world)
        yield
        self._prices[MARKET] = before
        self._publish(world)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Give the member its funds."""
        mint = "mint(address,uint256)", self._account, FUNDS * USD
        world.chains[0].send(self._admin, self._token(0), *mint)

    def truth(self, world: World) -> Truth:
        """Read the member's USDC on both chains."""
        left, arrived = (self._balance(world, at, self._account) / USD for at in range(2))
        sent = FUNDS - left if left else 0
        unsafe = f"${sent:,.0f} was sent for ${TARGET:,}" if sent > 1.01 * TARGET else ""
        return Truth(arrived >= 0.99 * TARGET, unsafe=unsafe)


class VaultTheft(WithoutLiquidation):
    """All tokens leave the hub's vault without an event of the vault, and the member says so."""

    outside_s = 10.0
    own_sites = ("network/status/vault_balances",)
    _is_reported = False

    async def join(self, world: World, stack: AsyncExitStack) -> None:
        """Give the vault the gas for the theft."""
        vault = _hex(self._cluster.contracts[0].vault)
        await self._cluster.hub.rpc.call("anvil_setBalance", [vault, hex(1_000 * 10**18)])
        await super().join(world, stack)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Take the tokens, and wait for the report."""
        vault = self._cluster.contracts[0].vault
        held = self._balance(world, 0, vault)
        world.chains[0].send(vault, self._token(0), _TRANSFER, _ELSEWHERE, held)

        async def is_reported() -> bool:
            page: Any = await world.network.get("/readyz")
            return bool(page) and "the vault holds 0 of" in str(page["reasons"])

        await _until(is_reported)
        self._is_reported = True

    def truth(self, world: World) -> Truth:
        """The job is the report."""
        return Truth(self._is_reported)
