"""The types that describe a margin account. newest.py and statement.py fill them."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Literal

from keeper.common.amounts import dollars, format_units
from keeper.common.units import ChainId
from keeper.snapshot.queries.objects import (
    AccountLoan,
    AccountPool,
    AccountRequest,
    CoinPayment,
    QueuePlace,
)
from keeper.trader.account.triggers import PositionTrigger


@dataclass(frozen=True, slots=True)
class Balance:
    """One token on one chain, in its smallest unit.

    `value_uusd` is that of the deposited part. `withdrawable` is the most that keepers would
    release, after a move of the prices by 1 %.
    """

    chain: ChainId
    token: str
    decimals: int
    deposited: int
    wallet: int
    value_uusd: int | None = None
    withdrawable: int = 0


@dataclass(frozen=True, slots=True)
class PerpPosition:
    """A position.

    Args:
        size: in 10**-decimals, and negative for a short.
        profit_uusd: the profit from `entry_price_e8` to `price_e8`.
        entry_price_e8: the average price, with the funding up to the position's last change.
        liquidation_price_e8: where keepers begin to liquidate the account if only this underlying
            moves. It is None if no price does that, or if a price is missing.
        funding_uusd: the funding since that change, negative if the position pays it.
        fees_uusd: the fees of opening this size and of closing it now.
        net_profit_uusd: the profit after both. The borrowing fee is paid from the balance.
        total_profit_uusd: the profit that remains after a close now: also after the spread, the
            borrowing fee and the discount on tokens that pay a loss. Positions share the account's
            borrowing fee by their value and time. It is None if that fee is not known apart.
        triggers: its stop losses and take profits, with who watches each.
        venue_price_e8: the answer of its venue's feed, or 0. `price_e8` is the feeds' median.
        spread_uusd: the part of the total's costs that a close pays only if the feed is quiet.
    """

    chain: ChainId
    market: str
    decimals: int
    size: int
    price_e8: int
    profit_uusd: int
    notional_uusd: int = 0
    entry_price_e8: int = 0
    liquidation_price_e8: int | None = None
    funding_uusd: int = 0
    fees_uusd: int = 0
    net_profit_uusd: int | None = None
    total_profit_uusd: int | None = None
    triggers: tuple[PositionTrigger, ...] = ()
    venue_price_e8: int = 0
    spread_uusd: int = 0


@dataclass(frozen=True, slots=True)
class UnfinalEvent:
    """An event of the account that is expected to be final in `final_in_s`.

    `kind` is "deposit", "withdrawal", "credit", "order", "trade" or "liquidation".
    """

    chain: ChainId
    kind: str
    text: str
    transaction: str
    final_in_s: int


@dataclass(frozen=True, slots=True)
class UnpaidWithdrawal:
    """An open or queued withdrawal, and why it is not paid. `amount` is None if it is unknown.

    Without `is_delayed`, it is expected to be paid in the usual time.
    """

    chain: ChainId
    vault: str
    token: str
    decimals: int
    amount: int | None = None
    reason: str = ""
    is_delayed: bool = False

    def __str__(self) -> str:
        amount = "" if self.amount is None else f"{format_units(self.amount, self.decimals)} "
        return f"the withdrawal of {amount}{self.token} on chain {self.chain} waits: {self.reason}"


@dataclass(frozen=True, slots=True)
class PendingTrade:
    """An order in a venue's queue or about to be sent, or a flow's locked leg.

    Args:
        size: the signed size to open, or the positive size to close.
        margin_uusd: the initial margin of that size. All amounts are at the venue's price.
        flow: the ID of the flow that has locked it; empty once it is an order.
        is_unsent: whether a running command of this computer has yet to send it.
    """

    chain: ChainId
    market: str
    decimals: int
    size: int
    closes: bool
    notional_uusd: int
    margin_uusd: int
    fees_uusd: int
    placed_by: Literal["owner", "trigger", "flow"] = "owner"
    flow: str = ""
    is_unsent: bool = False

    def change_of(self, held: int) -> int:
        """Return the signed change that the venue would make to a position."""
        if self.closes:
            return min(self.size, abs(held)) * (-1 if held > 0 else 1)
        return self.size if self.size * held >= 0 else 0

    def __str__(self) -> str:
        action = "close" if self.closes else f"open a {'long' if self.size > 0 else 'short'} of"
        source = "a" if self.placed_by == "owner" else f"a {self.placed_by}'s"
        kind = "locked leg" if self.flow else "pending order"
        kind = "running command" if self.is_unsent else kind
        amount = format_units(abs(self.size), self.decimals)
        return f"{source} {kind} to {action} {amount} {self.market} on chain {self.chain}"


@dataclass(frozen=True, slots=True)
class ExpectedCharge:
    """What the account will owe once a liquidation at an outvoted feed is final.

    With `is_counted`, it is also a part of the health by which keepers liquidate now.
    """

    chain: ChainId
    market: str
    amount_uusd: int
    is_counted: bool

    def __str__(self) -> str:
        return (
            f"keepers are expected to charge {dollars(self.amount_uusd)} for the liquidation of"
            f" {self.market} on chain {self.chain}, because the other feeds outvoted its price"
        )


@dataclass(frozen=True, slots=True)
class VenueState:
    """An account's unexpired credit and pending orders at one venue."""

    chain: ChainId
    credit_uusd: int
    credit_expiry: int
    pending_orders: int


