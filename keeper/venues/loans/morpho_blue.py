"""Read and repay loans in one market of Morpho Blue for the guard (a `LendingMarket`).

Each position has one debt and one collateral. Dollar prices come from the oracle in the venue's
settings, or from Uniswap for a loan token that this oracle does not list.
Morpho rejects a repayment above the debt, so a whole debt is repaid by its shares.
The limit of a pre-liquidation that the owner has authorized is the position's threshold.
Source: Morpho.sol 1.0.0, `repay` and `_isHealthy`.

A `BridgeCall` is any unsigned transaction. With `below_ppm`, a helper contract repays only while
the health factor is below that value. `NO_DEBT` is the huge health factor of a debt-free loan.
"""

from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal
from itertools import islice

from keeper.bridges.port import BridgeCall
from keeper.chain.port import BlockRef, Call, Chain, Log
from keeper.common.abi import calldata, decode_output
from keeper.common.errors import RemoteFault
from keeper.common.formatting import percent
from keeper.common.units import NO_DEBT, PPM, ceil_div
from keeper.venues.loans import repay_helper
from keeper.venues.loans.market import LendingProtocol, Survey, read_outputs
from keeper.venues.loans.morpho_pre_liquidations import PreLiquidations
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.morpho_api import MORPHO_API, list_markets
from keeper.venues.morpho_blue import calls
from keeper.venues.morpho_blue.events import LIQUIDATE_TOPIC, REPAY_TOPIC, touched
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.port import outputs as outputs_at
from keeper.venues.pricing import usd_prices
from keeper.venues.tokens import TokenMetadata, price_read
from keeper.venues.underlyings import underlying_of

_REPAY = "repay((address,address,address,address,uint256),uint256,uint256,address,bytes)"
_SHARED_READS = 5
SWAP_PRICE_S = 600


