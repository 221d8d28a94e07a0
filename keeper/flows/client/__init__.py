"""The trader's Python client. It needs only `network.json` and a key (docs/reference/client.md).

client.py, arguments.py, network_file.py   `Client`, the public interface, and its inputs
reader.py       reads of chains and contracts
connection.py, wallet_nonce.py   endpoints, transactions and waits
chains.py       the keeper's endpoints, for blocking callers
statement.py, figures.py   the account's statement, which all commands read, and its figures
account.py, recent.py   the account at the chains' heads, and its changes above the cut
sealed.py, keeper_answers.py, final_state.py   the account at the cut, from keepers or the chains
coin_owners.py  whether an account can hold bitcoin
keepers_view.py, standing.py   the health by which keepers decide, and liquidation prices
account_logs.py, history.py   the account's events, fills and liquidations
movements.py, past_values.py, discount.py, profit.py   its payments, and its profit after all costs
preview.py, waits.py   an order's effect, and the expected duration of each step
vault.py, credit.py, perps.py, settler.py   the operations of each contract
figure_text.py   equity and health as text
rates.py        borrowing rates, and the cost of holding a position
intent.py, steps.py, execution.py   intents: their records, types and runs
planning.py, plan_builder.py, NAME_plans.py   their plans
order_refunds.py   the refund of a cross-chain order without keepers
feed_prices.py, feed_rounds.py, feed_checks.py   prices, and closes while feeds disagree
closing.py, unwinding.py   closes of a hedge that keepers could take for one side alone
orders.py   an order without an intent
order_outcomes.py, displaced_closes.py   the end of an order, and the repeat of a cancelled close
triggers.py, trigger_watchers.py, trigger_history.py   stops at a venue, their watchers and fills
trigger_review.py, trigger_outlook.py, trigger_limits.py, flow_triggers.py   their checks
protection.py, price_exits.py, fired_stops.py   the step that protects an account
liquidation_watch.py, position_watch.py, watch_gaps.py, protection_gas.py   the checks of that step
open_withdrawals.py   orders that need the collateral of a withdrawal or a loan
largest_order.py   the largest opening that the collateral and the pool allow
pool_steps.py, request_delays.py   the outcome of a loan, and why other requests stay open
withdrawal_parts.py, withdrawal_payment.py   a withdrawal in parts, and the wait for each
vault_exit.py, keeper_silence.py   the withdrawal without keepers, and when to offer it
unpaid_withdrawals.py, queued_releases.py   why a withdrawal is not paid
cash_out.py, flow_legs.py   the withdrawal of a whole balance, and a payer's legs of a flow
transfers/      the choice of a route, and transfers over bridges
standby.py, standby_quote.py, standby_orders.py   a borrower's standby orders

A statement is an account as the keepers have sealed it, continued to the chains' heads.
A trigger is a position's stop loss or take profit. Its venue stores it, and keepers fire it.
An intent is an outcome that the trader asks for, such as holding a position or delivering tokens on
another chain. The client plans the steps and runs them.
"""

from keeper.flows.client.account import (
    MarginAccountState,
    PerpPosition,
    UnfinalEvent,
    UnpaidWithdrawal,
)
from keeper.flows.client.client import Client
from keeper.flows.client.credit import Credit
from keeper.flows.client.errors import OutcomeUnknownError, RefusedError, StillPendingError
from keeper.flows.client.history import HistoryEntry, ProfitTotals, TradeHistory
from keeper.flows.client.intent import IntentStep, TraderIntent
from keeper.flows.client.movements import BalanceMovement
from keeper.flows.client.perps import Trade
from keeper.flows.client.preview import OrderPreview
from keeper.flows.client.rates import TradeQuote
from keeper.flows.client.standby import Release
from keeper.flows.client.standby_orders import LockedOrder
from keeper.flows.client.standby_quote import StandbyQuote
from keeper.flows.client.transfers.choice import RouteOption
from keeper.flows.client.triggers import PositionTrigger
from keeper.flows.client.vault import Withdrawal
from keeper.flows.client.vault_exit import AccountExit, VaultExit

__all__ = [
    "AccountExit",
    "BalanceMovement",
    "Client",
    "Credit",
    "HistoryEntry",
    "IntentStep",
    "LockedOrder",
    "MarginAccountState",
    "OrderPreview",
    "OutcomeUnknownError",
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
