"""All that is known of a pool and of its near borrowers at one block, read in three round trips.

1  health and debts of everybody looked at, prices            nobody near? that was all
   and, where these prices can have brought others below one, theirs
2  terms of all reserves now, own funds, what can be lent; which reserves the near ones use
3  their balances and eModes; meanwhile, what their collateral would bring
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from keeper.chain.port import BlockRef, Chain, Header
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol_text
from keeper.venues import close_contract
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3.health_bounds import HealthBounds
from keeper.venues.collateral_sales import Pair, Sales
from keeper.venues.port import READS, WATCH_PPM, gas_of, outputs, together
from keeper.venues.tokens import balance_read
from keeper.venues.uniswap_v3 import Asset
from policies import api

MOST = 64
"""Accounts read whole in one block: no dust crowds the others out."""
FALLEN = 4 * READS
"""People beyond those of the block who are asked for as prices moved, the largest debts first; more
wait for the next block: endpoints refuse too many requests, and just then none may fail."""


@dataclass(frozen=True, slots=True)
class Borrower:
    """One user near liquidation: what he holds and owes, and the terms that hold for him."""

    user: bytes
    standing: aave_v3.UserStanding
    legs: tuple[Leg, ...]
    terms: Mapping[bytes, tuple[int, int]]
    """Collateral ─▶ (threshold, bonus) in ppm, those of his eMode where they count."""

    @property
    def is_ill(self) -> bool:
        """Whether he can be liquidated."""
        return self.standing.health_ppm < PPM

    def size(self, kind: LegKind, asset: bytes) -> int:
        """Return what he holds or owes of an asset."""
        return sum(leg.size for leg in self.legs if (leg.kind, leg.market) == (kind, asset))


@dataclass(frozen=True, slots=True)
class PoolState:
    """A pool at one block.

    Args:
        market: its reserves as they are now.
        prices: asset → 10**-8 USD, 0 where there is none.
        gas: what gas costs.
        standings: everybody looked at.
        funds: asset → what the keeper has.
        free: asset → what Morpho lends for nothing.
        premium_ppm: what the pool asks for a loan.
        helper: whether `Close` is on the chain.
        near: user → borrower, for the `MOST` most pressing below a health of 1.2.
        depth: what collateral of the ill would bring.
        unlisted: whether somebody near uses a reserve that `market` does not know.
        present: what those assets cost on the chain whose price here is only foretold.
    """

    market: aave_v3.AaveDeployment
    prices: Mapping[bytes, int]
    gas: api.Gas
    standings: Mapping[bytes, aave_v3.UserStanding]
    funds: Mapping[bytes, int] = field(default_factory=dict)
    free: Mapping[bytes, int] = field(default_factory=dict)
    premium_ppm: int = 0
    helper: bool = False
    near: Mapping[bytes, Borrower] = field(default_factory=dict)
    depth: tuple[api.Depth, ...] = ()
    unlisted: bool = False
    present: Mapping[bytes, int] = field(default_factory=dict)

    def sure(self, name: bytes) -> int:
        """Return the price that may be counted on when something is paid in an asset."""
        return min(self.prices[name], self.present.get(name, self.prices[name]))

    def asset(self, name: bytes) -> Asset:
        """Return a reserve as a sale needs it."""
        one = self.market.reserve(name)
        return Asset(one.token, one.decimals, self.prices[name])

    def worth(self, name: bytes, size: int) -> int:
        """Return what a size costs in 10**-8 USD."""
        unit: int = 10 ** self.market.reserve(name).decimals
        return size * self.prices[name] // unit

    def standing(self, who: Borrower) -> aave_v3.UserStanding:
        """Return how somebody stands at these prices, reckoned as the pool does."""
        held = backing = owed = 0
        for leg in who.legs:
            worth = self.worth(leg.market, leg.size)
            if leg.kind is LegKind.DEBT:
                owed += worth
            elif leg.kind is LegKind.COLLATERAL:
                held += worth
                backing += worth * who.terms[leg.market][0]
        return aave_v3.UserStanding(held, owed, backing // owed if owed else 2**62)


class PoolReader:
    """Reads a pool's book.

    Args:
        chain: where it is.
        keeper: whose funds are read.
        coin: asset whose price is the native coin's.
        sales: quotes what collateral would bring; None where it is kept.
        morpho: Morpho Blue, or empty.
    """

    def __init__(
        self, chain: Chain, keeper: bytes, coin: bytes, sales: Sales | None, morpho: bytes
    ) -> None:
        self._chain, self._keeper, self._coin = chain, keeper, coin
        self._sales, self._morpho = sales, morpho
        self._falls = HealthBounds(())

    async def read(
        self, market: aave_v3.AaveDeployment, users: Sequence[bytes], head: Header
    ) -> PoolState:
        """Return the book at a block.

        Raises:
            RemoteFault: the chain cannot be asked.
            ValueError: a contract answers something else than its ABI says.
        """
        places = sorted(reserve.place for reserve in market.reserves)
        if self._falls.places != places:
            self._falls = HealthBounds(places)
        prices = aave_v3.price_reads(market)
        turn = [user for user in users if not self._falls.near(user)]
        uses = [aave_v3.use_reads(market, user)[0] for user in turn]
        people = [aave_v3.account_data_read(market, user) for user in users]
        found, gas = list[bytes](), list[api.Gas]()

        async def everybody() -> None:
            found.extend(await outputs(self._chain, [*prices, *people, *uses], head.ref))

        async def price_gas() -> None:
            gas.append(await gas_of(self._chain, 0))

        await together([everybody, price_gas])
        dollars = aave_v3.prices_of(market, found[: len(prices)])
        cut = len(prices) + len(people)
        standings = _standings(users, found[len(prices) : cut])
        used = {
            user: aave_v3.used_of(data)
            for user, data in zip(turn, found[cut:], strict=True)
            if data
        }
        worth = {reserve.place: dollars[reserve.asset] for reserve in market.reserves}
        self._falls.note(standings, used, worth)
        fallen = self._falls.fallen(worth, FALLEN)
        if fallen:
            asked = [aave_v3.account_data_read(market, user) for user in fallen]
            more = _standings(fallen, await outputs(self._chain, asked, head.ref))
            self._falls.note(more, {}, worth)
            standings |= more
        priced = api.Gas(gas[0].chain, gas[0].price_wei, dollars[self._coin])
        book = PoolState(market, dollars, priced, standings)
        near = {user: one for user, one in standings.items() if one.health_ppm < WATCH_PPM}
        if not near:
            return book
        return await self._whole(book, most_pressing(near), head)

    async def ahead(self, book: PoolState, prices: Mapping[bytes, int], at: BlockRef) -> PoolState:
        """Return a book as if some prices were others; near are only those who fall ill by them.

        What is spent counts at the dearer of its two prices, and what is earned at the cheaper
        (`PoolState.sure`): a false one makes no bid cost more than it brings.

        Raises:
            RemoteFault: the chain cannot be asked.
            ValueError: a price is not half to twice the present one: it is something else's.
        """
        for asset, price in prices.items():
            now = book.prices.get(asset, 0)
            if not now <= 2 * price <= 4 * now:
                raise ValueError(f"{symbol_text(asset)} costs {now}, and its feed tells {price}")
        changed = {**book.prices, **prices}
        coin = max(book.gas.coin_price, changed[self._coin])
        gas = api.Gas(book.gas.chain, book.gas.price_wei, coin)
        own = dict.fromkeys(book.funds, 0)  # they are another account's than the one that bids
        present = {asset: book.prices[asset] for asset in prices}
        book = replace(book, prices=changed, present=present, gas=gas, funds=own, depth=())
        then = {
            user: replace(who, standing=book.standing(who))
            for user, who in book.near.items()
            if not who.is_ill
        }
        ill = {user: who for user, who in then.items() if who.is_ill}
        if not ill or self._sales is None:
            return replace(book, near={})
        largest: dict[Pair, int] = {}
        for who in ill.values():
            for debt in (leg.market for leg in who.legs if leg.kind is LegKind.DEBT):
                for asset in who.terms:
                    size = who.size(LegKind.COLLATERAL, asset)
                    largest[asset, debt] = max(largest.get((asset, debt), 0), size)
        assets = {reserve.asset: book.asset(reserve.asset) for reserve in book.market.reserves}
        return replace(book, near=ill, depth=await self._sales.depth(largest, assets, at))

    async def _whole(
        self, book: PoolState, near: Mapping[bytes, aave_v3.UserStanding], head: Header
    ) -> PoolState:
        reserves = book.market.reserves
        state = aave_v3.state_reads(book.market)
        funds = [
            balance_read(reserve.token, owner)
            for owner in (self._keeper, self._morpho)
            for reserve in reserves
            if owner
        ]
        rest = [close_contract.helper_read(), aave_v3.premium_read(book.market)]
        uses = [read for user in near for read in aave_v3.use_reads(book.market, user)]
        found = iter(await outputs(self._chain, [*state, *funds, *rest, *uses], head.ref))
        market = aave_v3.state_of(book.market, [next(found) for _ in state], head.timestamp)
        own, free = (
            {reserve.asset: aave_v3.number(next(found)) for reserve in reserves} if owner else {}
            for owner in (self._keeper, self._morpho)
        )
        helper, premium = bool(next(found)), aave_v3.premium_of(next(found))
        used, modes = [], []
        for _ in near:
            used.append(aave_v3.used_of(next(found)))
            modes.append(aave_v3.mode_of(next(found)))
        known = sum(1 << reserve.place for reserve in reserves)
        book = replace(
            book,
            market=market,
            funds=own,
            free=free,
            premium_ppm=premium,
            helper=helper,
            unlisted=any(use.places & ~known for use in used),
        )
        people: dict[bytes, Borrower] = {}
        curves: list[api.Depth] = []

        async def balances() -> None:
            people.update(await self._people(market, near, used, modes, head.ref))

        async def depth() -> None:
            if self._sales is not None:
                largest = _largest(book, near.values(), used)
                assets = {reserve.asset: book.asset(reserve.asset) for reserve in market.reserves}
                curves.extend(await self._sales.depth(largest, assets, head.ref))

        await together([balances, depth])
        return replace(book, near=people, depth=tuple(curves))

    async def _people(
        self,
        market: aave_v3.AaveDeployment,
        near: Mapping[bytes, aave_v3.UserStanding],
        used: Sequence[aave_v3.Used],
        modes: Sequence[int],
        at: BlockRef,
    ) -> dict[bytes, Borrower]:
        parts = [market.within(use.places) for use in used]
        reads = [aave_v3.account_reads(part, user) for part, user in zip(parts, near, strict=True)]
        wanted = sorted({mode for mode in modes if mode})
        shapes = [read for mode in wanted for read in aave_v3.category_reads(market, mode)]
        balances = [read for row in reads for read in row]
        found = iter(await outputs(self._chain, [*shapes, *balances], at))
        categories = {
            mode: aave_v3.category_of(market, mode, (next(found), next(found))) for mode in wanted
        }
        people = {}
        for (user, standing), part, mode in zip(near.items(), parts, modes, strict=True):
            legs = aave_v3.legs_of(part, [next(found) for _ in part.reserves])
            legs.sort(key=lambda leg: leg.key)
            terms = aave_v3.terms_of(part, legs, categories.get(mode))
            people[user] = Borrower(user, standing, tuple(legs), terms)
        return people


def most_pressing(near: Mapping[bytes, aave_v3.UserStanding]) -> dict[bytes, aave_v3.UserStanding]:
    """Return whom to read whole: the ill first, by what can be closed.

    A bad debt has nothing left that covers it. It stays for ever, and nobody is paid to close it.
    """

    def key(user: bytes) -> tuple[bool, int]:
        one = near[user]
        return one.health_ppm >= PPM, -min(one.owed, one.held)

    return {user: near[user] for user in sorted(near, key=key)[:MOST]}


def _standings(users: Sequence[bytes], found: Sequence[bytes]) -> dict[bytes, aave_v3.UserStanding]:
    """Return who answered, with how he stands."""
    pairs = zip(users, found, strict=True)
    return {user: aave_v3.standing_of(data) for user, data in pairs if data}


def _largest(
    book: PoolState, standings: Iterable[aave_v3.UserStanding], used: Sequence[aave_v3.Used]
) -> dict[Pair, int]:
    """Return (collateral, debt) → the most that one of the ill may have to sell.

    The balances are being read meanwhile: nobody holds more of one than of all together.
    """
    largest: dict[Pair, int] = {}
    for standing, uses in zip(standings, used, strict=True):
        if standing.health_ppm >= PPM:
            continue
        debts = [
            reserve
            for reserve in book.market.within(uses.debts).reserves
            if book.prices[reserve.asset]
        ]
        for reserve in book.market.within(uses.pledged).reserves:
            price = book.prices[reserve.asset]
            size = standing.held * 10**reserve.decimals // price if price else 0
            for debt in debts:
                pair = reserve.asset, debt.asset
                largest[pair] = max(largest.get(pair, 0), size)
    return largest
