"""The set-ups of a guard for a loan on Base."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import ClassVar

import trio

from keeper.devnet.contract_harness import MAX_UINT
from tests.support.faults.defaults.home_user import AMPLE, HomeUser
from tests.support.faults.defaults.user import CALM_PRICE, Holdings, Options, SetUp, Step
from tests.support.faults.lives.free_plan import FreePlanEndpoint
from tests.support.faults.lives.market import (
    AAVE,
    MORPHO,
    REMOTE,
    THRESHOLDS,
    VAULT,
    WALLET,
    BorrowersMarket,
)
from tests.support.faults.owner import Wallet
from tests.support.faults.stories.loans import raw
from tests.support.faults.world import World
from tests.support.protocols.lending import ETHER, USD

FUNDS = 250_000
"""The dollars that the borrower has beside the loan."""
VENUE_NAMES = {AAVE: "aave_v3@base", MORPHO: "morpho_blue@base"}


class Market(BorrowersMarket):
    """The world of a borrower's lives, without its keeper."""

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Also keep the story's own node from starting."""
        await super().build(world, stack)
        world.machine.program = trio.sleep_forever
        self.weth, self.usdc = "0x" + self._weth.hex(), "0x" + self._usdc.hex()
        self.places, self.stage = self._places, self._stage
        self.morpho_market = "0x" + self._morpho.id.hex()

    def liquidate(self, venue: str) -> None:
        """Let a rival repay as much of the owner's loan as the venue allows."""
        send, owner = partial(self.base.send, self._admin), raw(self.owner)
        if venue == AAVE:
            call = "liquidationCall(address,address,address,uint256,bool)"
            send(self._pool, call, self._weth, self._usdc, owner, MAX_UINT, False)
        else:
            market = "(address,address,address,address,uint256)"
            call = f"liquidate({market},address,uint256,uint256,bytes)"
            send(self._blue, call, self._params, owner, 0, self._position()[1], b"")


class Borrower(HomeUser):
    """Has free plans for both chains. A rival liquidates the loan in the block of the price."""

    story = Market
    market: Market
    venue = AAVE
    experts: ClassVar[Sequence[Options]] = (
        {"init": "--mode live", "guard add": AMPLE, "guard order": "--below auto"},
        {
            "init": "--mode live",
            "guard add": f"{AMPLE} --floor 1.135 --target 1.6",
            "guard order": "--below 1.13 --above 1.3",
        },
    )

    async def open_position(self) -> None:
        market, world = self.market, self.world
        self.wallet = Wallet(market.owner, market.key, {one.id: one for one in world.chains})
        (key := self.folder / "owner.key").touch(0o600)
        key.write_text(market.key.hex())
        self.variables |= {
            "BASE_RPC": world.add_service(FreePlanEndpoint("base", market.base)),
            "ARBITRUM_RPC": world.add_service(FreePlanEndpoint("arbitrum", market.arbitrum)),
            "PAID_RPC": world.add_endpoint("paid", market.base),
            "OWNER": market.owner,
            "KEY": str(key),
            "VAULT": market.vault,
            "VENUE": VENUE_NAMES[self.venue],
            "MARKET": market.morpho_market,
            "STOP": f"{1.125 * self.level:.0f}",
        }
        await self.open_loan()

    async def open_loan(self) -> None:
        """Borrow against as much ether as the level needs."""
        market, world = self.market, self.world
        market.supply(self.venue, self.size / THRESHOLDS[self.venue] / self.level)
        await world.next_blocks()
        market.borrow(self.venue, self.size)
        await world.next_blocks()
        assert not market.base.reverted

    def localize(self) -> None:
        """Use the stand-in for Circle, if the home has that bridge."""
        if "\nservice =" in (self.world.machine.home / "keeper.toml").read_text():
            self.market.stage.localize(self.world.machine.home)

    def set_price(self, dollars: float) -> None:
        self.market.set_price(dollars)
        if self.market.loan(self.venue).health < 1:
            self.market.liquidate(self.venue)

    def funds(self) -> Holdings:
        """Return the tokens and the gas. A share of the vault is a dollar."""
        market = self.market
        dollars = sum(self.units(*place) for place in market.places.values()) / USD
        ether = (self.units(market.base, market.weth) + self.gas_wei()) / ETHER
        return Holdings(dollars, ether)

    def holdings(self) -> Holdings:
        loan = self.market.loan(self.venue)
        return self.funds().plus(Holdings(-loan.debt, loan.ether))


class MorphoBorrower(Borrower):
    """The same at Morpho Blue."""

    venue = MORPHO


def has(place: str) -> Step:
    """Return the step in which the owner gets funds in a place."""

    async def add_funds(user: Borrower) -> None:
        user.market.add_funds(place, FUNDS)

    return add_funds


