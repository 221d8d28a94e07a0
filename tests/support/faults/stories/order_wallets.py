"""A borrower grants and ends orders on the wallet page, with a Safe, or from printed requests."""

from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import replace

from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE
from tests.support.faults.owner import SafeWallet
from tests.support.faults.stories.owner_commands import AAVE, OwnerCommands, Step
from tests.support.faults.story import Truth
from tests.support.faults.world import World
from tests.support.guard.orders import deploy_protect
from tests.support.protocols.lending import USD
from tests.support.protocols.safe import deploy_safe


class OrderPage(OwnerCommands):
    """The page has the wallet deploy `Protect`, approve, sign and send gas."""

    lasts_s = 12.0

    async def steps(self) -> Sequence[Step]:
        """Set up the orders with one command."""
        return [Step(("add", self.owner, AAVE, *self.browser), lambda _: self.lack_of_orders(1))]


class OrderSignature(OwnerCommands):
    """The command prints its requests, and is repeated with `--signature`."""

    lasts_s = 10.0

    async def steps(self) -> Sequence[Step]:
        """Print, and then pass the signatures of the last printed requests."""
        add = "add", self.owner, AAVE, "--funds=base:USDC"

        def signed() -> Sequence[str]:
            return [*add, *(f"--signature={one}" for one in self.wallet.signatures)]

        return [Step(add, prints=True), Step(signed, lambda _: self.lack_of_orders(1))]


class SafeOrders(OwnerCommands):
    """The borrower is a Safe on Base. Its address has USDC on Arbitrum, where it does not exist."""

    chain_names, lasts_s = ("base", "arbitrum"), 24.0
    true_denial = "does not exist on Arbitrum"

    async def deploy(self, stack: AsyncExitStack) -> None:
        """Deploy the Safe and `Protect`, and open the Safe's loan."""
        harness = self.stage.harnesses[BASE]
        self.owner = (await deploy_safe(harness, (2, 3))).address
        await super().deploy(stack)
        await self.stage.usdc[ARBITRUM].tx("mint", self.owner, 20_000 * USD)
        await deploy_protect(harness)

    async def steps(self) -> Sequence[Step]:
        """Let the command choose the funds, which must be those on Base alone."""
        self.wallet = self._safe = SafeWallet(self.owner, b"", self.chains)
        return [Step(("add", self.owner, AAVE, *self.browser), lambda _: self.lack_of_orders(1))]

    async def background(self, world: World) -> None:
        """Let the Safe's other owners confirm."""
        await self._safe.confirm()

    def truth(self, world: World) -> Truth:
        """Also check the Safe's transactions."""
        for call, count in Counter(self._safe.executed).items():
            if count > 1 or not call.endswith(f" {BASE}"):
                return Truth(False, unsafe=f"the Safe has sent {call} {count} times")
        return super().truth(world)


class AbsentSafe(SafeOrders):
    """The borrower names the funds on Arbitrum. No fault may let the command accept them."""

    lasts_s = 5.0

    async def steps(self) -> Sequence[Step]:
        """Expect the refusal."""
        await super().steps()
        return [Step(("add", self.owner, AAVE, "--funds=arbitrum:USDC"), refusal=self.true_denial)]

    def truth(self, world: World) -> Truth:
        """Count any request to the Safe as unsafe."""
        truth = super().truth(world)
        return replace(truth, unsafe="the Safe has transactions") if self._safe.executed else truth


class PrintedRevocation(OwnerCommands):
    """The home's orders are revoked, and the owner has signed newer ones in another home."""

    lasts_s = 5.0

    async def steps(self) -> Sequence[Step]:
        """Print the revocation, which must end the newer orders."""
        add, other = ("add", self.owner, AAVE, self.key), self.home.with_name("other")
        await self.guard(*add)
        await self.create_home(other)
        await self.guard("revoke", self.owner, self.key, f"--home={other}")
        await self.guard(*add, f"--home={other}")
        newer = self.orders(other)
        return [Step(("revoke", self.owner), lambda _: self.lack_of_revocation(newer), prints=True)]
