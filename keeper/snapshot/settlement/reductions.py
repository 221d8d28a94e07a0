"""Limit the value that flows trade at venues, per market and time window.

    trades of a flow ─▶ (chain, market) → µUSD ─┬─ more than a whole window     ─▶ never
                                                ├─ more than what is left of it ─▶ it waits
                                                └─ fits                         ─▶ taken

An owner can trade at a venue at any time. Flows let many owners trade at once, and the venue fills
any amount at the oracle price, so flows have a limit
(`liquidation.window_value`). The venue reserves the credit for a new position when the leg that
opens it is locked in escrow. An account that has become liquidatable since then opens nothing.
"""

from collections.abc import Iterable
from dataclasses import replace

from keeper.common.legs import LegKind
from keeper.common.units import ChainId, ceil_div
from keeper.contracts.records.escrow import FlowLeg
from keeper.snapshot.decisions import Context
from keeper.snapshot.flow_state import CountedClose, FlowState

Market = tuple[ChainId, bytes]
MAX_COUNTED_CLOSES = 1_024
"""Positions whose closes the state records.

Flood: each needs an account with a position. Each close of a further position counts in full
against the limit on reductions.
"""


def is_tradable(context: Context, legs: Iterable[FlowLeg]) -> bool:
    """Return whether the venues of the network can ever trade what the legs ask for.

    A leg at an unknown venue would count as executed without ever trading.
    """
    markets = context.parameters.margin.market_of
    for leg in legs:
        venue = context.network.chain(leg.chain).contract("Perps")
        # In a leg that trades, the field `vault` names the venue.
        if leg.trades and (leg.vault != venue or leg.market not in markets):
            return False
        if opens(context, leg):
            account = trading_account(context, leg)
            if account in context.forgery.recipients:
                return False  # the credit that the leg reserved may be forged
            margin = context.margins.get(account)
            if margin is not None and not margin.healthy:
                return False
    values = traded_values(context, legs)
    limit = context.parameters.liquidation.window_value
    return values is None or all(value <= limit for value in values.values())


def traded_values(context: Context, legs: Iterable[FlowLeg]) -> dict[Market, int] | None:
    """Return the value that legs trade per market, in µUSD rounded up; None if a price is stale.

    A close counts only up to the open position, so a leg without a position uses no capacity.
    """
    values: dict[Market, int] = {}
    for leg in legs:
        if not leg.trades:
            continue
        price = context.prices.get(leg.market)
        if price is None or price.stale:
            return None
        unit = 10 ** (context.parameters.margin.market_of[leg.market].decimals + 2)
        key = (leg.chain, leg.market)
        size = leg.amount if opens(context, leg) else min(leg.amount, position_size(context, leg))
        values[key] = values.get(key, 0) + ceil_div(size * price.price_e8, unit)
    return values


def opens(context: Context, leg: FlowLeg) -> bool:
    """Return whether a leg opens a position."""
    return bool(leg.opens) and context.network.contracts.flows_open_positions


def trading_account(context: Context, leg: FlowLeg) -> bytes:
    """Return the margin account that trades. The leg's `receiver` holds its index."""
    number = leg.account if opens(context, leg) else int.from_bytes(leg.receiver, "big")
    return context.network.account(leg.payer, number)


def position_size(context: Context, leg: FlowLeg) -> int:
    """Return the unsigned size of the position that a leg trades."""
    account = trading_account(context, leg)
    place = (leg.chain, leg.vault, leg.market, LegKind.PERP)
    for position in context.legs.get(account, ()):
        if (position.chain, position.venue, position.market, position.kind) == place:
            return abs(position.size)
    return 0


class Windows:
    """The value that flows have traded in each market's current window, during one view."""

    def __init__(self, context: Context, state: FlowState) -> None:
        self._context = context
        self._traded = {
            (chain, market): value
            for chain, market, number, value in state.windows
            if number == _window_number(context, chain)
        }
        self._closes = {
            (one.chain, one.market, one.account): one
            for one in state.closes
            if one.window == _window_number(context, one.chain)
        }

    def rows(self) -> tuple[tuple[ChainId, bytes, int, int], ...]:
        """Return the windows for the state."""
        return tuple(
            (chain, market, _window_number(self._context, chain), value)
            for (chain, market), value in sorted(self._traded.items())
        )

    def closes(self) -> tuple[CountedClose, ...]:
        """Return the counted closes for the state."""
        return tuple(one for _, one in sorted(self._closes.items()))

    def reserve(self, legs: Iterable[FlowLeg]) -> bool:
        """Return whether the legs' trades fit in the windows, and reserve the capacity if so."""
        context, closes = self._context, dict(self._closes)
        legs = [self._uncounted(leg, closes) for leg in legs]
        values = traded_values(context, legs)
        if values is None:
            return False
        after = {key: value + self._traded.get(key, 0) for key, value in values.items()}
        if any(value > context.parameters.liquidation.window_value for value in after.values()):
            return False
        self._traded, self._closes = self._traded | after, closes
        return True

    def _uncounted(
        self, leg: FlowLeg, closes: dict[tuple[ChainId, bytes, bytes], CountedClose]
    ) -> FlowLeg:
        """Return a close as far as earlier ones leave its position open, and add it to them."""
        context = self._context
        if not leg.trades or opens(context, leg):
            return leg
        key = leg.chain, leg.market, trading_account(context, leg)
        before = closes.get(key) or CountedClose(*key, _window_number(context, leg.chain), 0, 0)
        largest = max(before.largest, position_size(context, leg))
        amount = min(leg.amount, largest - before.closed)
        if amount and (key in closes or len(closes) < MAX_COUNTED_CLOSES):
            closes[key] = replace(before, closed=before.closed + amount, largest=largest)
        return replace(leg, amount=amount)


def _window_number(context: Context, chain: ChainId) -> int:
    # A chain's clock is its timestamp at the cut, or its block number under contract version 1.
    now = context.clocks.get(chain)
    blocks = context.parameters.liquidation.window_blocks
    return -1 if now is None else now // blocks