def sends(
    place: str, account: str = "guard", dollars: int = FUNDS
) -> Callable[[Borrower], Awaitable[None]]:
    """Return the step that funds one of the keeper's accounts on the chain of a place."""

    async def send_funds(user: Borrower) -> None:
        (chain, token), to = user.market.places[place], raw(await user.account(account))
        chain.send(user.market.owner, token, "mint(address,uint256)", to, dollars * USD)

    return send_funds


def on(home: str) -> Step:
    """Return the step to another machine. `$GUARD` is then the guard account of the last one."""

    async def move(user: Borrower) -> None:
        user.variables["GUARD"] = await user.account("guard")
        user.move_to(home)

    return move


def sends_ether(account: str) -> Step:
    """Return the step that sends gas on Base, where no command advises an amount."""

    async def send_gas(user: Borrower) -> None:
        user.market.base.send(user.market.owner, await user.account(account), wei=ETHER // 10)

    return send_gas


def gets_weth(account: str = "") -> Step:
    """Return the step that puts WETH into one of the keeper's accounts, or the owner's wallet."""

    async def mint(user: Borrower) -> None:
        market, units = user.market, FUNDS * ETHER // CALM_PRICE
        to = await user.account(account) if account else market.owner
        market.base.send(market.owner, market.weth, "mint(address,uint256)", to, units)

    return mint


INIT = "init --standalone --rpc base=$BASE_RPC --rpc arbitrum=$ARBITRUM_RPC"
PAID_INIT = "init --standalone --rpc base=$PAID_RPC"
ADD, SIGN = "guard add $OWNER", "guard add $OWNER --browser"
UNWIND = "guard order $OWNER --collateral WETH --debt USDC"
GAS = HomeUser.send_gas

SET_UPS = (
    # docs/tutorials/guard-a-position.md and docs/how-to/sign-orders.md
    SetUp("orders", Borrower, (has(WALLET), INIT, SIGN, "run")),
    SetUp("orders-bridge", Borrower, (has(REMOTE), INIT, SIGN, "run")),
    SetUp("orders-vault", Borrower, (has(VAULT), INIT, f"{SIGN} --funds base:$VAULT", "run")),
    SetUp("orders-collateral", Borrower, (gets_weth(), INIT, SIGN, "run")),
    SetUp("orders-morpho", MorphoBorrower, (has(WALLET), INIT, SIGN, "run")),
    SetUp("orders-key", Borrower, (has(WALLET), INIT, f"{ADD} --key $KEY", "run")),
    SetUp("orders-printed", Borrower, (has(WALLET), INIT, f"{ADD} --print", "run")),
    SetUp("sale", Borrower, (INIT, f"{SIGN} --sell WETH", "run")),
    SetUp("sale-morpho", MorphoBorrower, (INIT, f"{SIGN} --sell WETH", "run")),
    SetUp("stop-loss", Borrower, (INIT, f"{SIGN} --stop-loss $STOP", "run")),
    SetUp(
        "orders-published",
        Borrower,
        (
            *(has(WALLET), INIT, f"{SIGN} --publish"),
            *(on("server"), PAID_INIT, "guard serve --venue $VENUE", GAS),
            *("mode live", "run", on("home"), HomeUser.read_accounts),
        ),
    ),
    SetUp(
        "second-keeper",
        Borrower,
        (
            *(has(WALLET), INIT, sends_ether("guard")),
            *(on("first"), INIT, f"{SIGN} --executor $GUARD", "guard export $OWNER > $ORDERS"),
            *(on("home"), f"{ADD} --orders $ORDERS", "run"),
        ),
    ),
    # docs/how-to/guard.md
    SetUp("own-funds", Borrower, (INIT, ADD, sends(WALLET), GAS, "run")),
    SetUp("own-funds-bridge", Borrower, (INIT, ADD, sends(REMOTE), GAS, "run")),
    SetUp("own-funds-morpho", MorphoBorrower, (INIT, ADD, sends(WALLET), GAS, "run")),
    SetUp("own-funds-venue", Borrower, (INIT, f"{ADD} --venue $VENUE", sends(WALLET), GAS, "run")),
    SetUp(
        "own-funds-collateral",
        Borrower,
        (INIT, gets_weth("guard"), f"{ADD} --keeper-funds WETH", GAS, "run"),
    ),
    # docs/how-to/sign-orders.md
    SetUp("unwind", Borrower, (INIT, ADD, GAS, f"{UNWIND} --browser", "run")),
    SetUp("unwind-printed", Borrower, (INIT, ADD, GAS, UNWIND, "run")),
)
