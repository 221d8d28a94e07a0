"""A borrower signs sales and unwind orders, copies orders, and removes a loan."""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any

from keeper.devnet.protocols.uniswap import deploy_uniswap
from keeper.guard.setup.context import GuardContext
from keeper.guard.unwind.order import SignedOrder
from keeper.venues.deployments import section_of
from tests.support.chains.base_arbitrum_chains import BASE
from tests.support.faults.stories.owner_commands import AAVE, OwnerCommands, Step
from tests.support.pages.browser_wallet import signer
from tests.support.protocols.lending import CACHE, ETHER, USD


class UnwindCommands(OwnerCommands):
    """The borrower signs a printed unwind order, for which the keeper deploys the contract."""

    lasts_s, keeper_sends = 10.0, 1

    async def deploy(self, stack: AsyncExitStack) -> None:
        """Also deploy Uniswap v3, with its router and quoter at their addresses on Base."""
        await super().deploy(stack)
        stage, section = self.stage, section_of("aave_v3@base")
        harness = stage.harnesses[BASE]
        dex = await deploy_uniswap(harness, stage.weth.address, CACHE)
        await dex.add_pool((stage.weth, stage.usdc[BASE]), (3_000 * ETHER, 6_000_000 * USD))
        await harness.copy_to(dex.router02, section["router"])
        await harness.copy_to(dex.quoter, section["quoter"])

    async def steps(self) -> Sequence[Step]:
        """Begin with a guarded loan, whose keeper has gas."""
        await self.guard("add", self.owner, AAVE, self.key)
        self._order = "order", self.owner, "--collateral=WETH", "--debt=USDC", "--below=auto"
        self._signed: Sequence[str] = ()

        def sign(text: str) -> str:
            self._signed = self.with_signatures(self.printed())
            return ""

        return [
            Step(self._order, sign, prints=True),
            Step(lambda: self._signed, lambda _: "" if self.unwind() else "no order is stored"),
        ]

    def with_signatures(self, printed: Any) -> Sequence[str]:
        """Return the command that passes the signatures of a printed order."""
        order, permit = (
            signer(self.wallet.key)(printed[name]).hex() for name in ("order", "permit")
        )
        return (
            *self._order,
            f"--until={printed['until']}",
            f"--signature={order}",
            f"--permit={permit}",
        )

    def unwind(self) -> SignedOrder | None:
        with self.store() as store:
            return next(iter(store.orders().values()), None)


class UnwindPage(UnwindCommands):
    """The borrower signs the unwind order and its permit on the wallet page."""

    lasts_s = 6.0

    async def steps(self) -> Sequence[Step]:
        """Sign in the browser."""
        *_, last = await super().steps()
        return [Step((*self._order, *self.browser), last.lack)]


class OrderRemoval(UnwindCommands):
    """The loan has a protection order and an unwind order, which `remove` must cancel."""

    lasts_s = 5.0

    async def steps(self) -> Sequence[Step]:
        """Remove the loan with the owner's key."""
        await super().steps()
        self.output = await self.guard(*self._order)
        await self.guard(*self.with_signatures(self.printed()))
        earlier, unwind = self.orders(), self.unwind()
        assert unwind is not None

        def lack(text: str) -> str:
            with self.store() as store:
                if store.guarded_accounts():
                    return "the loan is still guarded"
            helper = "0x" + unwind.helper.hex()
            (nonce,) = self.chains[BASE].read(helper, "nonces(address)", self.owner)
            is_valid = nonce <= unwind.order.nonce
            return self.lack_of_cancellation(earlier) or "the unwind order is valid" * is_valid

        return [Step(("remove", self.owner, self.key), lack)]


class OrderSales(UnwindCommands):
    """The borrower signs a stop loss, and lets the keeper add its own ether as collateral."""

    async def steps(self) -> Sequence[Step]:
        """Sign with the owner's key."""
        words = "add", self.owner, AAVE, self.key, "--stop-loss=1700", "--keeper-funds=ETH"
        return [Step(words, lambda _: self.lack_of_orders(2))]


class OrderCopies(OwnerCommands):
    """This keeper takes the orders that another has exported, and rehearses a rescue with them."""

    lasts_s = 6.0

    async def steps(self) -> Sequence[Step]:
        """Sign in the other home, for any executor."""
        other, file = self.home.with_name("other"), self.home.with_name("orders.json")
        await self.create_home(other)
        await self.guard("add", self.owner, AAVE, self.key, "--executor=anyone", f"--home={other}")
        self.chains[BASE].send(self.owner, f"0x{GuardContext(self.home).address.hex()}", wei=ETHER)
        file.write_text(await self.guard("export", self.owner, f"--home={other}"))
        return [
            Step(("add", self.owner, f"--orders={file}"), lambda _: self.lack_of_orders(1)),
            Step(("rehearse", self.owner, "--json")),
        ]