@dataclass(frozen=True, slots=True)
class MarginAccountState:
    """A margin account. The margin figures are None where a price is missing.

    `health_ppm` is also None for an account without a margin requirement. `free_collateral_uusd`
    counts open `requests` as served, and unused credit as given back. `lendable_uusd` is
    the largest loan, after a move of the prices by 1 %. `coins` are on Bitcoin-family chains.
    `withdrawals` are the unpaid ones, and a delayed one is also among the `warnings`.

    `unknown` gives the cause of each part that the figures lack: "coins", "cover" (also in
    `cover_unknown`), "parameters", "debts", "requests", "pending", "confirmation" by a second
    keeper, or the "final_state" of the `unread_chains`.

    The figures count the expected `charges`. The `pending` trades are not among the `positions`.
    `health_after_requests_ppm` also counts open loans and withdrawals, and is None without any.

    Keepers liquidate by `keepers_health_ppm`, which differs from `health_ppm` while events are
    `in_flight`. `keepers_health_unknown` and `in_flight_unknown` say why either could not be read.

    `total_profit_uusd` is the account's profit since its start, after all costs and a close of its
    positions now. Without it, `total_profit_unknown` gives the cause.
    """

    account: bytes
    balances: tuple[Balance, ...]
    positions: tuple[PerpPosition, ...]
    venues: tuple[VenueState, ...]
    equity_uusd: int | None
    requirement_uusd: int | None
    free_collateral_uusd: int | None
    health_ppm: int | None
    unread_chains: tuple[ChainId, ...] = ()
    pools: tuple[AccountPool, ...] = ()
    deleveraging: tuple[QueuePlace, ...] = ()
    warnings: tuple[str, ...] = ()
    cover_unknown: str = ""
    keepers_health_ppm: int | None = None
    keepers_health_unknown: str = ""
    in_flight: tuple[UnfinalEvent, ...] = ()
    in_flight_unknown: str = ""
    unknown: Mapping[str, str] = field(default_factory=dict, hash=False)
    lendable_uusd: int = 0
    coins: tuple[Balance, ...] = ()
    coin_payments: tuple[CoinPayment, ...] = ()
    loans: tuple[AccountLoan, ...] = ()
    requests: tuple[AccountRequest, ...] = ()
    withdrawals: tuple[UnpaidWithdrawal, ...] = ()
    total_profit_uusd: int | None = None
    total_profit_unknown: str = ""
    pending: tuple[PendingTrade, ...] = ()
    charges: tuple[ExpectedCharge, ...] = ()
    health_after_requests_ppm: int | None = None

    def json(self) -> dict[str, Any]:
        """Return the values of `keeper trade account show --json`, apart from its history."""
        objects = "pools", "deleveraging", "coin_payments", "loans", "requests"
        return asdict(self) | {key: [row.json() for row in getattr(self, key)] for key in objects}
