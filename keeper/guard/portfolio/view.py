"""Format a portfolio, the accounts of one address on all venues, as JSON and as text."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

from keeper.common.amounts import approx_dollars
from keeper.common.units import PPM
from keeper.venues.margin_account import (
    MarginAccount,
    MarginHolding,
    net_delta,
    price_text,
    yearly_carry,
)

MOVES = (Decimal("-0.2"), Decimal("0.2"))
"""The price moves whose effect is shown by default."""


def micro(amount: Decimal) -> int:
    """Convert dollars to µUSD, or a fraction to ppm, rounding down."""
    return math.floor(amount * PPM)


def size_text(size: Decimal, name: str) -> str:
    """Format a signed size with at most six decimals."""
    return f"{size:+,.6f}".rstrip("0").rstrip(".") + f" {name}"


def move_text(move: Decimal) -> str:
    """Format a price move in percent."""
    return f"{(move * 100).normalize():+f}%"


def after_move(account: MarginAccount, move: Decimal) -> tuple[Decimal, Decimal]:
    """Return (equity, missing margin) after every underlying has moved by the same fraction."""
    # `adverse_directions` has a key per underlying. The surplus is equity less maintenance margin.
    moved = account.moved(dict.fromkeys(account.adverse_directions, move))
    return moved.equity, max(-moved.surplus({}), Decimal(0)) * account.can_be_liquidated


def outcome_text(account: MarginAccount, move: Decimal) -> str:
    """Describe the effect of a price move on an account."""
    missing = after_move(account, move)[1]
    return f"liquidated, lacks {approx_dollars(micro(missing))}" if missing else "holds"


def liquidation_text(account: MarginAccount, holding: MarginHolding) -> str:
    """Format a holding's liquidation price with its distance from the mark price."""
    price = account.liquidation_price(holding)
    return (
        f"{price_text(price)} ({price / holding.price - 1:+.1%})" if price and holding.price else ""
    )


def holding_text(holding: MarginHolding) -> str:
    """Format a holding's size. A perpetual is named after its underlying."""
    if holding.kind == "perp":
        return size_text(holding.size, holding.underlying or holding.symbol)
    return f"{size_text(holding.size, holding.symbol)} {holding.kind}"


def rate_text(holding: MarginHolding) -> str:
    """Format the yearly rate that a holding earns, as a negative one if it pays."""
    rate = holding.yearly_rate
    return "" if rate is None else f"{rate if holding.size > 0 else -rate:+.1%}"


def accrued_text(holding: MarginHolding) -> str:
    """Format the funding that a holding has earned, with its period."""
    period = f"in {holding.accrued_days} days" if holding.accrued_days else "since opening"
    return (
        ""
        if holding.accrued is None
        else f"{approx_dollars(micro(holding.accrued), plus='+')} {period}"
    )


def carry_by_underlying(accounts: Sequence[MarginAccount]) -> dict[str, int | None]:
    """Return µUSD a year; None if a rate is unknown. A dollar debt counts for its collateral."""
    grouped: dict[str, list[MarginHolding]] = {}
    for account in accounts:
        main = next(iter(net_delta([account])), "")
        for holding in account.holdings:
            if holding.kind != "spot":
                grouped.setdefault(holding.underlying or main or "USD", []).append(holding)
    sums = {name: yearly_carry(holdings) for name, holdings in grouped.items()}
    return {name: None if carry is None else micro(carry) for name, carry in sums.items()}


def thinned(samples: Sequence[tuple[int, int]], count: int) -> list[tuple[int, int]]:
    """Return at most `count` of some (time, value), as the means of equal runs."""
    step = math.ceil(len(samples) / count) or 1
    runs = (samples[at : at + step] for at in range(0, len(samples), step))
    return [(run[-1][0], sum(value for _, value in run) // len(run)) for run in runs]


@dataclass(frozen=True, slots=True)
class Portfolio:
    """The accounts of an address.

    Args:
        address: the owner.
        accounts: those with positions or funds.
        read: the venues that answered.
        unknown: by venue, why it could not be read. Its positions are missing from all totals.
    """

    address: str
    accounts: Sequence[MarginAccount]
    read: Sequence[str] = ()
    unknown: Mapping[str, str] = field(default_factory=dict)

    def to_json(self, moves: Sequence[Decimal] = MOVES) -> dict[str, Any]:
        """Return plain values. Sizes and prices are decimal strings, and money is µUSD."""
        return {
            "address": self.address,
            "complete": not self.unknown,
            "equity_uusd": sum(micro(account.equity) for account in self.accounts),
            "accounts": [_account_json(account, moves) for account in self.accounts],
            "net_delta": [
                {"underlying": name, "size": _number(size), "value_uusd": micro(value)}
                for name, (size, value) in net_delta(self.accounts).items()
            ],
            "carry": [
                {"underlying": name, "yearly_uusd": carry}
                for name, carry in carry_by_underlying(self.accounts).items()
            ],
            "read": list(self.read),
            "unknown": [{"venue": venue, "error": error} for venue, error in self.unknown.items()],
        }


def _number(value: Decimal | None) -> str | None:
    return None if value is None else f"{Decimal(f'{value:.15g}').normalize():f}"


def _account_json(account: MarginAccount, moves: Sequence[Decimal]) -> dict[str, Any]:
    outcomes = [(move, *after_move(account, move)) for move in moves]
    return {
        "venue": account.venue,
        "account": account.name,
        "equity_uusd": micro(account.equity),
        "maintenance_uusd": -micro(-account.maintenance),  # rounded up
        # `distance` is the adverse price move that liquidates the account. `mismatch` says how our
        # liquidation price differed from the venue's, and `unsupported` why the guard does not act.
        "distance_ppm": None if account.distance is None else micro(account.distance),
        "mismatch": account.mismatch or None,
        "unsupported": account.unsupported or None,
        "caveat": account.caveat or None,
        "margin_ratio": _number(account.margin_ratio),
        # The symbols of the holdings without a price, which add nothing to the equity.
        "unpriced": account.unpriced,
        "positions": [
            {
                "symbol": holding.symbol,
                "underlying": holding.underlying or None,
                "kind": holding.kind,
                "size": _number(holding.size),
                "price": _number(holding.price),
                "value_uusd": micro(holding.value),
                "liquidation_price": _number(account.liquidation_price(holding)),
                "yearly_rate": _number(holding.yearly_rate),
                "accrued_uusd": None if holding.accrued is None else micro(holding.accrued),
                "accrued_days": holding.accrued_days or None,
            }
            for holding in account.holdings
        ],
        "moves": [
            {
                "move_ppm": micro(move),
                "equity_uusd": micro(equity),
                "liquidated": missing > 0,
                "lacks_uusd": -micro(-missing),
            }
            for move, equity, missing in outcomes
        ],
    }
