"""The markets of Morpho Blue, read as untrusted input.

Any account can create a market with any tokens and any oracle. Each read of such a contract
therefore has a gas limit, and each number has a bound. A market that fails is quarantined with a
reason and is read again at the next slow refresh (`read_all`). Other markets are not affected.

A pre-liquidation contract lets borrowers opt in to partial liquidation at a lower LTV. It is listed
as a market of its own, under its address. A position's key is its market's id or address, followed
by the borrower's address.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from keeper.chain.concurrent import gather
from keeper.chain.port import Call as Read
from keeper.common.abi import calldata
from keeper.common.units import PPM
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending.position_book import TotalDebt, UnitValue
from keeper.venues.morpho_blue import calls, pre_liquidation
from keeper.venues.morpho_blue.calls import PRICE_SCALE, WAD, MorphoMarketParams, MorphoMarketState
from keeper.venues.morpho_blue.contracts import MorphoContracts
from keeper.venues.morpho_blue.pre_liquidation import PreLiquidationTerms
from keeper.venues.morpho_blue.vaults import read_vault_markets
from keeper.venues.pricing import MAX_PRICE, bounded_price, usd_prices
from keeper.venues.swaps.uniswap_v3 import Asset
from keeper.venues.tokens import TokenMetadata, price_read

MAX_RATE = 100 * WAD // (365 * 86_400)
"""Interest per second: 10,000 % a year."""
MAX_AMOUNT, MAX_DEBT_USD = 2**120, 10**11
"""Bounds that keep amounts within 128 bits and µUSD within 64 bits in the data for a policy."""
DORMANT_USD = 10
"""The oracle of a market with less debt is read only at the slow refresh."""
QUOTE_TTL_S, MAX_QUOTED_TOKENS = 1800, 8
"""How long a price from Uniswap is kept, and how many tokens are priced in one refresh."""


@dataclass(slots=True)
class TrackedMarket:
    """One market, with the latest responses about it."""

    params: MorphoMarketParams
    pre: PreLiquidationTerms | None = None
    totals: bytes = b""
    rate: bytes = b""
    price: bytes = b""
    watched: bool = False
    """Whether its oracle is read in every block."""
    problem: str = "it has not been read yet"
    pool: MorphoMarketState = field(default=MorphoMarketState(0, 0, 0))

    @property
    def lltv(self) -> int:
        """The LTV above which a position can be liquidated."""
        return self.pre.lltv if self.pre else self.params.lltv

    @property
    def price_read(self) -> Read:
        """The read of its oracle."""
        return Read(self.pre.oracle if self.pre else self.params.oracle, _PRICE)


_PRICE = calldata("price()")


class MarketTable:
    """All markets that have a borrower in the position book (position_book.py)."""

    def __init__(self, contracts: MorphoContracts, names: TokenMetadata) -> None:
        self.markets: dict[bytes, TrackedMarket] = {}
        self.offsets: dict[bytes, int] = {}
        """Market → its collateral column in the position book. The next holds its debt shares."""
        self.token_prices: dict[bytes, int] = {}
        self.invalid: set[bytes] = set()
        """Ids that name no market, and addresses that are not pre-liquidation contracts."""
        self.problems: dict[str, str] = {}
        self._contracts, self._tokens = contracts, names
        self._allowed = set(contracts.markets)
        self._quote_due: dict[bytes, int] = {}

    def offset(self, key: bytes) -> int:
        """Return the first column of a position's market."""
        return self.offsets.setdefault(key[:-20], 2 * len(self.offsets))

    @property
    def is_restricted(self) -> bool:
        """Whether there is an allowlist."""
        return bool(self._contracts.markets or self._contracts.vaults)

    def is_allowed(self, market: TrackedMarket) -> bool:
        """Return whether the allowlist admits a market."""
        return not self.is_restricted or market.params.id in self._allowed

    async def load_new(self, ids: Iterable[bytes], reader: BlockReader) -> None:
        """Read the fixed parameters of markets and pre-liquidation contracts that are new.

        Raises:
            ValueError: Morpho or the factory does not respond.
        """
        new = sorted(set(ids) - self.markets.keys() - self.invalid)
        blue, factory = self._contracts.blue, self._contracts.factory
        contracts = [key for key in new if len(key) == 20 and factory]
        checks = await reader([pre_liquidation.factory_read(factory, c) for c in contracts])
        if not all(checks):
            raise ValueError(f"0x{factory.hex()} does not answer as a PreLiquidationFactory")
        contracts = [
            candidate for candidate, data in zip(contracts, checks, strict=True) if any(data)
        ]
        term_outputs = await gather(
            [partial(reader, pre_liquidation.terms_reads(c)) for c in contracts]
        )
        terms = dict(zip(contracts, map(pre_liquidation.decode_terms, term_outputs), strict=True))
        market_ids = {key: key for key in new if len(key) == 32}
        market_ids |= {
            contract: contract_terms.market for contract, contract_terms in terms.items()
        }
        responses = await reader(
            [calls.params_read(blue, underlying_id) for underlying_id in market_ids.values()]
        )
        for (key, market_id), data in zip(market_ids.items(), responses, strict=True):
            params = calls.decode_market_params(market_id, data)
            if any(data):
                self.markets.setdefault(key, TrackedMarket(params, terms.get(key)))
        self.invalid |= set(new) - self.markets.keys()

    def price_reads(self) -> list[Read]:
        """Return the reads of the watched markets' oracles, and of the native token's price."""
        reads = [market.price_read for market in self.markets.values() if market.watched]
        return [*reads, price_read(self._contracts.oracle, self._contracts.coin)]

    async def read_debt_totals(self, reader: BlockReader) -> dict[int, int]:
        """Return the total debt shares of each watched market, by its column of debt.

        Raises:
            ValueError: Morpho does not respond.
        """
        blue, markets = self._contracts.blue, self._measured()
        rows = await reader([calls.state_reads(blue, m.params)[0] for m in markets.values()])
        if not all(rows):
            raise ValueError(f"0x{blue.hex()} does not answer as Morpho Blue")
        return {at: int.from_bytes(row[96:128]) for at, row in zip(markets, rows, strict=True)}

    def _measured(self) -> dict[int, TrackedMarket]:
        return {
            offset + 1: market
            for market_id, offset in self.offsets.items()
            if (market := self.markets.get(market_id)) and market.watched and not market.pre
        }

    def total_debts(
        self, totals: Mapping[int, int], sums: Mapping[int, float]
    ) -> dict[int, TotalDebt]:
        """Return the totals of the sound markets, each with the book's sum of its column."""
        values = self.unit_values()
        return {
            column: TotalDebt(total, sums.get(column, 0.0), values[column].dollars)
            for column, total in totals.items()
            if column in values
        }

    async def read_prices(self, reader: BlockReader, extra: Sequence[Read] = ()) -> list[bytes]:
        """Read the oracles of the watched markets, and everything about markets that are new.

        The reads in `extra` share the oracles' RPC call. The first 32 bytes of each are returned.
        """
        await self.load_new(self.offsets, reader)
        if new := [market_id for market_id in self.offsets if self._is_unread(market_id)]:
            await self.read_all(reader, new)
        watched = [market for market in self.markets.values() if market.watched]
        outputs = await _read_untrusted(reader, [*extra, *self.price_reads()])
        *prices, dollars = outputs[len(extra) :]
        self.token_prices[self._contracts.coin] = bounded_price(dollars)
        for market, data in zip(watched, prices, strict=True):
            market.price = data
            self._update_state(market, reader.head.timestamp)
        return outputs[: len(extra)]

    def _is_unread(self, market_id: bytes) -> bool:
        market = self.markets.get(market_id)
        return market is not None and not market.totals and self.is_allowed(market)

    async def read_totals(self, reader: BlockReader, ids: Collection[bytes]) -> None:
        """Read the total debt and shares of some markets."""
        markets = [self.markets[market_id] for market_id in ids if market_id in self.markets]
        reads = [calls.state_reads(self._contracts.blue, m.params)[0] for m in markets]
        for market, data in zip(markets, await reader(reads), strict=True):
            if market.totals and data:
                market.totals = data
                self._update_state(market, reader.head.timestamp)

    async def read_all(self, reader: BlockReader, ids: Collection[bytes] | None = None) -> None:
        """Read tokens, totals, rates and prices of some markets; with None, of all and the vaults.

        Raises:
            ValueError: Morpho does not respond.
        """
        if ids is None:
            in_vaults, self.problems = await read_vault_markets(self._contracts.vaults, reader)
            self._allowed = in_vaults | self._contracts.markets
            await self.load_new(self._allowed, reader)
            for market_id in sorted(self._allowed & self.markets.keys()):
                self.offsets.setdefault(market_id, 2 * len(self.offsets))  # it counts in coverage
        known = [
            self.markets.get(market_id) for market_id in (self.offsets if ids is None else ids)
        ]
        markets = [market for market in known if market and self.is_allowed(market)]
        for market in known:
            if market and not self.is_allowed(market):
                market.watched, market.totals = False, b""
                market.problem = "it is not on the allowlist"
        loans = sorted({market.params.loan for market in markets})
        tokens = {self._contracts.coin, *loans, *(m.params.collateral for m in markets)}
        await self._tokens.load(tokens, reader.head.ref)
        reads = [calls.state_reads(self._contracts.blue, m.params)[0] for m in markets]
        listed = [price_read(self._contracts.oracle, token) for token in loans]
        outputs = await reader([*reads, *listed])
        totals = outputs[: len(markets)]
        if not all(totals):
            raise ValueError(f"0x{self._contracts.blue.hex()} does not answer as Morpho Blue")
        await self._price_loans(dict(zip(loans, outputs[len(markets) :], strict=True)), reader)
        rates = [calls.rate_read(m.params, data) for m, data in zip(markets, totals, strict=True)]
        outputs = await _read_untrusted(
            reader, [*rates, *(market.price_read for market in markets)]
        )
        for index, market in enumerate(markets):
            market.totals = totals[index]
            # `params.rates` is the address of the interest rate model, or zero for none.
            market.rate = outputs[index] if any(market.params.rates) else bytes(32)
            if not market.watched:  # a watched market may already have the price of a later block
                market.price = outputs[len(markets) + index]
            self._update_state(market, reader.head.timestamp)
            debt = self.debt_usd(market, market.pool.borrowed)
            market.watched = not market.problem and debt >= DORMANT_USD

    async def _price_loans(self, listed: dict[bytes, bytes], reader: BlockReader) -> None:
        prices = {token: bounded_price(data) for token, data in listed.items()}
        self.token_prices |= {token: price for token, price in prices.items() if price}
        now, contracts = reader.head.timestamp, self._contracts
        due = [t for t, price in prices.items() if not price and self._quote_due.get(t, 0) <= now]
        due = sorted(due, key=lambda token: self._quote_due.get(token, 0))[:MAX_QUOTED_TOKENS]
        if due:
            hubs, at = (contracts.dollar, contracts.coin), reader.head.ref
            self.token_prices |= await usd_prices(
                reader.chain, contracts.oracle, contracts.dex, hubs, due, at
            )
            self._quote_due |= dict.fromkeys(due, now + QUOTE_TTL_S)

    def _update_state(self, market: TrackedMarket, now_s: int) -> None:
        """Compute the market's state from its responses, or quarantine it."""
        loan = market.params.loan
        if len(market.price) < 32 or not any(market.price[:32]):
            market.problem = "its oracle fails or returns 0"
        elif len(market.rate) < 32 or int.from_bytes(market.rate[:32]) > MAX_RATE:
            market.problem = "its interest rate model fails or returns more than 10,000 % a year"
        elif not self.token_prices.get(loan):
            market.problem = f"neither the oracle nor Uniswap prices {self._tokens.symbol(loan)}"
        else:
            market.pool = calls.decode_market_state(
                (market.totals, market.price, market.rate), now_s
            )
            borrowed, market.problem = market.pool.borrowed, ""
            if borrowed >= MAX_AMOUNT or self.debt_usd(market, borrowed) > MAX_DEBT_USD:
                market.problem = "its total debt is implausibly large"
            elif not 0 < self.assets(market)[1].price <= MAX_PRICE:
                market.problem = "its oracle's price is out of range, probably by a wrong scale"

    def debt_usd(self, market: TrackedMarket, amount: int, price: int = 0) -> float:
        """Return the dollars of an amount of the loan token, by default at its latest price."""
        loan = market.params.loan
        unit: int = 10 ** (self._tokens.decimals(loan) + 8)
        return amount * (price or self.token_prices.get(loan, 0)) / unit

    def assets(self, market: TrackedMarket) -> tuple[Asset, Asset]:
        """Return the loan token, and the collateral at the price of the market's oracle."""
        params, names = market.params, self._tokens
        dollars, decimals = self.token_prices[params.loan], names.decimals(params.loan)
        collateral_decimals = names.decimals(params.collateral)
        price = (
            market.pool.price * 10**collateral_decimals * dollars // (PRICE_SCALE * 10**decimals)
        )
        return Asset(params.loan, decimals, dollars), Asset(
            params.collateral, collateral_decimals, price
        )

    def unit_values(self) -> dict[int, UnitValue]:
        """Return the value of one unit of collateral and one debt share of each sound market."""
        values = {}
        for market_id, offset in self.offsets.items():
            market = self.markets.get(market_id)
            if market is None or market.problem:
                continue
            pool, unit = market.pool, self.debt_usd(market, 1)
            # A pre-liquidation's incentive rises with the LTV, up to `incentives[1]`.
            bonus = (
                market.pre.incentives[1] / WAD - 1 if market.pre else market.params.bonus_ppm / PPM
            )
            values[offset] = UnitValue(unit * pool.price / PRICE_SCALE, market.lltv / WAD, bonus)
            shares = pool.shares + calls.VIRTUAL_SHARES
            values[offset + 1] = UnitValue(unit * (pool.borrowed + calls.VIRTUAL_ASSETS) / shares)
        return values

    def name(self, market_id: bytes) -> str:
        """Return a market's tokens and its id, for the status."""
        params, names = self.markets[market_id].params, self._tokens
        pair = [names.symbol(t) for t in (params.collateral, params.loan) if t in names]
        return f"{'/'.join(pair) or 'market'} 0x{market_id.hex()}"


async def _read_untrusted(reader: BlockReader, reads: Sequence[Read]) -> list[bytes]:
    """Call view functions with a tight gas limit; a failure gives an empty response."""
    return [output[:32] for output in await reader.views(reads)]
