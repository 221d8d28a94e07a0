"""The set-ups of a guard for hedged pairs and margin accounts.

The leg that the price's move endangers has only the margin that its level needs. A short meets the
mirror image of the crash.
"""

import re
from contextlib import AsyncExitStack
from decimal import Decimal

import trio

from keeper.devnet.exchanges.ledger import KEY_FILE
from keeper.devnet.hyperliquid.exchange import StandInExchange
from tests.support.exchanges.binance import StandInBinance
from tests.support.faults import clock
from tests.support.faults.defaults.home_user import AMPLE, HomeUser
from tests.support.faults.defaults.loans import ADD, GAS, INIT, UNWIND, Borrower
from tests.support.faults.defaults.user import CALM_PRICE, CLOSES, RECOVERY, Holdings, SetUp
from tests.support.faults.owner import Wallet
from tests.support.faults.stories.hedges import serve_exchange, serve_hyperliquid
from tests.support.faults.stories.loans import raw
from tests.support.faults.stories.order_deposits import SAVINGS, OrderDeposit
from tests.support.faults.world import World
from tests.support.protocols.lending import ETHER, USD

RESERVE = 0.1
"""The share of a leg's value that the tutorial advises as the reserve."""
WITH_RECOVERY = CLOSES + RECOVERY
"""While the price is beyond the level, a liquidation looks like a well-timed exit."""
AMPLE_MARGIN = 0.5
"""The margin of the winning leg, as a share of its value."""


def _margin(ether: float, level: float, rate: Decimal) -> int:
    """Return the dollars with which a position is liquidated at a price."""
    return round(ether * (abs(CALM_PRICE - level) + float(rate) * level))


def _mirrored(dollars: float) -> float:
    return CALM_PRICE**2 / dollars


def _at_hyperliquid(venue: StandInExchange) -> Holdings:
    """Return the sum of all accounts, with each position as ether that was bought for dollars."""
    traders = venue.traders.values()
    ether = sum(held.size for trader in traders for held in trader.positions.values())
    equity = sum(venue.cross(trader, "")[0] for trader in traders)
    return Holdings(float(equity - ether * venue.markets["ETH"].mark), float(ether))


class Hedger(Borrower):
    """The loan's ether is hedged by a short on Hyperliquid."""

    keeps_exposure, closes = True, WITH_RECOVERY
    experts = (
        {"guard add": AMPLE, "guard pair": "--grace 0 --band 200"},
        {"guard add": AMPLE, "guard pair": "--one-sided"},
    )

    async def open_position(self) -> None:
        self.hyperliquid, self.trader = StandInExchange(clock.now), self.market.owner.lower()
        await super().open_position()
        self.open_legs()

    def open_legs(self) -> None:
        """Open the positions at the exchanges."""
        self.open_short(self.market.loan(self.venue).ether)

    def open_short(self, ether: float) -> None:
        venue, level = self.hyperliquid, self.price_of(self.level)
        margin = _margin(ether, level, venue.markets["ETH"].rate)
        venue.deposit(self.trader, margin if level > CALM_PRICE else int(AMPLE_MARGIN * self.size))
        venue.open(self.trader, "ETH", -round(Decimal(ether), 2))

    def localize(self) -> None:
        """Also use the stand-in for Hyperliquid."""
        super().localize()
        url = serve_hyperliquid(self.world, self.hyperliquid, "hyperliquid")
        self.world.machine.configure(f'[exchanges.hyperliquid]\nurl = "{url}"\ntestnet = true')

    def set_price(self, dollars: float) -> None:
        super().set_price(dollars)
        self.hyperliquid.set_mark("ETH", round(Decimal(dollars), 2))

    def holdings(self) -> Holdings:
        return super().holdings().plus(_at_hyperliquid(self.hyperliquid))

    async def send_reserve(self) -> None:
        """Send the reserve to the guard's account on Hyperliquid."""
        address = re.findall(r"funds at\W+(0x\w{40})", self.printed)[0]
        self.hyperliquid.deposit(address.lower(), int(RESERVE * self.size))


class RallyHedger(Hedger):
    """The same pair, with an endangered short."""

    def price_of(self, dollars: float) -> float:
        return _mirrored(dollars)


