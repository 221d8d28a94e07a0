"""Sales that have to wait: for a way to sell, or for a pool that has lent out what was seized.

all that somebody pledged is lent out ─▶ own funds repay ─▶ its aTokens
the pool has the money again          ─▶ `Close.redeem` takes it out and sells it, in one call
"""

from collections.abc import Mapping

from keeper.chain.port import BlockRef, Chain
from keeper.common.legs import LegKind
from keeper.common.units import PPM, symbol_text
from keeper.contracts.port import Call
from keeper.venues import close_contract
from keeper.venues.aave_v3.calls import number
from keeper.venues.aave_v3.pool_state import Borrower, PoolState
from keeper.venues.aave_v3.rules import LEAST_LEFT
from keeper.venues.collateral_sales import Pair, Sales
from keeper.venues.port import outputs
from keeper.venues.tokens import balance_read

TRIES = 2
"""Shares are sold for 2 % below the price at least, however long the pool had no money for them."""


class DeferredSales:
    """What one venue could not sell yet.

    Args:
        chain: where.
        sales: where it sells; None: nothing is sold.
        least_ppm: least bonus, less the protocol's share, for which aTokens are taken; None: never.
    """

    def __init__(self, chain: Chain, sales: Sales | None, least_ppm: int | None) -> None:
        self._chain, self._sales, self.least_ppm = chain, sales, least_ppm
        self._unknown: dict[Pair, int] = {}
        """Amounts of sales without a way, since the last look; each asks again while it waits."""
        self._shares: dict[bytes, int] = {}
        """Amounts of aTokens to be paid out, likewise."""
        self._ready: Mapping[bytes, int] = {}
        """Those as of the last look."""
        self._cash: Mapping[bytes, int] = {}

    def takes(self, book: PoolState, who: Borrower) -> bool:
        """Return whether somebody's collateral can only be had as aTokens, and is wanted so."""
        if self.least_ppm is None or self._sales is None:
            return False
        lent_out = [
            (cash := book.market.reserve(asset).cash) < who.size(LegKind.COLLATERAL, asset)
            and book.worth(asset, cash) < LEAST_LEFT
            for asset in who.terms
        ]
        own = any(leg.kind is LegKind.DEBT and book.funds.get(leg.market) for leg in who.legs)
        return own and bool(lent_out) and all(lent_out)

    def enough(self, bonus_ppm: int, fee_ppm: int) -> bool:
        """Return whether a bonus is worth the wait."""
        return bonus_ppm * (PPM - fee_ppm) // PPM >= (self.least_ppm or 0)

    async def prepare(self, book: PoolState, at: BlockRef) -> None:
        """Learn what the sales that wait need: a way, and what the pool can pay out.

        Raises:
            RemoteFault: the chain cannot be asked.
        """
        unknown, self._unknown = self._unknown, {}
        self._ready, self._shares = self._shares, {}
        if unknown and self._sales is not None:
            assets = {reserve.asset: book.asset(reserve.asset) for reserve in book.market.reserves}
            await self._sales.depth(unknown, assets, at)
        sold = [book.market.reserve(asset) for asset in self._ready]
        reads = [balance_read(reserve.token, reserve.share) for reserve in sold]
        found = await outputs(self._chain, reads, at)
        self._cash = {one.asset: number(data) for one, data in zip(sold, found, strict=True)}

    def allowances(self, book: PoolState) -> list[tuple[bytes, bytes, int]]:
        """Return the aTokens that `Close` has to be allowed to take."""
        helper = close_contract.helper_address()
        return [(book.market.reserve(one).share, helper, size) for one, size in self._ready.items()]

    def way(self, pair: Pair, amount: int) -> bytes:
        """Return the way of a sale.

        Raises:
            ValueError: none is known yet; the next look searches for it.
        """
        assert self._sales is not None, "who sells has a place for it"
        way = self._sales.way(*pair)
        if not way:
            self._unknown[pair] = amount
            sold, bought = map(symbol_text, pair)
            raise ValueError(f"no pool that buys {sold} for {bought} is known yet")
        return way

    def redeem(self, book: PoolState, pair: Pair, amount: int) -> Call:
        """Return the call that turns aTokens into what was repaid.

        Raises:
            ValueError: the pool has not got the money yet, or there is no way.
        """
        asset, debt = pair
        self._shares[asset] = max(amount, self._shares.get(asset, 0))
        way = self.way(pair, amount) if asset != debt else b""
        if self._cash.get(asset, 0) < amount:
            name = symbol_text(asset)
            raise ValueError(f"all {name} is lent out; it is sold once the pool has it again")
        assert self._sales is not None, "who sells has a place for it"
        sold, bought = book.asset(asset), book.asset(debt)
        least = self._sales.least(amount, sold, bought, TRIES)
        job = close_contract.ClosingJob(
            book.market.pool, bytes(20), bought.token, sold.token, amount
        )
        share = book.market.reserve(asset).share
        return close_contract.redeem(job, share, self._sales.dex, way, least, book.market.chain)
