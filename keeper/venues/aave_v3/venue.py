"""The liquidator's adapter for a pool of Aave v3 or of a fork.

Each liquidatable borrower gets one task, and the policy chooses the collateral. A flash loan, the
liquidation and the sale are one call of the helper contract. The keeper spends its own funds only
if its operator has chosen to keep the collateral, or to take aTokens that cannot be redeemed yet.

The helper contract is Close.vy. The book holds all borrowers' balances in memory. `shadow` means
that nothing is sent, and a missing helper is then simulated. Deferred sales wait for a swap route
or for a reserve's liquidity. The state's values are in 10**-8 USD, so `// 100` gives µUSD. Its
`funds` are the keeper's own. `depth` is the price impact of a sale by its size, and `Wide` is a
128-bit integer.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import replace
from fractions import Fraction

import numpy as np

from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call as Read
from keeper.chain.port import Chain, Header, Log, Receipt
from keeper.common.legs import LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import PPM, ppm_ceil, symbol_text
from keeper.contracts.port import Call
from keeper.transactions.profit import NATIVE, Coin, Price
from keeper.venues import close_contract
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3 import events
from keeper.venues.aave_v3.deferred_sales import DeferredSales
from keeper.venues.aave_v3.pool_reader import PoolReader
from keeper.venues.aave_v3.pool_state import Borrower, PoolState
from keeper.venues.aave_v3.tasks import INTEREST_BUFFER_PPM, UNLIMITED, TaskBuilder
from keeper.venues.block_reader import BlockReader
from keeper.venues.close_contract import FlashLoanSource
from keeper.venues.lending.candidates import MAX_CANDIDATES, top_rows
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.lending.observed_liquidations import ObservedLiquidation
from keeper.venues.lending.position_book import TotalDebt, UnitValue
from keeper.venues.lending.price_feeds import is_plausible, moved
from keeper.venues.lending.tasks import LendingTasks, loan_row
from keeper.venues.port import (
    WATCH_PPM,
    Near,
    Whole,
    account_of,
    bytes_arg,
    int_arg,
    seed_of,
    user_of,
)
from keeper.venues.routes.port import Swap
from keeper.venues.swaps.collateral_sales import Pair, Sales
from keeper.venues.swaps.uniswap_v3 import Asset
from policies import api
from policies.api import Account, MarketView, Wide

ASSUMED_GAS = round(CallKind.LIQUIDATION.measured(amsterdam=False) + 5_000, -4)
"""The measured gas of a liquidation before the Amsterdam fork, rounded up to ten thousand."""
OWN_FUNDS_GAS = 410_000
"""The gas of a liquidation from own funds at the Osaka fork, with that of a later sale."""


class AaveVenue(IndexedVenue):
    """A pool of Aave v3. A position's key is the borrower's address.

    Args:
        chain: the pool's chain.
        market: the pool with its reserves.
        sales: sells seized collateral; with None it is kept.
        keeper: the account that pays and is paid.
        native_asset: the asset that has the native token's price.
        morpho: Morpho Blue, whose flash loans are free, or empty.
        shares_ppm: the minimum bonus for which aTokens are accepted if the collateral's reserve has
            no liquidity. With None they never are.
    """

    def __init__(
        self,
        chain: Chain,
        market: aave_v3.AaveDeployment,
        sales: Sales | None,
        keeper: bytes,
        native_asset: bytes,
        morpho: bytes = b"",
        shares_ppm: int | None = None,
    ) -> None:
        self._pool = PoolReader(market, keeper, morpho)
        super().__init__(chain, self._pool.book, sales, market.pool, ASSUMED_GAS)
        self.addresses, self.topics = (market.pool,), (aave_v3.BORROW_TOPIC,)
        self._native_asset, self._morpho = native_asset, morpho
        self._deferred = DeferredSales(sales, shares_ppm, keeper)
        self._forecast: PoolState | None = None
        self._head: Header | None = None
        self._borrowers: dict[bytes, Borrower] = {}
        self._refusals: dict[bytes, str] = {}

    @property
    def _state(self) -> PoolState:
        return self._forecast or self._pool.state

    @property
    def _builder(self) -> TaskBuilder:
        own_funds_gas = self.gas.for_fork(OWN_FUNDS_GAS)
        return TaskBuilder(
            self._state, self._deferred, self._sales is not None, self.gas.units, own_funds_gas
        )

    @property
    def _native_price(self) -> int:
        """The higher of the forecast and on-chain price, so that a false forecast hides no cost."""
        return max(
            self._state.prices.get(self._native_asset, 0),
            self._state.onchain_prices.get(self._native_asset, 0),
        )

    # Events.

    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return the borrowers that these events name."""
        return frozenset(aave_v3.borrowers(logs))

    @property
    def change_filter(self) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
        """The pool's events, and transfers of its aTokens."""
        market = self._state.market
        return (market.pool, *(reserve.a_token for reserve in market.reserves)), events.CHANGES

    def touched(self, logs: Iterable[Log]) -> set[bytes]:
        """Return the users whose positions changed."""
        return events.touched(logs)

    def liquidations(
        self, logs: Iterable[Log], prices: Mapping[bytes, int] | None = None
    ) -> list[ObservedLiquidation]:
        """Return the liquidations. Without their block's prices, a bonus is its rate's."""
        state, observed, prices = self._state, [], prices or {}
        reserves = {reserve.token: reserve for reserve in state.market.reserves}
        for log in logs:
            event = aave_v3.decode_liquidation(state.market, [log])
            if event is None or not {event.debt, event.collateral} <= reserves.keys():
                continue
            debt, collateral = reserves[event.debt], reserves[event.collateral]
            price = prices.get(event.debt) or state.prices.get(debt.asset, 0)
            repaid = event.repaid * price // 10 ** (debt.decimals + 2)
            if prices.get(event.debt) and prices.get(event.collateral):
                seized = event.seized * prices[event.collateral] // 10 ** (collateral.decimals + 2)
                bonus = seized - repaid
            else:
                borrower = self._pool.borrower(event.user, state)  # for the bonus of its eMode
                terms = borrower.collateral_terms if borrower else {}
                _, rate = terms.get(collateral.asset, (0, collateral.bonus_ppm))
                bonus = repaid * rate * (PPM - collateral.fee_ppm) // PPM**2
            observed.append(ObservedLiquidation(event.user, log, repaid, bonus))
        return observed

    def token_price_reads(self) -> dict[bytes, Read]:
        """Return the reads of the reserves' dollar prices."""
        market = self._state.market
        tokens = [reserve.token for reserve in market.reserves]
        return dict(zip(tokens, aave_v3.price_reads(market), strict=True))

    def account(self, key: bytes) -> bytes:
        """Return the address as 32 bytes."""
        return account_of(key)

    # Reads.

    async def refresh(
        self, keys: Sequence[bytes], reader: BlockReader, *, verify: bool = False
    ) -> set[bytes]:
        """Read positions into the book; a key that is not an address is invalid."""
        await self._pool.refresh([key for key in keys if len(key) == 20], reader, verify=verify)
        return {key for key in keys if len(key) != 20}

    async def read_debt_totals(self, reader: BlockReader) -> dict[int, int]:
        """Return the scaled supply of each debt token."""
        return await self._pool.read_debt_totals(reader)

    def total_debts(self, totals: Mapping[int, int]) -> dict[int, TotalDebt]:
        """Return the totals of the reserves that have a price."""
        return self._pool.total_debts(totals)

    def _debt_behind(self, prices: Collection[Read]) -> tuple[float, float]:
        market = self._state.market
        reads = zip(market.reserves, aave_v3.price_reads(market), strict=True)
        ids = {reserve.reserve_id for reserve, read in reads if read in prices}
        columns = [column for column in self.book.columns if (column & 255) >> 1 in ids]
        return self.book.debt_behind(self._unit_values(), columns)

    def _price_reads(self) -> list[Read]:
        return [*self._pool.price_reads(), close_contract.helper_read()]

    async def _price_sources(self, reader: BlockReader) -> Mapping[Read, bytes]:
        reads = aave_v3.price_reads(self._state.market)
        return dict(zip(reads, await self._pool.read_sources(reader), strict=True))

    async def _read_prices(self, reader: BlockReader) -> None:
        await self._pool.read_prices(reader)
        self._set_helper(await reader([close_contract.helper_read()]))

    async def _read_terms(self, reader: BlockReader, keys: Sequence[bytes] | None) -> None:
        """Read the reserves' parameters and liquidity, own funds, and available flash loans."""
        await self._pool.read_terms(reader)

    def _unit_values(self) -> Mapping[int, UnitValue]:
        return self._pool.unit_values(self._state)

    def _borrowers_of(self, users: Iterable[bytes]) -> list[Borrower]:
        return [borrower for user in users if (borrower := self._pool.borrower(user, self._state))]

    def _needed_sales(self, keys: Sequence[bytes]) -> tuple[dict[Pair, int], dict[bytes, Asset]]:
        largest: dict[Pair, int] = {}
        for borrower in self._borrowers_of(keys):
            for debt in (leg.market for leg in borrower.legs if leg.kind is LegKind.DEBT):
                for asset in borrower.collateral_terms:
                    size = _rounded_up(borrower.size(LegKind.COLLATERAL, asset))
                    largest[asset, debt] = largest.get((asset, debt), 0) + size
        return largest, {name: self._state.asset(name) for pair in largest for name in pair}

    async def maintain(self, head: Header) -> None:
        """Read what deferred sales are waiting for, and then refresh the terms and quotes."""
        await self._deferred.prepare(self._state, BlockReader(self.chain, head))
        await super().maintain(head)

    # Views.

    def _build_view(
        self, keys: Sequence[bytes], head: Header, depth: Sequence[api.Depth]
    ) -> MarketView:
        state, builder, tasks = self._state, self._builder, []
        near = [b for b in self._borrowers_of(keys) if b.account_data.health_ppm < WATCH_PPM]
        shown = {borrower.user: borrower for borrower in near}
        # Unconfirmed views can follow each other before the acts of the first have their calls.
        self._head, self._borrowers = head, (self._borrowers if self.unconfirmed else {}) | shown
        self.near = tuple(
            Near(b.account_data.health_ppm, b.user, b.account_data.debt // 100) for b in near
        )
        self._refusals = {
            user: reason
            for user, reason in self._refusals.items()
            if user not in shown and self.scores.is_liquidatable(user)
        }
        for borrower in (borrower for borrower in near if borrower.is_liquidatable):
            if debts := builder.repayable(borrower):
                tasks.append(self._task(borrower, debts, head))
            else:
                self._refusals[borrower.user] = builder.refusal_reason(borrower)
        chain = state.market.chain
        return MarketView(
            view=head.ref.number,
            now_ms=head.timestamp * 1000,
            seed=seed_of(head.ref),
            accounts=tuple(_account_row(borrower) for borrower in near),
            prices=tuple(
                api.Price(r.asset, state.prices.get(r.asset, 0), r.decimals, age_ms=0)
                for r in state.market.reserves
            ),
            depth=tuple(depth),
            gas=(self.gas_at(head),),
            inventory=tuple(
                api.Holding(chain, a, Wide(min(n, UNLIMITED))) for a, n in state.funds.items()
            ),
            tasks=self._sendable(tasks),
            heads=((chain, head.ref.number),),
        )

    def _task(self, borrower: Borrower, debts: Mapping[bytes, int], head: Header) -> api.Task:
        """Return the task of the largest debt among the combinations that were tried least."""
        task_id, collaterals = self.tasks.open(borrower.user, head.ref), borrower.collateral_terms
        possible = [(debt, collateral) for debt in debts for collateral in collaterals]
        offered = self.tasks.attempts.offer(borrower.user, possible, debts.__getitem__)
        debt = self._state.market.reserve(offered[0][0] if offered else next(iter(debts)))
        withheld = collaterals.keys() - {collateral for _, collateral in offered}
        return self._builder.task(task_id, borrower, debt, withheld)

    def skipped(self) -> dict[str, str]:
        """Also list unpriced reserves, unrepayable borrowers and corrected health factors."""
        reasons = super().skipped()
        for asset, price in self._state.prices.items():
            if not price:
                reasons[symbol_text(asset)] = (
                    "the oracle has no usable price; its users are skipped"
                )
        reasons |= {f"0x{user.hex()}": reason for user, reason in self._refusals.items()}
        # A correction is stored where the pool's own health factor differs from the book's.
        if count := len(self.book.corrections):
            reasons["audit"] = f"the local health factor of {count} accounts needed a correction"
        return reasons

    def why_skipped(self, key: bytes) -> str:
        """Return why a borrower is skipped, which includes debts that cannot be repaid."""
        return super().why_skipped(key) or self._refusals.get(key, "")

    async def _announced_prices(
        self, prices: Mapping[bytes, int], answers: Mapping[bytes, int], head: Header
    ) -> dict[bytes, int]:
        """Return the prices that change with some reserves' prices and some feeds' answers."""
        state, feeds = self._state, self.feeds
        assets = [reserve.asset for reserve in state.market.reserves]
        reads = dict(zip(assets, aave_v3.price_reads(state.market), strict=True))
        ratios = {}
        for asset, price in prices.items():
            before = state.prices.get(asset, 0)
            if not is_plausible(before, price):
                raise ValueError(
                    f"{symbol_text(asset)} costs {before}, but its feed reports {price}"
                )
            own = [at for at, feed in feeds.items() if feed.powers.get(reads[asset]) == 1]
            if len(own) == 1:
                ratios[own[0]] = Fraction(price, before)
        emitters = [at for at in answers if at in feeds]
        outputs = await BlockReader(self.chain, head).views([feeds[at].answer for at in emitters])
        for at, output in zip(emitters, outputs, strict=True):
            before = int.from_bytes(output[:32])
            if not is_plausible(before, answers[at]):
                raise ValueError(
                    f"0x{at.hex()} answers {before}, but its feed reports {answers[at]}"
                )
            ratios[at] = Fraction(answers[at], before)
        factors = moved(feeds, ratios)
        derived = {
            asset: int(state.prices[asset] * factors[read])
            for asset, read in reads.items()
            if read in factors and state.prices.get(asset)
        }
        return derived | dict(prices)

    async def forecast(
        self, prices: Mapping[bytes, int], answers: Mapping[bytes, int] | None = None
    ) -> tuple[AaveVenue, MarketView] | None:
        """Return a copy of this venue and its view at new prices, or None if it is empty.

        `prices` by reserve and `answers` by emitter come from an oracle update that is not mined
        yet, which the keeper may backrun. The view holds only borrowers that the new prices make
        liquidatable. Prices that are derived from a changed feed, such as wstETH's from ETH's, move
        in proportion.

        Raises:
            RemoteFault: the chain cannot be read.
            ValueError: there was no view yet, or a price is not half to twice the present one.
        """
        state, head = self._state, self._head
        if head is None:
            raise ValueError("this venue has not been read yet")
        changed = await self._announced_prices(prices, answers or {}, head)
        future = copy(self)
        future.tasks = LendingTasks(state.market.pool + b"ahead", self.account)
        future.scores, future.unconfirmed = copy(self.scores), False
        future._forecast = replace(
            state,
            prices={**state.prices, **changed},
            onchain_prices={asset: state.prices[asset] for asset in changed},
            # Oracle auction bids are sent from another account, which cannot spend these funds.
            funds={},
        )
        future.scores.update(self._unit_values(), self.guarded)
        before = future.scores.latest.health
        future.scores.update(future._unit_values(), self.guarded)
        scores = future.scores.latest
        rows = np.flatnonzero((before >= 1) & (scores.health < 1))
        keys = [self.book.keys[row] for row in top_rows(rows, scores.profit, MAX_CANDIDATES)]
        if not keys or self._sales is None:
            return None
        reader = BlockReader(self.chain, head)
        depth = await self._sales.depth(*future._needed_sales(keys), reader, keep=False)
        return future, future._view_of(keys, head, depth)

    @property
    def allowances(self) -> tuple[tuple[bytes, bytes, int], ...]:
        """The (token, spender, amount) approvals for own funds and for deferred sales."""
        state, builder = self._state, self._builder
        borrowers = list(self._borrowers.values())
        if builder.atomic:
            borrowers = [b for b in borrowers if b.is_liquidatable and builder.takes_a_tokens(b)]
        else:
            # `_at_risk` lists the borrowers just above health 1, ranked by closeness and profit.
            at_risk = [key for key in self._at_risk[:MAX_CANDIDATES] if key not in self._borrowers]
            borrowers += self._borrowers_of(at_risk)
            borrowers = [b for b in borrowers if b.account_data.health_ppm < WATCH_PPM]
        needed = self._deferred.allowances(state)
        for reserve in state.market.reserves if borrowers else ():
            owed = sum(borrower.size(LegKind.DEBT, reserve.asset) for borrower in borrowers)
            amount = min(
                ppm_ceil(owed, PPM + INTEREST_BUFFER_PPM), state.funds.get(reserve.asset, 0)
            )
            needed.append((reserve.token, state.market.pool, amount))
        return tuple(row for row in needed if row[2])

    @property
    def coins(self) -> Mapping[Coin, Price]:
        """The prices of the reserves, their aTokens and the native token."""
        state, chain = self._state, self._state.market.chain
        prices: dict[Coin, Price] = {
            (chain, token): Price(price, reserve.decimals)
            for reserve in state.market.reserves
            for token in (reserve.token, reserve.a_token)
            if (price := state.prices.get(reserve.asset))
        }
        prices[chain, NATIVE] = Price(self._native_price, 18)
        return prices

    # Calls.

    def whole(
        self, steps: Sequence[Step], tip: int = 0, swaps: Sequence[Swap] = ()
    ) -> Whole | None:
        """Return a liquidation and its sale as one call, or None if nothing is sold now.

        The call reverts unless its profit meets the minimum of the policy's sale, and covers its
        gas and `tip`, the wei paid to the block builder.

        Raises:
            ValueError: the steps are not the liquidation of a borrower in the view.
        """
        state, builder = self._state, self._builder
        if self._sales is None:
            return None
        first, *sales = steps
        user = user_of(first)
        debt = bytes_arg(first, "market")
        collateral = bytes_arg(first, "collateral")
        borrower = self._borrowers.get(user)
        if borrower is None or self._head is None:
            raise ValueError(f"step {first.id!r} does not liquidate a borrower of the view")
        if builder.takes_a_tokens(borrower):
            return None
        paid, size = state.market.reserve(debt), int_arg(first, "size")
        cover = builder.debt_to_cover(borrower, debt, collateral, size)
        lender, premium = (FlashLoanSource.AAVE_POOL, state.market.pool), state.premium_ppm
        if builder.flash_cash(paid, cover).is_free(cover):
            lender, premium = (FlashLoanSource.MORPHO, self._morpho), 0
        cost = self.cost_uusd(self._head, tip)
        min_out = cost * 10 ** (paid.decimals + 2) // state.lower_price(debt)
        if sales:
            owed = size + cover * premium // PPM + 1
            min_out = max(min_out, int_arg(sales[0], "least_out") - owed)
        token = state.market.reserve(collateral).token
        job = close_contract.LiquidationJob(state.market.pool, user, paid.token, token, cover)
        path = self._sales.path((collateral, debt), int_arg(sales[0], "amount") if sales else 0)
        call = close_contract.liquidate_aave(
            job, self._sales.dex, path, lender, min_out, state.market.chain
        )
        price, refund = Price(state.prices[debt], paid.decimals), close_contract.GAS_REFUND_PPM
        return Whole(close_contract.with_sale(call, swaps), price, refund, self._helper_override)

    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Return a liquidation from own funds, or the deferred sale of what one has seized.

        `tries` counts the sale's earlier failures.

        Raises:
            ValueError: the step belongs in one call with its sale, or its sale is not possible yet.
        """
        state, builder = self._state, self._builder
        if step.kind is StepKind.LIQUIDATE:
            borrower = self._borrowers.get(user := user_of(step))
            if borrower is None or builder.uses_flash_loan(borrower):
                raise ValueError(f"step {step.id!r} is not a liquidation from own funds")
            names = bytes_arg(step, "market"), bytes_arg(step, "collateral")
            size = builder.debt_to_cover(borrower, *names, int_arg(step, "size"))
            step = replace(step, args=tuple(sorted({**dict(step.args), "size": size}.items())))
            as_a_token = builder.takes_a_tokens(borrower)
            return aave_v3.liquidate(state.market, step, user, as_a_token=as_a_token)
        liquidation = aave_v3.decode_liquidation(state.market, before[-1].logs) if before else None
        if self._sales is None or step.venue != self._sales.dex.router or liquidation is None:
            raise ValueError(f"step {step.id!r} sells no seized collateral through this venue")
        pair = bytes_arg(step, "asset_in"), bytes_arg(step, "asset_out")
        if liquidation.as_a_token:
            return self._deferred.redeem(state, pair, liquidation.seized)
        now_s = 0 if self._head is None else self._head.timestamp
        return self._deferred.sell_stored(state, pair, liquidation.seized, tries, now_s)


def _rounded_up(size: int) -> int:
    """Round up to 8 significant bits.

    An amount that the keeper computed and the nearly equal amount that it reads from the pool then
    usually share one cached swap quote.
    """
    shift = max(0, size.bit_length() - 8)
    return ((size >> shift) + 1) << shift


def _account_row(borrower: Borrower) -> Account:
    return loan_row(account_of(borrower.user), borrower.account_data.health_ppm, borrower.legs)
