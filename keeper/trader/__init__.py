"""The trader's Python client. It needs only `network.json` and a key (docs/reference/client.md).

A part imports only from the parts below it:

page/            the trader's page
client.py        `Client`, the public interface
execution.py     the run of an intent
standing.py      the account as `show` prints it
plans/           what a request would do and cost
protection/      the watch on the trader's computer
intents/         stored steps, and bridge transfers
vault/           deposits, withdrawals and exits
venue/           orders, credit and triggers
notices.py       the sentences on a near liquidation, a past one and a debt
history/, standby/   an account's past, and a borrower's standby orders
account/         the statement
connection/      endpoints, wallets and errors

A statement is an account as the keepers have sealed it, continued to the chains' heads.
A trigger is a position's stop loss or take profit. Its venue stores it, and keepers fire it.
An intent is an outcome that the trader asks for, such as holding a position or delivering tokens on
another chain. The client plans the steps and runs them.
"""

from keeper.trader.account.rates import TradeQuote
from keeper.trader.account.state import (
    ExpectedCharge,
    MarginAccountState,
    PendingTrade,
    PerpPosition,
    UnfinalEvent,
    UnpaidWithdrawal,
)
from keeper.trader.account.triggers import PositionTrigger
from keeper.trader.client import Client
from keeper.trader.connection.errors import OutcomeUnknownError, RefusedError, StillPendingError
from keeper.trader.history.fills import HistoryEntry, ProfitTotals, TradeHistory
from keeper.trader.history.movements import BalanceMovement
from keeper.trader.intents.intent import IntentStep, TraderIntent
from keeper.trader.intents.transfers.choice import RouteOption
from keeper.trader.plans.preview import OrderPreview
from keeper.trader.standby.borrower import Release
from keeper.trader.standby.orders import LockedOrder
from keeper.trader.standby.quote import StandbyQuote
from keeper.trader.vault.balances import Withdrawal
from keeper.trader.vault.exit import AccountExit, VaultExit
from keeper.trader.venue.credit import Credit
from keeper.trader.venue.perps import Trade

__all__ = [
    "AccountExit",
    "BalanceMovement",
    "Client",
    "Credit",
    "ExpectedCharge",
    "HistoryEntry",
    "IntentStep",
    "LockedOrder",
    "MarginAccountState",
    "OrderPreview",
    "OutcomeUnknownError",
    "PendingTrade",
    "PerpPosition",
    "PositionTrigger",
    "ProfitTotals",
    "RefusedError",
    "Release",
    "RouteOption",
    "StandbyQuote",
    "StillPendingError",
    "Trade",
    "TradeHistory",
    "TradeQuote",
    "TraderIntent",
    "UnfinalEvent",
    "UnpaidWithdrawal",
    "VaultExit",
    "Withdrawal",
]
