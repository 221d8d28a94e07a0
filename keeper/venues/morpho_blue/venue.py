"""All markets of Morpho Blue on one chain, as a policy meets them.

    1  positions looked at, their markets' sums and prices, dollars of the loans' tokens
    2  interest since then; what the collateral of the ill would bring at Uniswap      ─▶ view
    steps ─▶ `Close`: Morpho gives the collateral first, it is sold, the debt is taken

A person here is a market and an address, as the same address may borrow in many. A liquidator needs
no funds and no loan; without `Close` on the chain nothing is done, and the status says so.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from keeper.chain.port import BlockRef, Chain, Header, Log, Receipt
from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.plan import Step
from keeper.common.units import PPM, symbol
from keeper.contracts.port import Call
from keeper.transactions.profit import NATIVE, Coin, Price
from keeper.venues import close_contract
from keeper.venues.collateral_sales import Sales
from keeper.venues.morpho_blue import calls
from keeper.venues.port import (
    WATCH_PPM,
    Near,
    OpenTasks,
    Whole,
    counted,
    gas_of,
    named,
    outputs,
    seed_of,
    together,
)
from keeper.venues.tokens import Names, price_read
from keeper.venues.uniswap_v3 import Asset
from policies import api
from policies.api import Account, MarketView, Task, Term, Wide

MOST = 64
"""Positions shown in one block, the ill with the largest debts first."""
GAS = 230_000
"""Of a liquidation with its sale, as measured."""


@dataclass(frozen=True, slots=True)
class _Borrower:
    """One position, with its market and the market's state."""

    market: calls.MorphoMarketParams
    pool: calls.Pool
    position: calls.MorphoPosition
    user: bytes
    account: bytes
    loan: bytes
    pledged: bytes
    """Names of its two tokens; the collateral's is its market's own, as each has its own price."""

    @property
    def health_ppm(self) -> int:
        return self.position.health_ppm(self.market, self.pool)

    @property
    def owed(self) -> int:
        return self.pool.owed(self.position.shares)


