"""Track sales of seized collateral that wait for a swap route or for liquidity in their reserve.

If the reserves of all of a borrower's collateral are at full utilisation, the keeper can repay from
its own funds and take aTokens. Once a reserve has available liquidity (`cash`) again, `redeem` of
the keeper's helper contract (Close.vy) withdraws and sells the collateral in one call.
Releases up to 0.7.0 also sold ordinary collateral in a second transaction. What they have seized
and not sold is sold here. A `Pair` is the symbols of the sold and the bought token.
"""

from collections.abc import Awaitable, Mapping

from keeper.common.errors import RemoteFault
from keeper.common.legs import LegKind
from keeper.common.units import PPM, symbol_text
from keeper.contracts.port import Call
from keeper.venues import close_contract
from keeper.venues.aave_v3.calls import first_word
from keeper.venues.aave_v3.pool_state import Borrower, PoolState
from keeper.venues.aave_v3.rules import MIN_LEFTOVER
from keeper.venues.block_reader import BlockReader
from keeper.venues.swaps import uniswap_v3
from keeper.venues.swaps.collateral_sales import Pair, Sales
from keeper.venues.tokens import balance_read

ASSUMED_FAILURES = 2
"""A sale's slippage limit is 0.5 % · 2**failures, so redeemed aTokens are sold with at most 2 %."""
NO_BORROWER = bytes(20)
SWAP_DEADLINE_S = 600


async def _fault_of(read: Awaitable[None]) -> str:
    """Run a read, and return why the chain did not answer it, or an empty text."""
    try:
        await read
    except RemoteFault as fault:
        return str(fault)
    return ""


