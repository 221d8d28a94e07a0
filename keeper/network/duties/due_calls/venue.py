"""Keep one venue's firings and fills for a member, and say which of them must wait. No I/O."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from heapq import nlargest

from keeper.chain.index.observation import SeenRound
from keeper.chain.port import Fees
from keeper.common.chains.facts import GWEI
from keeper.common.legs import Leg, LegKind
from keeper.common.pending_work import PendingWork
from keeper.common.units import PPM, ceil_div
from keeper.contracts.records.perps import MIN_CREDIT_LEFT_S
from keeper.contracts.triggers import DUST_UUSD, GAS_LIMIT_PERCENT
from keeper.network.deploy.creation import Arguments
from keeper.network.duties.due_calls.call import DueCall, GasCap
from keeper.network.duties.due_calls.orders import (
    PriceTimes,
    assumed_fees,
    fill_cap,
    fills,
    single_fill_cap,
)
from keeper.network.duties.due_calls.triggers import fires_at_wrong_price, firings, has_near_trigger
from keeper.network.duties.head_logs import HeadLogs
from keeper.settings.network import ChainSpec
from keeper.snapshot.types import EpochSetting, Snapshot

MAX_UNPAID = 64
"""The unpaid queues that are listed at once. One poll simulates that many.

Flood: each account with $100 can queue closes that the venue cancels. The smallest wait, and no
paid order does.
"""
OVER_BUDGET = "the fee is more than the rest of the daily budget for unpaid orders"
FIRST_VIEW_S = 30.0
"""A member that has just started waits this long for agreed prices before it fires without them."""
OPENING_S = MIN_CREDIT_LEFT_S - 40
"""An older opening is overdue. The alert is then raised before its credit can expire."""


class VenueCalls:
    """The calls of the member whose account `payee` gets the fills' fees."""

    def __init__(
        self, setting: EpochSetting, spec: ChainSpec, logs: HeadLogs, payee: bytes, now: float
    ) -> None:
        self._setting = setting
        self._spec = spec
        self._logs = logs
        self._payee = payee
        self._started_at = now
        self.quotes_orders = setting.network.contracts_on(spec.id).quotes_orders
        self.has_near_trigger = False
        self.order_delay_s = 0
        with suppress(ValueError):  # a venue without published arguments has no delay
            self.order_delay_s = Arguments.of(spec).order_delay_s
        self._snapshot: Snapshot | None = None
        self._parameters = setting.parameters
        self._prices: Mapping[bytes, int] = {}
        self._listed_from: object = None
        self.firings: Sequence[DueCall] = ()
        self.fills: Sequence[DueCall] = ()
        self._times = PriceTimes(self.order_delay_s)
        self._block_time = 0
        self._caps: dict[DueCall, tuple[int, GasCap]] = {}
        """A fill → the length of its queue at the last simulation, and its cap."""

    def update(self, rounds: Sequence[SeenRound], now: int, snapshot: Snapshot | None) -> None:
        """List the calls for the newest logs, the rounds of the chain's feeds, and its time."""
        if snapshot is not self._snapshot and snapshot is not None:
            self._parameters = snapshot.parameters(self._setting)
        self._snapshot = snapshot
        self._prices = prices = {one.market: one.price_e8 for one in rounds}
        venue, listed_at, self._block_time = self._logs.venue, self._block_time, now
        source = venue, venue.changes, rounds, self._logs.fee
        is_timely = now == listed_at or listed_at > self._times.settled_at
        if source == self._listed_from and is_timely:
            return
        self._listed_from = source
        self.firings = list(firings(self._spec, venue, prices, self._value))
        self.has_near_trigger = self.quotes_orders and has_near_trigger(venue, prices, self._value)
        self.fills = []
        if self._logs.fee is not None:
            observed = {one.market: one.observed_at for one in rounds}
            self._times.update(venue, observed, listed_at, now)
            self.fills = list(fills(self._spec, venue, self._payee, self._value, self._times))
        self._caps = {
            call: known
            for call in self.fills
            if (known := self._caps.get(call)) and known[0] == call.times
        }

    @property
    def has_all_prices(self) -> bool:
        """Whether the venue's markets are known, each with a price of its feed."""
        markets = self._logs.venue.markets
        return bool(markets) and all(market in self._prices for market in markets)

    def unpaid(self) -> Iterator[DueCall]:
        """Yield the largest fills of unpaid orders, without dust.

        One that holds up a trigger comes first, and is a duty.
        """
        rows = [
            (self._holds_up_trigger(call), cap.uusd, call)
            for call, (_, cap) in self._caps.items()
            if cap.is_unpaid and cap.uusd
        ]
        for is_duty, uusd, call in nlargest(MAX_UNPAID, rows, lambda row: row[:2]):
            yield replace(call, urgent=False, value_uusd=uusd, stake_uusd=0, is_duty=is_duty)

    def openings(self, why_waiting: Callable[[DueCall], str]) -> Iterator[PendingWork]:
        """Yield the pending openings, without dust. An expired credit cancels one for free.

        At a venue that takes quotes, no expiry cancels an order.
        """
        venue = self._logs.venue
        for call in () if self.quotes_orders else self.fills:
            account = _account(call)
            for number, order in enumerate(venue.queue(account), call.occasion):
                if order and not order.closes and self._value(*order[:2]) >= DUST_UUSD:
                    cause = f"its credit can expire, and {why_waiting(call)}"
                    key = account, number
                    yield PendingWork("opening", call.chain, key, OPENING_S, cause, account)

    def on_simulated(self, call: DueCall, first_fee: int, fees: Sequence[int]) -> GasCap:
        """Store and return the cap of a fill. `fees` are its whole queue's, if they are known."""
        queue, full_fee = self._logs.venue.queue(_account(call)), self._logs.fee or 0
        if self.quotes_orders:
            cap = single_fill_cap(queue, first_fee, full_fee, self._value)
        else:
            queue = queue[: call.times]
            fees = fees or assumed_fees(queue, first_fee, full_fee)
            cap = fill_cap(queue, fees, full_fee, self._value)
        self._caps[call] = call.times, cap
        return cap

    def cap(self, call: DueCall) -> GasCap | None:
        """Return the cap of a firing, or of a fill that has been simulated."""
        known = self._caps.get(call)
        return known[1] if known else call.cap

    def doubt(self, call: DueCall, now: float) -> str:
        """Return why a trigger is not fired at the price of its venue's feed, or no text."""
        if call.function != "trigger":
            return ""
        if self._snapshot is None:
            return "no price is agreed yet" if now - self._started_at < FIRST_VIEW_S else ""
        _, slot = call.arguments
        assert isinstance(slot, int)
        venue, account = self._logs.venue, _account(call)
        trigger = venue.triggers[account, slot]
        market = venue.markets[trigger.market_index]
        leg = Leg(call.chain, call.to, market, LegKind.PERP, venue.size(account, market))
        if fires_at_wrong_price(
            self._snapshot.state.prices, self._parameters.breakers, leg, trigger
        ):
            return "the venue's feed is too far from the agreed price"
        return ""

    def _holds_up_trigger(self, call: DueCall) -> bool:
        """Return whether a queue has the order of a trigger that can fire again once it ends."""
        venue, account = self._logs.venue, _account(call)
        return bool(call.value_uusd) and any(
            venue.trigger_of(account, order) for order in venue.queue(account) if order
        )

    def _value(self, market: bytes, size: int) -> int:
        agreed = self._snapshot.state.prices.get(market) if self._snapshot else None
        price_e8 = self._prices.get(market) or (agreed.price_e8 if agreed else 0)
        listed = self._parameters.margin.market_of.get(market)
        return ceil_div(abs(size) * price_e8, 10 ** (listed.decimals + 2)) if listed else 0


def _account(call: DueCall) -> bytes:
    account = call.arguments[0]
    assert isinstance(account, bytes)
    return account


def over_cap(cap: GasCap, fees: Fees, wei_per_usd: int) -> str:
    """Return why a call costs more than its cap at these fees, or no text."""
    price = fees.base + fees.tip
    gas = cap.gas * GAS_LIMIT_PERCENT // 100
    if gas * price + fees.rollup_fee(gas) <= cap.uusd * wei_per_usd // PPM:
        return ""
    return f"the fee of {price / GWEI:.4g} gwei is more than this transaction may cost"
