"""The liquidator's adapter for a Perpetual Protocol v2 market.

    each trader's value, requirement, size and notional ─▶ liquidatable? ─▶ size to close, gas
    liquidate step ─▶ ClearingHouse.liquidate ─▶ receipt: the penalty, half of it the liquidator's

A liquidator takes the position over at the mark price. A liquidation that fails in simulation, for
example without free collateral in the vault, gets no task, and the status shows the reason.

A trader's requirement is its maintenance margin. `Near` is an account near liquidation, `Term`
holds a market's liquidation bonus and margin rate, `Wide` is a 128-bit integer, and a task's
`reserve` is its minimum bid.
"""

from collections.abc import Iterable, Mapping, Sequence

from keeper.chain.port import BlockRef, Chain, Header, Log, Receipt
from keeper.chain.port import Call as Read
from keeper.common.plan import Step
from keeper.common.units import PPM
from keeper.contracts.port import Call
from keeper.transactions.profit import NATIVE, Coin, Price
from keeper.venues.perpetual_v2 import calls as perp_v2
from keeper.venues.port import (
    WATCH_PPM,
    Near,
    OpenTasks,
    Whole,
    account_of,
    gas_of,
    outputs,
    seed_of,
    user_of,
)
from policies import api
from policies.api import Account, MarketView, Task, Term, Wide

MAX_TRADERS_IN_VIEW = 64
"""Liquidatable traders come first, and among them those with the largest margin requirement."""