class MorphoVenue:
    """Morpho Blue on one chain.

    Args:
        chain: where it is.
        blue: its contract.
        oracle: an AaveOracle, which tells what the loans' tokens and the coin cost in dollars.
        coin: the wrapped native coin.
        sales: sells what was seized.
        keeper: address that is paid.
    """

    def __init__(
        self, chain: Chain, blue: bytes, oracle: bytes, coin: bytes, sales: Sales, keeper: bytes
    ) -> None:
        self.chain, self._blue, self._oracle, self._coin = chain, blue, oracle, coin
        self._sales, self._keeper, self._names = sales, keeper, Names(chain)
        self._markets: dict[bytes, calls.MorphoMarketParams] = {}
        self._dollars: dict[bytes, int] = {}
        self._near: dict[bytes, _Borrower] = {}
        self._tasks = OpenTasks(blue)
        self._gas_cost = 0
        self.near: tuple[Near, ...] = ()
        self.shadow, self.lacks, self._helper = False, "", False
        self.refused = ""

    @property
    def addresses(self) -> tuple[bytes, ...]:
        """The one contract."""
        return (self._blue,)

    @property
    def topics(self) -> tuple[bytes, ...]:
        """Whoever owes has borrowed."""
        return (calls.BORROW,)

    @property
    def allowances(self) -> tuple[tuple[bytes, bytes, int], ...]:
        """None: no own token is spent."""
        return ()

    @property
    def coins(self) -> Mapping[Coin, Price]:
        """Prices of the loans' tokens and of gas."""
        chain = self.chain.id
        found: dict[Coin, Price] = {
            (chain, token): Price(price, self._names.decimals(token))
            for token, price in self._dollars.items()
            if price and token in self._names
        }
        found[chain, NATIVE] = Price(self._dollars.get(self._coin, 0), 18)
        return found

    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return who borrowed where."""
        return calls.borrowers(logs)

    async def view(self, users: Sequence[bytes], head: Header) -> MarketView:
        """Return positions below a health of 1.2 with their tasks."""
        at, gas = head.ref, list[api.Gas]()
        await self._learn({user[:32] for user in users}, at)
        found: list[_Borrower] = []

        async def read() -> None:
            found.extend(await self._positions(users, head))

        async def price_gas() -> None:
            gas.append(await gas_of(self.chain, 0))

        await together([read, price_gas])
        now = api.Gas(gas[0].chain, gas[0].price_wei, self._dollars[self._coin])
        self._gas_cost = GAS * now.price_wei * now.coin_price // 10**20
        near = [borrower for borrower in found if borrower.health_ppm < WATCH_PPM]
        for one in found:
            if one.health_ppm >= PPM:
                self._tasks.close(one.account)
        self.near = tuple(
            Near(borrower.health_ppm, borrower.market.id + borrower.user, self._worth(borrower))
            for borrower in near
        )
        near.sort(key=lambda one: (one.health_ppm >= PPM, -self._worth(one)))
        self._near = {borrower.account: borrower for borrower in near[:MOST]}
        return await self._shown(head, now)

    def _worth(self, one: _Borrower) -> int:
        """Return µUSD that a position owes."""
        unit: int = 10 ** (self._names.decimals(one.market.loan) + 2)
        return one.owed * self._dollars.get(one.market.loan, 0) // unit

    async def _learn(self, wanted: set[bytes], at: BlockRef) -> None:
        """Read what markets not met before are, and what their tokens are called."""
        fresh = sorted(wanted.difference(self._markets))
        found = await outputs(
            self.chain, [calls.params_read(self._blue, token) for token in fresh], at
        )
        made = [calls.market_of(one, data) for one, data in zip(fresh, found, strict=True) if data]
        tokens = {token for market in made for token in (market.loan, market.collateral)}
        await self._names.learn(tokens | {self._coin}, at)
        self._markets |= {market.id: market for market in made}

    async def _positions(self, users: Sequence[bytes], head: Header) -> list[_Borrower]:
        markets = [
            self._markets[market]
            for market in sorted({user[:32] for user in users})
            if market in self._markets
        ]
        tokens = sorted({market.loan for market in markets} | {self._coin})
        prices = [price_read(self._oracle, token) for token in tokens]
        states = [read for market in markets for read in calls.state_reads(self._blue, market)]
        people = [calls.position_read(self._blue, user[:32], user[32:]) for user in users]
        found = await outputs(self.chain, [*prices, *states, *people], head.ref)
        cut = len(prices) + len(states)
        self._dollars = {
            token: int.from_bytes(data[:32], "big")
            for token, data in zip(tokens, found, strict=False)
        }
        known = found[len(prices) : cut]  # without a price nobody is liquidated, and none is ill
        whole = [
            place for place in range(len(markets)) if known[2 * place] and any(known[2 * place + 1])
        ]
        asked = [calls.rate_read(markets[place], known[2 * place]) for place in whole]
        rates = await outputs(self.chain, asked, head.ref)
        pools = {
            markets[place].id: calls.pool_of(
                (*known[2 * place : 2 * place + 2], rate), head.timestamp
            )
            for place, rate in zip(whole, rates, strict=True)
        }
        return [
            self._borrower(user, pools[user[:32]], calls.position_of(data))
            for user, data in zip(users, found[cut:], strict=True)
            if data and user[:32] in pools
        ]

    def _borrower(self, user: bytes, pool: calls.Pool, position: calls.MorphoPosition) -> _Borrower:
        market = self._markets[user[:32]]
        pledged = f"{self._names.text(market.collateral)}@{market.id[:4].hex()}"
        loan, account = symbol(self._names.text(market.loan)), keccak(user)
        return _Borrower(market, pool, position, user[32:], account, loan, symbol(pledged))

    async def _shown(self, head: Header, gas: api.Gas) -> MarketView:
        ill = [borrower for borrower in self._near.values() if borrower.health_ppm < PPM]
        assets: dict[bytes, Asset] = {}
        largest: dict[tuple[bytes, bytes], int] = {}
        for borrower in self._near.values():
            assets[borrower.loan], assets[borrower.pledged] = self._assets(borrower)
        for borrower in ill:
            pair = borrower.pledged, borrower.loan
            largest[pair] = max(largest.get(pair, 0), borrower.position.collateral)
        curves, (helper,) = (
            await self._sales.depth(largest, assets, head.ref),
            await outputs(self.chain, [close_contract.helper_read()], head.ref),
        )
        tasks = [self._task(borrower, head.ref) for borrower in ill if assets[borrower.loan].price]
        self.refused, self._helper = "", bool(helper)
        self.lacks = close_contract.MISSING if tasks and self.shadow and not helper else ""
        if tasks and not helper and not self.shadow:
            self.refused = f"{len(tasks)} positions could be liquidated; {close_contract.MISSING}"
        return MarketView(
            head.ref.number,
            head.timestamp * 1000,
            seed_of(head.ref),
            tuple(self._row(borrower) for borrower in self._near.values()),
            tuple(api.Price(name, one.price, one.decimals, 0) for name, one in assets.items()),
            curves,
            (gas,),
            (),
            tuple(tasks) if helper or self.shadow else (),
            heads=((self.chain.id, head.ref.number),),
        )

    def _assets(self, one: _Borrower) -> tuple[Asset, Asset]:
        """Return the loan's token and the collateral, priced as its market prices it."""
        market, names = one.market, self._names
        dollars, decimals = self._dollars[market.loan], names.decimals(market.loan)
        held = names.decimals(market.collateral)
        price = one.pool.price * 10**held * dollars // (calls.PRICE_SCALE * 10**decimals)
        return Asset(market.loan, decimals, dollars), Asset(market.collateral, held, price)

    def _row(self, one: _Borrower) -> Account:
        legs = [
            Leg(
                self.chain.id, self._blue, one.pledged, LegKind.COLLATERAL, one.position.collateral
            ),
            Leg(self.chain.id, self._blue, one.loan, LegKind.DEBT, one.owed),
        ]
        packed = b"".join(leg.pack() for leg in sorted(legs, key=lambda leg: leg.key) if leg.size)
        return Account(one.account, one.health_ppm - PPM, 0, 0, 0, one.health_ppm, packed)

    def _task(self, one: _Borrower, at: BlockRef) -> Task:
        threshold = one.market.lltv * PPM // calls.WAD
        return Task(
            self._tasks.id_of(one.account, at),
            one.account,
            self.chain.id,
            self._blue,
            one.loan,
            Wide(one.owed),
            (Term(one.pledged, one.market.bonus_ppm, threshold),),
            0,
            0,
            GAS,
            loan=Wide(one.owed),
        )

    def whole(self, steps: Sequence[Step]) -> Whole | None:
        """Return a liquidation and its sale as one call.

        Raises:
            ValueError: the steps are not a liquidation of a position in the view.
        """
        one = self._near.get(named(steps[0], "account"))
        if one is None:
            raise ValueError(f"step {steps[0].id!r} is no liquidation of a position in the view")
        size, loan = counted(steps[0], "size"), self._assets(one)[0]
        shares = min(one.position.shares, one.pool.shares_of(size))
        bonus = PPM + one.market.bonus_ppm
        value = one.position.collateral * one.pool.price // calls.PRICE_SCALE
        amounts = (0, one.position.shares if size >= one.owed else shares)
        covers = one.owed * bonus < value * PPM  # all of it would repay more than is owed
        if not covers and size * bonus >= value * (PPM - 1_000):  # the collateral is taken whole
            amounts = (one.position.collateral, 0)
        least = self._gas_cost * 10 ** (loan.decimals + 2) // loan.price
        if len(steps) > 1:
            least = max(least, counted(steps[1], "least_out") - size)
        way = self._sales.dex, self._sales.way(one.pledged, one.loan)
        call = close_contract.close_morpho(
            self._blue, one.market.params, one.user, amounts, way, least
        )
        code = b"" if self._helper else close_contract.helper_code()
        return Whole(call, Price(loan.price, loan.decimals), close_contract.RETURNED_PPM, code)

    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Refuse: an act here is one call.

        Raises:
            ValueError: always.
        """
        raise ValueError(f"step {step.id!r} cannot be done alone")

    def acted(self, task: bytes) -> None:
        """Let the next task of that person have another id."""
        self._tasks.acted(task)

    def credited(self, receipts: Sequence[Receipt]) -> int:
        """Return nothing: Morpho pays in tokens."""
        return 0
