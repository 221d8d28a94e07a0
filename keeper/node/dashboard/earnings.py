"""The dashboard's earnings and costs, from the income ledger, and the gas balances.

In the JSON, `say` is the summary sentence, `flow` the income and cost rows, `times` a count, `uusd`
millionths of a dollar, `coins` a native token balance, and `pays` the transactions it pays for.
"""

from collections import Counter

from keeper.common.amounts import truncated_dollars
from keeper.common.chains.facts import GWEI
from keeper.common.formatting import chain_name, gas, native_amount, title
from keeper.common.json_object import Json
from keeper.common.units import ChainId
from keeper.node.dashboard.objects import EarningsRow, EarningsSection, GasFundsRow
from keeper.node.income.ledger import IncomeLedger, NativePrice
from keeper.node.income.older_tables import OLDER_LABELS
from keeper.node.income.transactions import book_gas
from keeper.node.monitoring.gas_balance import GasBalanceMonitor
from keeper.transactions.ledger import TransactionLedger
from policies.api import Kind
from policies.records.income import IncomeKind

MAX_SHOWN_COUNT = 1_000
"""Above this number of affordable transactions, the exact count is not shown."""
LABELS: dict[str, str] = {
    IncomeKind.LIQUIDATIONS: "Liquidations, net of gas",
    IncomeKind.OTHER_WORK: "Other transactions",
    IncomeKind.PENALTIES: "Penalties",
    IncomeKind.FILL_FEES: "Fees for filling perpetual orders",
    IncomeKind.DELIVERIES: "Cross-chain orders, net of gas",
    IncomeKind.GAS: "Gas for everything else",
    IncomeKind.MEMBER_REWARDS: "Member rewards",
    IncomeKind.AWARD_REWARDS: "Rewards for executed awards",
    IncomeKind.GAS_REFUNDS: "Gas refunds",
    IncomeKind.GUARD_BRIDGE_FEES: "Guard bridge fees (upper bound)",
    IncomeKind.ROUTING_BRIDGE_FEES: "Routing bridge fees",
    IncomeKind.RPC_CALLS: "RPC calls, at the configured price",
    IncomeKind.STANDBY_FEES: "Fees for filling standby orders",
    IncomeKind.PREMIUMS: "Premiums for standby duties",
}
_ROW_OF_GAS: dict[str, str] = {
    Kind.LIQUIDATION: IncomeKind.LIQUIDATIONS,
    Kind.FILLING: IncomeKind.DELIVERIES,
}
"""The policies whose row is net of their gas."""


class Earnings:
    """The earnings, costs and gas balances of one keeper.

    Args:
        ledger: all gas payments.
        balances: the accounts that pay for gas.
        native_price: returns a chain's native token price in 10**-8 USD, or 0 if it is unknown.
    """

    def __init__(
        self,
        income: IncomeLedger,
        ledger: TransactionLedger,
        balances: GasBalanceMonitor,
        native_price: NativePrice,
    ) -> None:
        self._income, self._ledger = income, ledger
        self._balances, self._native_price = balances, native_price

    def poll(self) -> None:
        """Book the gas of new transactions."""
        book_gas(self._income, self._ledger, self._native_price)

    def section(self) -> Json[EarningsSection]:
        """Return this section of the dashboard."""
        rows = self._income_rows()
        total = sum(row["uusd"] or 0 for row in rows)
        summary = "Nothing earned or spent yet."
        if rows:
            rows.append(EarningsRow(id="sum", what="After costs", times=None, uusd=total).json())
            label = "Earned" if total >= 0 else "Spent"
            summary = (
                f"{label} {truncated_dollars(abs(total))} after costs since this keeper was set up."
            )
        return EarningsSection(caption=summary, flow=rows, funds=self._gas_balance_rows()).json()

    def _income_rows(self) -> list[Json[EarningsRow]]:
        """Return a row for each kind, the largest first, and then the costs without a price."""
        counts, uusd = Counter[str](), Counter[str]()
        unpriced, gwei = Counter[tuple[str, ChainId]](), Counter[tuple[str, ChainId]]()
        for total in self._income.totals():
            if not total.is_priced:
                unpriced[total.kind, total.chain] += total.count
                gwei[total.kind, total.chain] -= total.gwei
            elif total.kind == IncomeKind.GAS and total.policy in _ROW_OF_GAS:
                uusd[_ROW_OF_GAS[total.policy]] += total.uusd
            else:
                counts[total.kind] += total.count
                uusd[total.kind] += total.uusd
        rows = [
            EarningsRow(OLDER_LABELS.get(kind, str(kind)), LABELS[kind], counts[kind], amount)
            for kind, amount in uusd.most_common()
        ]
        for (kind, chain), count in unpriced.items():
            name = "Gas" if kind == IncomeKind.GAS else LABELS[kind]
            label = f"{name} on {chain_name(chain)}: {gas(gwei[kind, chain] * GWEI, chain)}"
            rows.append(EarningsRow(f"{kind} {chain}", label, count, None))
        return [row.json() for row in rows]

    def _gas_balance_rows(self) -> list[Json[GasFundsRow]]:
        """Return the sending account with the lowest balance on each chain."""
        rows = []
        for chain, accounts in sorted(self._balances.balances.items()):
            name, lowest = min(accounts.items(), key=lambda item: item[1].wei)
            rows.append(
                GasFundsRow(
                    id=str(chain),
                    chain=f"{title(chain_name(chain))}, {name}",
                    balance=native_amount(lowest.wei),
                    pays=f"{lowest.affordable:,}"
                    if lowest.affordable < MAX_SHOWN_COUNT
                    else f"over {MAX_SHOWN_COUNT:,}",
                ).json()
            )
        return rows