class ExchangeHedger(Hedger):
    """The long is a perpetual at Binance, whose spot wallet holds the reserve."""

    async def open_loan(self) -> None:
        """Open none."""

    def open_legs(self) -> None:
        long = self.long = StandInBinance(clock.now)
        long.open("ETH", ether := self.size // CALM_PRICE)
        rate = long.cross(long.maintenance) / self.size
        long.cash = Decimal(_margin(ether, self.level, rate))
        long.wallet["USDT"] = Decimal(int(RESERVE * self.size))
        self.open_short(ether)

    def localize(self) -> None:
        """Also write the API key and its section."""
        super().localize()
        machine, url = self.world.machine, serve_exchange(self.world, self.long, "binance")
        (key := machine.home / "binance.toml").touch(0o600)
        key.write_text(KEY_FILE)
        machine.configure(f'[exchanges.binance]\nurl = "{url}"\napi_key_file = "{key.name}"')

    def set_price(self, dollars: float) -> None:
        for venue in (self.long, self.hyperliquid):
            venue.set_mark("ETH", round(Decimal(dollars), 2))

    def holdings(self) -> Holdings:
        long, ether = self.long, self.long.size("ETH")
        dollars = long.equity + long.wallet["USDT"] - ether * long.price("ETH")
        return _at_hyperliquid(self.hyperliquid).plus(Holdings(float(dollars), float(ether)))


class RallyExchangeHedger(ExchangeHedger, RallyHedger):
    """The same pair, with an endangered short."""


class Deposits(OrderDeposit):
    """The world in which USDC on Arbitrum can reach Hyperliquid, without its keeper."""

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Also keep the story's own node from starting."""
        await super().build(world, stack)
        world.machine.program = trio.sleep_forever

    def _in_bridge(self) -> bool:
        return self._dollars(self.messenger) > 0


class ShortSeller(HomeUser):
    """Has the story's short on Hyperliquid and its savings on Arbitrum, and no hedge."""

    story = Deposits
    market: Deposits
    size, keeps_exposure = 100_000, True
    closes = WITH_RECOVERY
    experts = ({"init": "--mode live", "guard add": f"--max {SAVINGS}"},)

    async def open_position(self) -> None:
        """Give the short the margin that the level needs."""
        market, venue = self.market, self.market.exchange
        key = bytes.fromhex(self.folder.with_name("owner.key").read_text())
        self.wallet = Wallet(market.owner, key, {market.chain.id: market.chain})
        url = self.world.add_endpoint("arbitrum", market.chain)
        self.variables |= {"ARBITRUM_RPC": url, "OWNER": market.owner}
        margin = _margin(self.size / CALM_PRICE, _mirrored(self.level), venue.markets["ETH"].rate)
        venue.traders[market.owner.lower()].cash[""] = Decimal(margin)

    def localize(self) -> None:
        """Use the story's stand-ins for Hyperliquid and Circle."""
        settings = self.story_settings
        self.world.machine.configure(settings[settings.rindex("[exchanges.hyperliquid]") :])

    def price_of(self, dollars: float) -> float:
        return _mirrored(dollars)

    def set_price(self, dollars: float) -> None:
        self.market.exchange.set_mark("ETH", round(Decimal(dollars), 2))

    def holdings(self) -> Holdings:
        dollars = self.units(self.market.chain, self.market.usdc) / USD
        return _at_hyperliquid(self.market.exchange).plus(Holdings(dollars, self.gas_wei() / ETHER))

    async def send_savings(self) -> None:
        transfer = "transfer(address,uint256)", raw(await self.account("guard")), SAVINGS * USD
        self.market.chain.send(self.market.owner, self.market.usdc, *transfer)


_SHORT = f"{ADD} --venue hyperliquid"
_KEY = "guard key hyperliquid --json"
_LOAN_PAIR = (
    *(INIT, _SHORT, f"{ADD} --venue $VENUE", Hedger.send_reserve, _KEY),
    *("guard pair $VENUE:ETH hyperliquid:ETH", GAS, "mode live"),
    *(f"{UNWIND} --venue $VENUE --hedge", "run"),
)
_EXCHANGE_PAIR = (
    *("init --standalone", _SHORT, f"{ADD} --venue binance", Hedger.send_reserve, _KEY),
    *("guard pair hyperliquid:ETH binance:ETH", "mode live", "run"),
)
_ARBITRUM = "init --standalone --rpc arbitrum=$ARBITRUM_RPC"

SET_UPS = (
    # docs/tutorials/guard-a-hedged-position.md
    SetUp("loan-pair", Hedger, _LOAN_PAIR),
    SetUp("loan-pair-rally", RallyHedger, _LOAN_PAIR),
    # docs/how-to/guard-derivatives.md
    SetUp("exchange-pair", ExchangeHedger, _EXCHANGE_PAIR),
    SetUp("exchange-pair-rally", RallyExchangeHedger, _EXCHANGE_PAIR),
    SetUp(
        "margin",
        ShortSeller,
        (_ARBITRUM, _SHORT, ShortSeller.send_savings, GAS, "mode live", "run"),
    ),
    # docs/how-to/sign-orders.md
    SetUp("margin-orders", ShortSeller, (_ARBITRUM, f"{_SHORT} --browser", "run")),
)