class PerpVenue:
    """A Perpetual Protocol v2 market.

    Args:
        chain: the market's chain.
        market: its contracts and base token.
        keeper: the address that takes positions over; it needs free collateral in the vault.
        coin_feed: the Chainlink feed of the native token's price in 10**-8 USD.
    """

    def __init__(
        self, chain: Chain, market: perp_v2.PerpMarket, keeper: bytes, coin_feed: bytes
    ) -> None:
        self.chain, self._market, self._native_feed = chain, market, coin_feed
        self._keeper = keeper
        self._sizes: dict[bytes, int] = {}
        self._tasks = OpenTasks(market.clearing + market.base)
        self._native_price = 0
        self.near: tuple[Near, ...] = ()
        # `shadow` is whether nothing is sent, and `lacks` what must be set up before sending.
        self.shadow, self.lacks = False, ""
        self.refused = ""
        """Why a trader of the last view could not be read or liquidated."""

    @property
    def addresses(self) -> tuple[bytes, ...]:
        """The clearing house."""
        return (self._market.clearing,)

    @property
    def topics(self) -> tuple[bytes, ...]:
        """Every position starts with a PositionChanged event."""
        return (perp_v2.POSITION_CHANGED,)

    @property
    def allowances(self) -> tuple[tuple[bytes, bytes, int], ...]:
        """No allowances are needed, because a liquidator's collateral is already in the vault."""
        return ()

    @property
    def coins(self) -> Mapping[Coin, Price]:
        """Only the native token's price, because the liquidation fee is paid inside the venue."""
        return {(self._market.chain, NATIVE): Price(self._native_price, 18)}

    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return the traders in this market."""
        return perp_v2.traders(self._market, logs)

    async def view(self, users: Sequence[bytes], head: Header) -> MarketView:
        """Return traders of the market below a health of 1.2, with their tasks."""
        at, market = head.ref, self._market
        reads = [
            perp_v2.feed_read(self._native_feed),
            perp_v2.mark_read(market),
            *perp_v2.ratio_reads(market),
        ]
        count = len(reads)
        for user in users:
            reads += perp_v2.account_reads(market, user)
        responses = await outputs(self.chain, reads, at)
        self._native_price = perp_v2.decode_feed_price(responses[0], head.timestamp)
        mark = perp_v2.decode_mark_price(responses[1])
        ratios = perp_v2.decode_ratios(responses[2:count])
        rows, tasks = [], []
        self._sizes.clear()
        self.refused = ""
        width = perp_v2.ACCOUNT_READS
        near: list[tuple[bool, int, bytes, perp_v2.PerpTrader, int]] = []
        for index, user in enumerate(users):
            start = count + width * index
            try:
                trader = perp_v2.decode_trader(responses[start : start + width])
            except ValueError:
                self.refused = (
                    f"trader 0x{user.hex()} is skipped because reading the account reverts"
                )
                continue
            health = trader.value * PPM // max(1, trader.requirement)
            if not trader.is_liquidatable:
                self._tasks.close(user)
            if trader.size and health < WATCH_PPM:
                liquidatable = trader.is_liquidatable
                near.append((not liquidatable, -trader.requirement, user, trader, health))
        self.near = tuple(
            Near(health, user, trader.requirement) for _, _, user, trader, health in near
        )
        for _, _, user, trader, health in sorted(near, key=lambda entry: entry[:3])[
            :MAX_TRADERS_IN_VIEW
        ]:
            rows.append(self._row(user, trader, health))
            if trader.is_liquidatable:
                task = await self._task(user, trader, ratios, at)
                tasks += [task] if task is not None else []
        return MarketView(
            view=at.number,
            now_ms=head.timestamp * 1000,
            seed=seed_of(at),
            accounts=tuple(rows),
            prices=(api.Price(market.asset, mark, perp_v2.DECIMALS, age_ms=0),),
            gas=(await gas_of(self.chain, self._native_price),),
            tasks=tuple(tasks),
            heads=((market.chain, at.number),),
        )

    def _row(self, user: bytes, trader: perp_v2.PerpTrader, health: int) -> Account:
        (leg,) = perp_v2.legs_of(self._market, trader)
        self._sizes[user] = trader.size
        requirement = trader.requirement
        return Account(
            account_of(user),
            equity=trader.value,
            imr=requirement,
            mmr=requirement,
            requirement=requirement,
            health_ppm=health,
            legs=leg.pack(),
        )

    async def _task(
        self, user: bytes, trader: perp_v2.PerpTrader, ratios: perp_v2.PerpRatios, at: BlockRef
    ) -> Task | None:
        market = self._market
        read = perp_v2.liquidatable_read(market, user, trader.value * perp_v2.UNITS_PER_UUSD)
        (size_output,) = await outputs(self.chain, (read,), at)
        size = perp_v2.decode_size(size_output) if size_output else 0
        call = perp_v2.liquidation_call(market, user, size)
        simulation = await self.chain.simulate(Read(call.to, call.data, self._keeper), at)
        if not simulation.ok or not size:
            self.refused = perp_v2.refusal_text("" if simulation.ok else simulation.reason)
            return None
        return Task(
            task=self._tasks.id_of(user, at),
            account=account_of(user),
            chain=market.chain,
            venue=market.clearing,
            market=market.asset,
            max_size=Wide(abs(size)),
            terms=(Term(market.asset, ratios.bonus_ppm, threshold_ppm=ratios.margin_ppm),),
            reserve=0,
            gas_units=simulation.gas or perp_v2.LIQUIDATION_GAS,
        )

    def whole(self, steps: Sequence[Step]) -> Whole | None:
        """Return None, because there is no sale to combine with the liquidation in one call."""
        return None

    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Return the call of a step.

        Raises:
            ValueError: the step is not a liquidation of a trader of the last view, or comes second.
        """
        user = user_of(step)
        if before or user not in self._sizes:
            raise ValueError(f"step {step.id!r} is not a liquidation of a trader in the view")
        return perp_v2.liquidate(self._market, step, user, self._sizes[user])

    def acted(self, task: bytes) -> None:
        """Give the trader's next task a new id."""
        self._tasks.acted(task)

    def credited(self, receipts: Sequence[Receipt]) -> int:
        """Return the fees that were credited to the liquidator's margin account."""
        liquidations = [
            perp_v2.find_liquidation(self._market, receipt.logs) for receipt in receipts
        ]
        return sum(liquidation.paid for liquidation in liquidations if liquidation is not None)
