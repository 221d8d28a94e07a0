"""A borrower finds loans and funds, and signs, renews and revokes orders with a key file."""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from unittest.mock import patch

from keeper.guard.orders import reads
from keeper.guard.orders.model import ProtectionOrder
from keeper.guard.orders.typed_data import digest
from keeper.venues import morpho_api
from keeper.venues.deployments import section_of
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE
from tests.support.faults import clock
from tests.support.faults.services import Service
from tests.support.faults.stories.owner_commands import OwnerCommands, Step
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.guard.orders import deploy_stata
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.morpho_lists import morpho_lists
from tests.support.protocols.stand_in_tokens import VAULT_V2, compiled

LOANS = 2
_FUNDS = ("on Base: $7,000", "on Base: $5,000", "USDC on Arbitrum One: $9,000")


def _query_kind(request: HttpRequest) -> str:
    return "markets" if b"markets(" in request.body else "vaults"


class OrderSearch(OwnerCommands):
    """The borrower has loans at Aave and Morpho, and funds on both chains.

    Morpho's API lists one vault, and a `Deposit` event shows the other.
    """

    chain_names: tuple[str, ...] = ("base", "arbitrum")
    lasts_s, keeper_sends = 8.0, LOANS
    lists_markets = True
    """If Morpho's API does not, the `Borrow` events must show them."""

    async def deploy(self, stack: AsyncExitStack) -> None:
        """Open both loans, and deposit into the vaults. `Protect` is not deployed."""
        await super().deploy(stack)
        stage, owner = self.stage, self.owner
        harness, usdc = stage.harnesses[BASE], stage.usdc[BASE]
        blue = section_of("morpho_blue@base")["blue"]
        morpho = await deploy_morpho(harness, usdc, stage.weth, 80_000 * USD, CACHE, at=blue)
        await morpho.price(ETHER, 2_000 * USD)
        await morpho.borrow(owner, 5 * ETHER, 4_000 * USD)
        used = await deploy_stata(stage.aave, usdc)
        await usdc.tx("approve", used.address, 8_000 * USD, sender=owner)
        await used.tx("deposit", 7_000 * USD + USD // 10, owner, sender=owner)
        listed = await harness.deploy(*compiled(VAULT_V2), usdc.address, owner, 5_000 * USD)
        await stage.usdc[ARBITRUM].tx("mint", owner, 9_000 * USD)
        self.market, self.vault, self._listed = f"0x{morpho.id.hex()}", used.address, listed.address
        api = self.world.add_service(Service("morpho-api", self._morpho_api, _query_kind))
        stack.enter_context(patch.object(morpho_api, "MORPHO_API", api))

    def _morpho_api(self, request: HttpRequest) -> HttpReply:
        if _query_kind(request) == "markets" and not self.lists_markets:
            return json_reply({}, 503)
        return json_reply(morpho_lists([bytes.fromhex(self.market[2:])], [self._listed]))

    async def steps(self) -> Sequence[Step]:
        """Guard the loans, and list the funds."""

        def lack(text: str) -> str:
            with self.store() as store:
                loans = len(store.guarded_accounts())
            missing = [funds for funds in _FUNDS if funds not in text]
            is_whole = loans == LOANS and not missing
            return "" if is_whole else f"{loans} loans are guarded, and the funds lack {missing}"

        return [Step(("add", self.owner, "--json"), lack)]


class OrderCommands(OrderSearch):
    """Each loan gets a published protection order and a bridge order."""

    lasts_s, lists_markets = 24.0, False

    async def steps(self) -> Sequence[Step]:
        """Deploy `Protect`, approve, sign and publish with one command."""
        words = "add", self.owner, "--json", self.key, "--funds=arbitrum:USDC", "--publish"
        return [Step(words, lambda _: self.lack_of_orders(2 * LOANS) or self._unpublished())]

    def _unpublished(self) -> str:
        query = {"fromBlock": "earliest", "topics": ["0x" + reads.PUBLISHED.hex()]}
        logs = self.chains[BASE].logs(query, self.chains[BASE].number_at(clock.now()))
        orders = [one.order for one in self.orders() if isinstance(one.order, ProtectionOrder)]
        missing = {f"0x{digest(one).hex()}" for one in orders} - {log["topics"][2] for log in logs}
        return "an order is not published" if missing else ""


class OrderRenewal(OrderSearch):
    """An order for a vault's shares replaces the orders on both chains."""

    lasts_s, lists_markets = 18.0, False

    async def steps(self) -> Sequence[Step]:
        """Renew the orders of both loans."""
        add = "add", self.owner, "--json", self.key
        await self.guard(*add, "--funds=arbitrum:USDC")
        earlier = self.orders()

        def lack(text: str) -> str:
            return self.lack_of_orders(LOANS) or self.lack_of_cancellation(earlier)

        return [Step((*add, f"--funds=base:{self.vault}"), lack)]


class OrderRevocation(OrderSearch):
    """The borrower has a sale at Morpho, and orders for funds on both chains."""

    async def steps(self) -> Sequence[Step]:
        """Revoke them all."""
        morpho = f"--venue=morpho_blue@base/{self.market}"
        await self.guard(
            "add", self.owner, morpho, self.key, "--funds=arbitrum:USDC", "--sell=WETH"
        )
        earlier = self.orders()

        def lack(text: str) -> str:
            return self.lack_of_orders(0) or self.lack_of_revocation(earlier)

        return [Step(("revoke", self.owner, self.key), lack)]