class MorphoMarket:
    """One market.

    Args:
        chain: where it is.
        spec: the deployment.
        market_id: 32 bytes.
    """

    liquidation_topic = LIQUIDATE_TOPIC
    debt_topics = calls.BORROW_TOPIC, REPAY_TOPIC, LIQUIDATE_TOPIC

    def __init__(self, chain: Chain, spec: MorphoSpec, market_id: bytes) -> None:
        self.chain, self.contract, self.native_price = chain, spec.blue, 0
        self._spec, self._id, self.dex, self.routes = spec, market_id, spec.dex, spec.routes
        self._token_metadata = TokenMetadata(chain)
        self._params: calls.MorphoMarketParams | None = None
        self._totals = b""
        """The market's totals at the previous reading, from which the interest rate is read."""
        self._latest: dict[bytes, Position] = {}
        self._pre_liquidations = PreLiquidations(chain, spec, market_id)
        self._loan_is_unlisted = False
        self._swap_price, self._swap_price_s = 0, -SWAP_PRICE_S
        """The loan token's price from Uniswap, for a token that the oracle does not list."""

    @property
    def _market(self) -> calls.MorphoMarketParams:
        assert self._params is not None, "`refresh` comes first"
        return self._params

    async def refresh(self, owners: Sequence[bytes], now_s: int) -> bool:
        """Load the market's parameters, its pre-liquidations, and the price of an unlisted loan."""
        is_loaded = await self._load_market(now_s)
        return await self._pre_liquidations.refresh(owners, now_s) or is_loaded

    async def _load_market(self, now_s: int) -> bool:
        if self._loan_is_unlisted and abs(now_s - self._swap_price_s) >= SWAP_PRICE_S:
            spec, loan, at = self._spec, self._market.loan, (await self.chain.head()).ref
            via = spec.dollar, spec.coin  # a stablecoin and the wrapped native token
            try:
                prices = await usd_prices(self.chain, spec.oracle, spec.dex, via, [loan], at)
            except RemoteFault:
                if not self._swap_price:
                    raise
                prices = {loan: 0}
            # The health factor does not depend on this price, so an old one is better than none.
            self._swap_price, self._swap_price_s = prices[loan] or self._swap_price, now_s
            return True
        if self._params is not None:
            return False
        at = (await self.chain.head()).ref
        (output,) = await outputs_at(self.chain, [calls.params_read(self.contract, self._id)], at)
        params = calls.decode_market_params(self._id, output) if output else None
        if params is None or not any(params.loan):
            raise ValueError(
                f"0x{self._id.hex()} is not a market of Morpho Blue at 0x{self.contract.hex()}"
            )
        await self._token_metadata.load((params.loan, params.collateral), at)
        self._totals, _ = await outputs_at(self.chain, calls.state_reads(self.contract, params), at)
        self._params = params
        return True

    def reads(self, owners: Sequence[bytes]) -> list[Call]:
        """Return the market's totals, price and rate, two dollar prices, and each position."""
        return [
            *calls.state_reads(self.contract, self._market),
            calls.rate_read(self._market, self._totals),
            price_read(self._spec.oracle, self._market.loan),
            price_read(self._spec.oracle, self._spec.coin),
            *(calls.position_read(self.contract, self._id, owner) for owner in owners),
            *self._pre_liquidations.reads(owners),
        ]

    def positions(
        self, owners: Sequence[bytes], outputs: Sequence[bytes], block_time_s: int
    ) -> list[Position | str]:
        """Compute each position as the contract would, with the interest up to this block."""
        market, metadata = self._market, self._token_metadata
        totals, price, rate, loan_usd, native_usd = outputs[:_SHARED_READS]
        self.native_price = int.from_bytes(native_usd[:32], "big")
        self._loan_is_unlisted = not any(loan_usd)
        usd = int.from_bytes(loan_usd[:32], "big") or self._swap_price
        if (
            not usd
            and self._swap_price_s >= 0
            and not underlying_of(metadata.symbol(market.loan))[0]
        ):
            usd = 10**8  # a dollar stablecoin for which Uniswap has no price either
        if not any(price):
            pair = f"{metadata.symbol(market.collateral)}/{metadata.symbol(market.loan)}"
            return [f"the oracle of market {pair} has no price"] * len(owners)
        if not usd:
            return [f"there is no price of {metadata.symbol(market.loan)}"] * len(owners)
        pool = calls.decode_market_state((totals, price, rate), block_time_s)
        self._totals = totals
        loan_decimals = metadata.decimals(market.loan)
        decimals = metadata.decimals(market.collateral)
        collateral_usd = pool.price * 10**decimals * usd // (calls.PRICE_SCALE * 10**loan_decimals)
        positions: list[Position | str] = []
        rows = iter(outputs[_SHARED_READS:])
        held = list(islice(rows, len(owners)))
        limits = self._pre_liquidations.limits(owners, rows, market.lltv, pool.price)
        for owner, output, limit in zip(owners, held, limits, strict=True):
            raw = calls.decode_position(output)
            owed = pool.owed(raw.shares)
            debt = TokenPosition(
                market.loan, metadata.symbol(market.loan), loan_decimals, owed, usd,
                shares=raw.shares,
            )  # fmt: skip
            collateral = TokenPosition(
                market.collateral, metadata.symbol(market.collateral), decimals, raw.collateral,
                collateral_usd, market.lltv * PPM // calls.WAD,
            )  # fmt: skip
            position = Position(
                owner, self.chain.id, min(NO_DEBT, raw.health_ppm(market, pool)),
                (debt,) if owed else (), (collateral,) if raw.collateral else (),
                penalty_ppm=market.bonus_ppm, protocol=f"Morpho {collateral.symbol}/{debt.symbol}",
                warning=self._pre_liquidations.failure,
            )  # fmt: skip
            if owed and limit < market.lltv:
                position = _with_limit(position, limit, market.lltv)
            positions.append(position)
            self._latest[owner] = position
        return positions

    def repay(
        self, owner: bytes, debt: TokenPosition, units: int, below_ppm: int | None
    ) -> BridgeCall:
        """Return the call that repays a debt, by its shares if `units` covers all of it."""
        params = self._market.params
        if below_ppm is not None:
            bound = self._latest[owner].on_chain(below_ppm)
            return repay_helper.repay_morpho(
                self.chain.id, self.contract, params, owner, units, bound
            )
        amounts = (0, debt.shares) if units >= debt.amount else (units, 0)
        data = calldata(_REPAY, params, *amounts, owner, b"")
        return BridgeCall(self.chain.id, self.contract, data)

    async def yearly_rates(self, position: Position) -> list[Decimal]:
        """Return 0 for a position's collateral, which earns nothing, and then its debt's rate."""
        (rate,) = await read_outputs(self.chain, [calls.rate_read(self._market, self._totals)])
        yearly = Decimal(decode_output(("uint256",), rate)[0] * 365 * 86_400) / calls.WAD
        return [Decimal(0)] * len(position.collaterals) + [yearly] * len(position.debts)

    async def supplied(self, shares: int) -> TokenPosition:
        """Return the value of some supply shares at the market's last update."""
        await self.refresh((), 0)
        loan, metadata = self._market.loan, self._token_metadata
        (usd,) = await read_outputs(self.chain, [price_read(self._spec.oracle, loan)])
        assets, all_shares = decode_output(("uint128", "uint128"), self._totals)
        symbol = metadata.symbol(loan)
        price = int.from_bytes(usd[:32], "big") or (0 if underlying_of(symbol)[0] else 10**8)
        amount = shares * (assets + 1) // (all_shares + 10**6)  # with Morpho's virtual shares
        return TokenPosition(loan, symbol, metadata.decimals(loan), amount, price)

    def liquidated(self, log: Log) -> bytes:
        """Return the borrower of a `Liquidate` event of this market."""
        return log.topics[3][12:] if len(log.topics) == 4 and log.topics[1] == self._id else b""

    def changes_debt(self, log: Log, owner: bytes, token: bytes) -> bool:
        """Return whether one of `debt_topics` concerns an owner's debt in this market."""
        return self._id + owner in touched([log])

    def repaid_shares(self, logs: Sequence[Log], owner: bytes, token: bytes) -> int:
        """Return the shares of a debt that a receipt's logs repay."""
        return sum(
            decode_output(("uint256", "uint256"), log.data)[1]
            for log in logs
            if (log.address, log.topics[:1]) == (self.contract, (REPAY_TOPIC,))
            and self.changes_debt(log, owner, token)
        )

    async def debt_shares(self, owner: bytes, token: bytes, block: BlockRef) -> int:
        """Return the shares of a debt at a block, or raise `RemoteFault`."""
        read = calls.position_read(self.contract, self._id, owner)
        return calls.decode_position(await self.chain.call(read.to, read.data, block)).shares


