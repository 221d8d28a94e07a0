"""Connect the copied loans and orders with the prices and the balances on the forks."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from math import floor

from keeper.bridges import known
from keeper.bridges.settings import bridges_of_home
from keeper.common.formatting import short
from keeper.common.hex_input import read_address
from keeper.common.units import USD, ChainId
from keeper.devnet.drill.guard.crash import Crash
from keeper.devnet.drill.guard.fork import KeylessFork
from keeper.devnet.drill.guard.holdings import ForkHoldings, Units, WatchedBalance
from keeper.devnet.drill.guard.home import CopiedHome
from keeper.devnet.drill.guard.prices import ForkPrices
from keeper.guard.orders.model import Order, ProtectionOrder, Source
from keeper.guard.orders.reads import price_of, price_read
from keeper.guard.rescue import GuardedAccount
from keeper.venues.loans.configured import Markets
from keeper.venues.loans.market import read_outputs, read_position
from keeper.venues.loans.position import REPAID_PPM, Position, find_token


class ForkMarket:
    """The loans of a copied home, read apart from its keeper. Call `load`, `begin`, then `move`."""

    def __init__(
        self, home: CopiedHome, forks: Mapping[ChainId, KeylessFork], owner: bytes
    ) -> None:
        self.home, self.forks, self._owner = home, forks, owner
        self.holdings = ForkHoldings(forks, set())
        self.start: dict[GuardedAccount, Position] = {}
        """The loans before the crash."""
        self.held_at_start = Units()
        self.crash, self.fall_ppm = Crash({}, {}), 0
        self._prices = ForkPrices(forks, self.crash)
        self._clients = {chain: fork.client() for chain, fork in forks.items()}
        self._native_prices: dict[str, int] = {}
        self._oracles: dict[ChainId, set[bytes]] = defaultdict(set)
        self._swaps: dict[str, set[bytes]] = defaultdict(set)
        """The tokens that may be swapped, by the section of their venue."""
        self._stops: list[tuple[GuardedAccount, ProtectionOrder]] = []

    async def load(self) -> None:
        """Read the loans, and find the oracles and the balances that their rescues depend on."""
        with self.home.open_database() as store:
            accounts = store.guarded_accounts()
            signed = store.signed_orders()
            unwinds = store.orders()
        markets = Markets(self.home.settings, self._clients)
        for account in accounts:
            position = await read_position(market := markets.get(account.venue), account.owner)
            if not position.debts:
                continue
            self.start[account], chain = position, position.chain
            self._native_prices[_native_symbol(chain)] = market.native_price
            self._oracles[chain].add(read_address(self.home.venue(account.venue)["oracle"]))
            orders = [one.order for one in signed.get(account.key, ())]
            self.holdings.balances.update(self._balances(position, orders))
            section = account.venue.partition("/")[0]
            if unwind := unwinds.get(account.key):
                self._swaps[section] |= {unwind.order.collateral, unwind.order.debt}
            for order in orders:
                if isinstance(order, ProtectionOrder) and order.swaps:
                    self._swaps[section] |= {order.terms.funds.asset, order.token}
                    if order.stop_price:
                        self._stops.append((account, order))
                    if any(order.price_pool):
                        self._oracles[chain].add(await self._oracle_of(chain, order.price_pool))
        await self.holdings.load_assets(self.start.values(), self._oracles)
        self.held_at_start = await self.holdings.read(list(self.start.values()))

    async def _oracle_of(self, chain: ChainId, pool: bytes) -> bytes:
        provider = await self.forks[chain].view(pool, "ADDRESSES_PROVIDER()")
        return (await self.forks[chain].view(provider[12:], "getPriceOracle()"))[12:]

    def _balances(self, position: Position, orders: Sequence[Order]) -> Iterator[WatchedBalance]:
        tokens = {(position.chain, part.token) for part in (*position.debts, *position.collaterals)}
        for bridge in bridges_of_home(self.home.settings):
            tokens |= {(one.origin, bridge.tokens(one)[0]) for one in bridge.crossings()}
        for terms in (order.terms for order in orders if order.terms.chain in self.forks):
            tokens.add((terms.chain, (funds := terms.funds).asset))
            if funds.source in (Source.A_TOKEN, Source.SHARES):
                is_vault = funds.source is Source.SHARES
                yield WatchedBalance(terms.chain, terms.owner, funds.share, funds.asset, is_vault)
        for holder in {position.owner, self.home.address, *(one.terms.owner for one in orders)}:
            yield from (WatchedBalance(chain, holder, token, token) for chain, token in tokens)

    async def begin(self, crash: Crash) -> None:
        """Take over the prices that a crash moves."""
        self.crash, self._prices = crash, ForkPrices(self.forks, crash)
        for chain, oracles in self._oracles.items():
            tokens = [token for place, token in self.holdings.assets if place == chain]
            for oracle in oracles:
                await self._prices.add_oracle(chain, oracle, tokens)
        for account, position in self.start.items():
            if market_id := bytes.fromhex(account.venue.partition("/0x")[2]):
                blue = read_address(self.home.venue(account.venue)["blue"])
                await self._prices.add_market(position.chain, blue, market_id)
        for section, swapped in self._swaps.items():
            if "router" in (row := self.home.settings.venues[section]):
                await self._prices.add_pools(row["chain"], read_address(row["router"]), swapped)

    async def move(self, fall_ppm: int) -> None:
        """Go to a point of the crash."""
        self.fall_ppm = fall_ppm
        await self._prices.move(fall_ppm)

    async def positions(self) -> list[Position]:
        """Return the loans now, in the order of `start`."""
        markets = Markets(self.home.settings, self._clients)  # new ones have no cached holdings
        return [await read_position(markets.get(one.venue), one.owner) for one in self.start]

    async def due_stops(self) -> set[GuardedAccount]:
        """Return the loans that are at the price of a stop loss and still have what it sells."""
        due = set()
        positions = (
            dict(zip(self.start, await self.positions(), strict=True)) if self._stops else {}
        )
        for account, order in self._stops:
            position = positions[account]
            (price,) = await read_outputs(self._clients[position.chain], [price_read(order)])
            sold = find_token(position.collaterals, order.terms.funds.asset)
            debt = find_token(position.debts, order.token)
            if (
                0 < price_of(price) <= order.stop_price
                and position.health_ppm < min(order.below_ppm, REPAID_PPM)
                and all(part and part.value >= USD for part in (sold, debt))
            ):
                due.add(account)
        return due

    def name_of(self, account: GuardedAccount) -> str:
        """Return a loan's name, with its address if that is not the rehearsed one."""
        place = self.start[account].place
        return place if account.owner == self._owner else f"{place} of {short(account.owner)}"

    def native_value(self, chain: ChainId, wei: int) -> int:
        """Return the µUSD that some of a native token is worth now; 0 if no loan's venue knows."""
        price = self._native_prices.get(symbol := _native_symbol(chain), 0)
        return floor(wei * price * self.crash.factor(symbol, self.fall_ppm)) // 10**20

    def gas_in_token(self, chain: ChainId, token: bytes, gas: int) -> int:
        """Return the units of a token that some gas costs now."""
        asset = self.holdings.assets.get((chain, token))
        wei = gas * self.forks[chain].anvil.base_fee
        return asset.units(self.native_value(chain, wei)) if asset else 0

    def prices_text(self) -> str:
        """Return the present price of each token that the crash moves against a loan."""
        texts = {}
        for move in filter(None, (position.liquidating_move for position in self.start.values())):
            factor = self.crash.factor(move.token.symbol, self.fall_ppm)
            factor /= self.crash.factor(move.against.symbol if move.against else "", self.fall_ppm)
            price = move.price_text(floor(move.token.price * factor))
            texts[move.token.symbol] = f"{price} ({float(100 * (factor - 1)):+.1f} %)"
        return ", ".join(texts.values())


def _native_symbol(chain: ChainId) -> str:
    return known.native_symbol(chain) or "ETH"
