"""The liquidator's adapter for all markets of Morpho Blue on one chain.

A position's key is the market's id followed by the borrower's address. If the borrower has opted in
to partial liquidation at a lower LTV, a second key starts with that pre-liquidation contract
(`pre`) instead. Morpho sends the collateral before it takes the debt, so a liquidation needs no
funds and no flash loan. It does need the keeper's helper contract, Close.vy.

The book holds all borrowers' balances in memory.

A market that cannot be read safely is quarantined (skipped), and its `problem` gives the reason.
`contracts.coin` is the wrapped native token, and `contracts.factory` creates pre-liquidation
contracts. `WATCH_PPM` is the health factor below which a position is near liquidation.
`Sales` finds the swap routes that sell seized collateral.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from keeper.chain.port import Call as Read
from keeper.chain.port import Chain, Header, Log, Receipt
from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.plan import Step
from keeper.common.units import PPM, symbol
from keeper.contracts.port import Call
from keeper.transactions.profit import NATIVE, Coin, Price
from keeper.venues import close_contract
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.lending.observed_liquidations import ObservedLiquidation
from keeper.venues.lending.position_book import PositionBook, TotalDebt, UnitValue
from keeper.venues.lending.tasks import loan_row
from keeper.venues.morpho_blue import calls, events, pre_liquidation
from keeper.venues.morpho_blue.calls import PRICE_SCALE, WAD, MorphoMarketState, MorphoPosition
from keeper.venues.morpho_blue.contracts import MorphoContracts
from keeper.venues.morpho_blue.markets import (
    MAX_AMOUNT,
    MarketTable,
    TrackedMarket,
)
from keeper.venues.port import WATCH_PPM, Near, Whole, bytes_arg, int_arg, seed_of
from keeper.venues.routes.port import Swap
from keeper.venues.swaps.collateral_sales import Pair, Sales
from keeper.venues.swaps.uniswap_v3 import Asset
from keeper.venues.tokens import TokenMetadata, price_read
from policies import api
from policies.api import Account, MarketView, Task, Term, Wide

ASSUMED_GAS = 240_000
_POSITION = keccak(b"position(bytes32,address)")[:4]
_COLLATERAL, _DEBT = 0, 1


@dataclass(frozen=True, slots=True)
class _Borrower:
    """One position. The collateral's name includes the market, because each has its own price."""

    key: bytes
    market: TrackedMarket
    pool: MorphoMarketState
    """The market's total debt, its debt shares and its oracle price."""
    position: MorphoPosition
    names: Pair
    assets: tuple[Asset, Asset]
    """The loan token and the collateral."""

    @property
    def owed(self) -> int:
        return self.pool.owed(self.position.shares)

    @property
    def value(self) -> int:
        """The collateral in units of the loan token."""
        return self.position.collateral * self.pool.price // PRICE_SCALE

    @property
    def health_ppm(self) -> int:
        return self.value * self.market.lltv // WAD * PPM // max(1, self.owed)

    @property
    def terms(self) -> tuple[int, int] | None:
        """The close factor in wad and the bonus in ppm; None if it cannot be liquidated."""
        params, pre = self.market.params, self.market.pre
        if pre is None:
            return (WAD, params.bonus_ppm) if self.health_ppm < PPM else None
        pre_terms = pre.at(self.owed, self.value, params.lltv)
        return pre_terms and (pre_terms[0], (pre_terms[1] - WAD) * PPM // WAD)


class MorphoVenue(IndexedVenue):
    """Morpho Blue on one chain."""

    allowances: tuple[tuple[bytes, bytes, int], ...] = ()

    def __init__(self, chain: Chain, contracts: MorphoContracts, sales: Sales) -> None:
        self._tokens = TokenMetadata(chain)
        self._table = MarketTable(contracts, self._tokens)
        super().__init__(
            chain, PositionBook(self._table.offset), sales, contracts.blue, ASSUMED_GAS
        )
        self._contracts, self._routes = contracts, sales
        self.addresses = (contracts.blue,)
        self.knows_all_markets = self._table.is_restricted  # Morpho has no list of its markets
        self._pre_topics = (events.SET_AUTHORIZATION_TOPIC,) if contracts.factory else ()
        self.topics = (calls.BORROW_TOPIC, *self._pre_topics)
        self._borrowers: dict[bytes, _Borrower] = {}
        """By account id."""
        self._head: Header | None = None

    @property
    def _native_price(self) -> int:
        return self._table.token_prices.get(self._contracts.coin, 0)

    @property
    def coins(self) -> Mapping[Coin, Price]:
        """The prices of loan tokens, of the collateral in the view, and of the native token."""
        chain = self.chain.id
        collaterals = [borrower.assets[1] for borrower in self._borrowers.values()]
        prices: dict[Coin, Price] = {
            (chain, a.token): Price(a.price, a.decimals) for a in collaterals
        }
        for token, price in self._table.token_prices.items():
            if price and token in self._tokens:
                prices[chain, token] = Price(price, self._tokens.decimals(token))
        prices[chain, NATIVE] = Price(self._native_price, 18)
        return prices

    # Events.

    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return the positions that borrowed, or that authorized a possible pre-liquidation."""
        logs = list(logs)
        authorized = events.authorizations(logs) if self._contracts.factory else set()
        return calls.borrowers(logs) | {k for k in authorized if k[:20] not in self._table.invalid}

    @property
    def change_filter(self) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
        """Morpho's events about debt, collateral and authorizations."""
        return self.addresses, (*events.CHANGES, *self._pre_topics)

    def touched(self, logs: Iterable[Log]) -> set[bytes]:
        """Return the changed positions, also under their market's pre-liquidation contracts."""
        logs = list(logs)
        keys = events.touched(logs)
        contracts = [
            (contract, m.params.id) for contract, m in self._table.markets.items() if m.pre
        ]
        pre = {
            contract + key[32:]
            for key in keys
            for contract, market in contracts
            if market == key[:32]
        }
        return keys | pre | events.authorizations(logs)

    def liquidations(
        self, logs: Iterable[Log], prices: Mapping[bytes, int] | None = None
    ) -> list[ObservedLiquidation]:
        """Return the liquidations. Those in quarantined markets have no value."""
        observed = []
        for log in logs:
            if len(log.topics) == 4 and log.topics[0] == events.LIQUIDATE_TOPIC:
                market, repaid, bonus = self._table.markets.get(log.topics[1]), 0, 0
                if market is not None and not market.problem:
                    amount = min(int.from_bytes(log.data[:32]), MAX_AMOUNT)
                    price = (prices or {}).get(market.params.loan, 0)
                    repaid = min(int(self._table.debt_usd(market, amount, price) * 10**6), 2**60)
                    bonus = repaid * market.params.bonus_ppm // PPM
                key = log.topics[1] + log.topics[3][12:]
                observed.append(ObservedLiquidation(key, log, repaid, bonus))
        return observed

    def token_price_reads(self) -> dict[bytes, Read]:
        """Return the reads of the loan tokens' dollar prices."""
        oracle = self._contracts.oracle
        return {token: price_read(oracle, token) for token in self._table.token_prices}

    def account(self, key: bytes) -> bytes:
        """Return the key's hash."""
        return keccak(key)

    def why_skipped(self, key: bytes) -> str:
        """Return why a position is skipped, which includes a quarantined market."""
        market = self._table.markets.get(key[:-20])
        problem = f"its market is skipped: {market.problem}" if market and market.problem else ""
        return super().why_skipped(key) or problem

    def skipped(self) -> dict[str, str]:
        """Also list quarantined markets, and the number of markets outside the allowlist."""
        table = self._table
        # `offsets` has the markets that the book has seen. `totals` is empty until one is read.
        markets = {
            market_id: table.markets[market_id]
            for market_id in table.offsets
            if market_id in table.markets
        }
        reasons = super().skipped() | table.problems
        if outside := sum(not table.is_allowed(market) for market in markets.values()):
            reasons["allowlist"] = f"{outside} markets with borrowers are not on it"
        for market_id, market in markets.items():
            if market.problem and market.totals:
                reasons[table.name(market_id)] = market.problem
        return reasons

    # Reads.

    async def refresh(
        self, keys: Sequence[bytes], reader: BlockReader, *, verify: bool = False
    ) -> set[bytes]:
        """Read positions into the book; a key of an unknown market is invalid.

        Raises:
            ValueError: Morpho does not respond.
        """
        blue, markets = self._contracts.blue, self._table.markets
        await self._table.load_new({key[:-20] for key in keys}, reader)
        valid = [key for key in keys if key[:-20] in markets]
        pre = [key for key in valid if markets[key[:-20]].pre]
        reads = [Read(blue, _POSITION + markets[k[:-20]].params.id + word(k[-20:])) for k in valid]
        reads += [pre_liquidation.authorized_read(blue, key[20:], key[:20]) for key in pre]
        outputs = await reader(reads)
        if not all(outputs):
            raise ValueError(f"0x{blue.hex()} does not answer as Morpho Blue")
        revoked = {
            key for key, data in zip(pre, outputs[len(valid) :], strict=True) if not any(data)
        }
        positions = {}
        for key, data in zip(valid, outputs, strict=False):
            shares, collateral = int.from_bytes(data[32:64]), int.from_bytes(data[64:96])
            owes = shares and key not in revoked
            positions[key] = [(_COLLATERAL, collateral), (_DEBT, shares)] if owes else []
        self.book.update(positions, reader.head.ref)
        return set(keys) - positions.keys()

    async def read_debt_totals(self, reader: BlockReader) -> dict[int, int]:
        """Return the total debt shares of each market that is served."""
        return await self._table.read_debt_totals(reader)

    def total_debts(self, totals: Mapping[int, int]) -> dict[int, TotalDebt]:
        """Return the totals of the markets that are not quarantined."""
        return self._table.total_debts(totals, self.book.sums())

    def _debt_behind(self, prices: Collection[Read]) -> tuple[float, float]:
        debts = [
            (market.price_read in prices, self._table.debt_usd(market, market.pool.borrowed))
            for market in self._table.markets.values()
            if market.watched and not market.pre
        ]
        return sum(usd for is_behind, usd in debts if is_behind), sum(usd for _, usd in debts)

    def _price_reads(self) -> list[Read]:
        return [close_contract.helper_read(), *self._table.price_reads()]

    async def _price_sources(self, reader: BlockReader) -> Mapping[Read, bytes]:
        markets = [market for market in self._table.markets.values() if market.watched]
        markets.sort(key=lambda market: -self._table.debt_usd(market, market.pool.borrowed))
        return {market.price_read: market.price_read.to for market in markets}

    async def _read_prices(self, reader: BlockReader) -> None:
        self._set_helper(await self._table.read_prices(reader, [close_contract.helper_read()]))

    async def _read_terms(self, reader: BlockReader, keys: Sequence[bytes] | None) -> None:
        if keys is None:
            await self._table.read_all(reader)
        else:
            await self._table.read_totals(reader, {key[:-20] for key in keys})

    def _unit_values(self) -> Mapping[int, UnitValue]:
        return self._table.unit_values()

    def _borrowers_of(self, keys: Iterable[bytes]) -> list[_Borrower]:
        borrowers = []
        for key in keys:
            market, legs = self._table.markets.get(key[:-20]), self.book.legs(key)
            if market is None or market.problem or not legs or legs[_COLLATERAL] >= MAX_AMOUNT:
                continue
            params, text = market.params, self._tokens.symbol
            names = symbol(f"{text(params.collateral)}@{key[:4].hex()}"), symbol(text(params.loan))
            position = MorphoPosition(legs[_DEBT], legs[_COLLATERAL])
            assets = self._table.assets(market)
            borrowers.append(_Borrower(key, market, market.pool, position, names, assets))
        return borrowers

    def _needed_sales(self, keys: Sequence[bytes]) -> tuple[dict[Pair, int], dict[bytes, Asset]]:
        borrowers, largest = self._borrowers_of(keys), dict[Pair, int]()
        for borrower in borrowers:
            total = largest.get(borrower.names, 0) + borrower.position.collateral
            largest[borrower.names] = min(total, MAX_AMOUNT)
        return largest, _assets(borrowers)

    # Views.

    def _build_view(
        self, keys: Sequence[bytes], head: Header, depth: Sequence[api.Depth]
    ) -> MarketView:
        near = [
            borrower for borrower in self._borrowers_of(keys) if borrower.health_ppm < WATCH_PPM
        ]
        shown = {self.account(borrower.key): borrower for borrower in near}
        # Unconfirmed views can follow each other before the acts of the first have their calls.
        self._head, self._borrowers = head, (self._borrowers if self.unconfirmed else {}) | shown
        self.near = tuple(
            Near(
                borrower.health_ppm,
                borrower.key,
                int(self._table.debt_usd(borrower.market, borrower.owed) * 1e6),
            )
            for borrower in near
        )
        tasks = [
            self._task(borrower, *terms, head) for borrower in near if (terms := borrower.terms)
        ]
        return MarketView(
            view=head.ref.number,
            now_ms=head.timestamp * 1000,
            seed=seed_of(head.ref),
            accounts=tuple(self._account_row(borrower) for borrower in near),
            prices=tuple(
                api.Price(name, a.price, a.decimals, age_ms=0) for name, a in _assets(near).items()
            ),
            depth=tuple(depth),
            gas=(self.gas_at(head),),
            tasks=self._sendable(tasks),
            heads=((self.chain.id, head.ref.number),),
        )

    def _account_row(self, borrower: _Borrower) -> Account:
        place, (collateral, loan) = (self.chain.id, self._contracts.blue), borrower.names
        legs = [
            Leg(*place, collateral, LegKind.COLLATERAL, borrower.position.collateral),
            Leg(*place, loan, LegKind.DEBT, borrower.owed),
        ]
        held = sorted((leg for leg in legs if leg.size), key=lambda leg: leg.key)
        return loan_row(self.account(borrower.key), borrower.health_ppm, held)

    def _task(self, borrower: _Borrower, close_factor: int, bonus_ppm: int, head: Header) -> Task:
        collateral, loan = borrower.names
        self.tasks.attempts.offer(borrower.key, [(loan, collateral)])
        # `Wide` is an integer of up to 128 bits, and `reserve` is the minimum bid.
        return Task(
            task=self.tasks.open(borrower.key, head.ref),
            account=self.account(borrower.key),
            chain=self.chain.id,
            venue=self._contracts.blue,
            market=loan,
            max_size=Wide(borrower.owed * close_factor // WAD),
            terms=(Term(collateral, bonus_ppm, threshold_ppm=borrower.market.lltv * PPM // WAD),),
            reserve=0,
            gas_units=self.gas.units,
            loan=Wide(borrower.owed),
        )

    # Calls.

    def whole(
        self, steps: Sequence[Step], tip: int = 0, swaps: Sequence[Swap] = ()
    ) -> Whole | None:
        """Return a liquidation and its sale as one call, which reverts unless it pays for its gas.

        Raises:
            ValueError: the steps are not the liquidation of a position in the view.
        """
        borrower = self._borrowers.get(bytes_arg(steps[0], "account"))
        if borrower is None or self._head is None or (terms := borrower.terms) is None:
            raise ValueError(f"step {steps[0].id!r} does not liquidate a position of the view")
        size, loan, position = int_arg(steps[0], "size"), borrower.assets[0], borrower.position
        shares = position.shares if size >= borrower.owed else borrower.pool.shares_of(size)
        shares = min(shares, position.shares * terms[0] // WAD)
        cost = self.cost_uusd(self._head, tip)
        min_out = cost * 10 ** (loan.decimals + 2) // loan.price
        if len(steps) > 1:
            min_out = max(min_out, int_arg(steps[1], "least_out") - size)
        params, user = borrower.market.params, borrower.key[-20:]
        sold = int_arg(steps[1], "amount") if len(steps) > 1 else 0
        route = self._routes.dex, self._routes.path(borrower.names, sold)
        if borrower.market.pre:
            contract = borrower.key[:20]
            job = close_contract.LiquidationJob(
                contract, user, params.loan, params.collateral, shares
            )
            call = close_contract.pre_liquidate(job, *route, min_out)
        else:
            factor, value = PPM + terms[1], borrower.value
            # Seize all collateral if it cannot cover the debt and `size` claims 99.9 % of it.
            takes_all = borrower.owed * factor >= value * PPM and size * factor >= value * (
                PPM - 1_000
            )
            amounts = (position.collateral, 0) if takes_all else (0, shares)
            blue = self._contracts.blue
            call = close_contract.close_morpho(blue, params.params, user, amounts, route, min_out)
        price, refund = Price(loan.price, loan.decimals), close_contract.GAS_REFUND_PPM
        return Whole(close_contract.with_sale(call, swaps), price, refund, self._helper_override)

    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Refuse a separate step.

        Raises:
            ValueError: always.
        """
        raise ValueError(f"step {step.id!r} cannot be sent alone on Morpho Blue")


def _assets(borrowers: Iterable[_Borrower]) -> dict[bytes, Asset]:
    return {
        name: asset
        for borrower in borrowers
        for name, asset in zip(borrower.names, borrower.assets[::-1], strict=True)
    }