class DeferredSales:
    """The sales of one venue that cannot be made yet.

    Args:
        sales: finds swap routes and builds swaps; with None, nothing is sold.
        min_bonus_ppm: the minimum bonus, after the protocol fee, for which aTokens are accepted.
            With None they never are.
        keeper: the account that holds the collateral.
    """

    def __init__(self, sales: Sales | None, min_bonus_ppm: int | None, keeper: bytes) -> None:
        self._sales, self._min_bonus_ppm, self._keeper = sales, min_bonus_ppm, keeper
        self._stored: dict[bytes, int] = {}
        """Amounts of ordinary collateral whose sale has failed, perhaps for its allowance."""
        self._unrouted: dict[Pair, int] = {}
        """Amounts without a route. A waiting sale adds itself again on each attempt."""
        self._requested: dict[bytes, int] = {}
        """Amounts of aTokens to redeem, which are also added again on each attempt."""
        self._a_tokens: Mapping[bytes, int] = {}
        self._cash: Mapping[bytes, int] = {}
        self._route_fault = self._cash_fault = ""
        """Why the last search for routes failed, and why the last read of liquidity did."""

    def takes_a_tokens(self, state: PoolState, borrower: Borrower) -> bool:
        """Return whether the collateral is available only as aTokens, and those are accepted."""
        if self._min_bonus_ppm is None or self._sales is None:
            return False
        lent_out = [
            (cash := state.market.reserve(asset).cash) < borrower.size(LegKind.COLLATERAL, asset)
            and state.value(asset, cash) < MIN_LEFTOVER  # below Aave's dust limit
            for asset in borrower.collateral_terms
        ]
        # `state.funds` are the keeper's own balances.
        has_funds = any(
            leg.kind is LegKind.DEBT and state.funds.get(leg.market) for leg in borrower.legs
        )
        return has_funds and bool(lent_out) and all(lent_out)

    def is_bonus_enough(self, bonus_ppm: int, fee_ppm: int) -> bool:
        """Return whether a bonus is worth the wait."""
        return bonus_ppm * (PPM - fee_ppm) // PPM >= (self._min_bonus_ppm or 0)

    async def prepare(self, state: PoolState, reader: BlockReader) -> None:
        """Read the inputs of the waiting sales: a route, and the reserve's available liquidity.

        A failed read becomes the reason of the sales that wait for it.
        """
        if self._unrouted:
            self._route_fault = await _fault_of(self._search_routes(state, reader))
        if self._requested:
            self._cash_fault = await _fault_of(self._read_cash(state, reader))

    async def _search_routes(self, state: PoolState, reader: BlockReader) -> None:
        assert self._sales is not None, "a sale needs routes"
        unrouted, self._unrouted = self._unrouted, {}
        assets = {name: state.asset(name) for pair in unrouted for name in pair}
        await self._sales.depth(unrouted, assets, reader)  # quoting also searches for routes

    async def _read_cash(self, state: PoolState, reader: BlockReader) -> None:
        self._a_tokens, self._requested = self._requested, {}
        sold = [state.market.reserve(asset) for asset in self._a_tokens]
        balances = await reader([balance_read(reserve.token, reserve.a_token) for reserve in sold])
        self._cash = {r.asset: first_word(data) for r, data in zip(sold, balances, strict=True)}

    def allowances(self, state: PoolState) -> list[tuple[bytes, bytes, int]]:
        """Return the (token, spender, amount) allowances that the waiting sales need."""
        if self._sales is None:
            return []
        reserve, helper = state.market.reserve, close_contract.helper_address()
        router = self._sales.dex.router
        needed = [(reserve(asset).a_token, helper, size) for asset, size in self._a_tokens.items()]
        return needed + [(reserve(a).token, router, size) for a, size in self._stored.items()]

    def path(self, pair: Pair, amount: int) -> bytes:
        """Return the Uniswap path of a sale.

        Raises:
            ValueError: none is known yet; the next `prepare` searches for one.
        """
        assert self._sales is not None, "a sale needs routes"
        path = self._sales.path(pair, amount)
        if not path:
            self._unrouted[pair] = amount
            sold, bought = map(symbol_text, pair)
            cause = f": {self._route_fault}" if self._route_fault else ""
            raise ValueError(f"no pool that buys {sold} for {bought} is known yet{cause}")
        return path

    def redeem(self, state: PoolState, pair: Pair, amount: int) -> Call:
        """Return the call that turns aTokens into the repaid token.

        Raises:
            ValueError: the reserve lacks the liquidity, or there is no path.
        """
        asset, debt = pair
        self._requested[asset] = max(amount, self._requested.get(asset, 0))
        path = self.path(pair, amount) if asset != debt else b""
        if self._cash.get(asset, 0) < amount:
            name = symbol_text(asset)
            if self._cash_fault:
                raise ValueError(f"the pool's {name} cannot be read: {self._cash_fault}")
            raise ValueError(f"all {name} is lent out; it is sold once the pool has it again")
        assert self._sales is not None, "a sale needs routes"
        sold, bought, market = state.asset(asset), state.asset(debt), state.market
        min_out = self._sales.min_proceeds(amount, sold, bought, ASSUMED_FAILURES)
        # For `redeem`, `cover` is the amount of aTokens.
        job = close_contract.LiquidationJob(
            market.pool, NO_BORROWER, debt=bought.token, collateral=sold.token, cover=amount
        )
        a_token = market.reserve(asset).a_token
        return close_contract.redeem(job, a_token, self._sales.dex, path, min_out, market.chain)

    def sell_stored(
        self, state: PoolState, pair: Pair, amount: int, failures: int, now_s: int
    ) -> Call:
        """Return the sale of collateral that an earlier release has seized and not sold.

        Raises:
            ValueError: there is no path.
        """
        assert self._sales is not None, "a sale needs routes"
        if failures:
            self._stored[pair[0]] = max(amount, self._stored.get(pair[0], 0))
        path = self.path(pair, amount)
        sold, bought = map(state.asset, pair)
        min_out = self._sales.min_proceeds(amount, sold, bought, failures)
        until_s = now_s + SWAP_DEADLINE_S
        return uniswap_v3.swap(self._sales.dex, path, amount, min_out, self._keeper, until_s)