def _with_limit(loan: Position, limit: int, lltv: int) -> Position:
    """Return a loan whose threshold is a lower LTV limit than its market's. Both are in wad."""
    threshold_ppm = max(limit * PPM // calls.WAD, 1)
    return replace(
        loan,
        health_ppm=loan.health_ppm * limit // lltv if loan.health_ppm < NO_DEBT else NO_DEBT,
        collaterals=tuple(replace(one, threshold_ppm=threshold_ppm) for one in loan.collaterals),
        protocol=f"{loan.protocol} with pre-liquidation at {percent(threshold_ppm)}",
        fixed_rule=loan.rule,  # the market's threshold shows whether the pair is correlated
        chain_scale_ppm=ceil_div(lltv * PPM, calls.WAD * threshold_ppm // PPM),
    )


async def _tokens(spec: MorphoSpec, chain: Chain, market_ids: Sequence[bytes]) -> list[bytes]:
    reads = [calls.params_read(spec.blue, market_id) for market_id in market_ids]
    outputs = await read_outputs(chain, reads) if reads else []
    return [
        calls.decode_market_params(market_id, output).loan
        for market_id, output in zip(market_ids, outputs, strict=True)
        if any(output)
    ]


async def _survey(
    spec: MorphoSpec, chain: Chain, owner: bytes, named: Sequence[bytes], url: str
) -> Survey:
    """Read an owner's position in the named markets, or else in all that Morpho's API lists."""
    listed = named or await list_markets(url or MORPHO_API, chain.id)
    reads = [calls.position_read(spec.blue, market_id, owner) for market_id in listed]
    outputs = await read_outputs(chain, reads) if reads else []
    if not all(outputs):
        raise ValueError(f"0x{spec.blue.hex()} does not answer as Morpho Blue")
    rows = {
        market_id: decode_output(("uint256", "uint128", "uint128"), output)
        for market_id, output in zip(listed, outputs, strict=True)
    }
    deposits = [
        await MorphoMarket(chain, spec, market_id).supplied(row[0])
        for market_id, row in rows.items()
        if row[0]
    ]
    return Survey(named or [market_id for market_id, row in rows.items() if any(row[1:])], deposits)


PROTOCOL = LendingProtocol(
    lambda spec, chain, market_id: MorphoMarket(chain, spec, market_id),
    _tokens,
    _survey,
    has_markets=True,
)
