"""What a keeper earned and spent, as receipts say, and the coins it has for gas."""

from collections.abc import Callable
from typing import Any

from keeper.common.units import ChainId, ceil_div
from keeper.node.dashboard.event_log import VERSION_2_LABELS, EarningKind, EventLog
from keeper.node.dashboard.formatting import chain_name, coins, dollars, gas, title
from keeper.node.monitoring.gas_balance import GWEI, GasBalanceMonitor
from keeper.transactions.ledger import TransactionLedger
from policies.lib.view_index import WEI_PRICE

PLENTY = 1_000
"""Transactions beyond which nobody counts."""
LABELS: dict[str, str] = {
    EarningKind.LIQUIDATIONS: "Liquidations, after their gas",
    EarningKind.OTHER_WORK: "Other work",
    EarningKind.PENALTIES: "Fines",
    EarningKind.FILL_FEES: "Fees for filling orders",
    EarningKind.MEMBER_REWARDS: "Member rewards",
    EarningKind.AWARD_REWARDS: "Rewards for executed awards",
    EarningKind.GAS_REFUNDS: "Gas refunds",
    EarningKind.GUARD_BRIDGE_FEES: "Bridge fees of the guard, at most",
    EarningKind.RPC_CALLS: "RPC calls, at the configured price",
}


class Earnings:
    """The money of one keeper.

    Args:
        diary: what was earned, each with the gas it paid.
        ledger: everything that was paid for gas.
        purse: the accounts that pay it.
        coin: the price of a chain's coin in 10**-8 USD, or 0 where nobody knows it.
    """

    def __init__(
        self,
        diary: EventLog,
        ledger: TransactionLedger,
        purse: GasBalanceMonitor,
        coin: Callable[[ChainId], int],
    ) -> None:
        self._diary, self._ledger, self._purse, self._coin = diary, ledger, purse, coin

    def part(self) -> dict[str, Any]:
        """Return this part of the page."""
        flow: list[dict[str, Any]] = [
            {
                "id": VERSION_2_LABELS.get(code, code),
                "what": LABELS.get(code, code),
                "times": times,
                "uusd": uusd,
            }
            for code, times, uusd in self._diary.earned()
        ]
        flow += self._gas()
        total = sum(row["uusd"] or 0 for row in flow)
        say = "Nothing earned or spent yet."
        if flow:
            flow.append({"id": "sum", "what": "After costs", "times": None, "uusd": total})
            what = "Earned" if total >= 0 else "Spent"
            say = f"{what} {dollars(abs(total))} after costs since the home was made."
        return {"say": say, "flow": flow, "funds": self._funds()}

    def _gas(self) -> list[dict[str, Any]]:
        """Return what gas cost that is in no other row; in coins where these have no price."""
        booked, times, cost, rows = self._diary.gas_booked(), 0, 0, []
        for chain, (sent, gwei) in self._ledger.fees().items():
            known, paid = booked.get(chain, (0, 0))
            count, wei, price = sent - known, max(0, gwei - paid) * GWEI, self._coin(chain)
            if price:
                times, cost = times + count, cost + ceil_div(wei * price, WEI_PRICE)
            elif count > 0:
                what = f"Gas on {chain_name(chain)}: {gas(wei, chain)}"
                rows.append({"id": f"gas {chain}", "what": what, "times": count, "uusd": None})
        if times > 0:
            row = {"id": "gas", "what": "Gas for everything else", "times": times, "uusd": -cost}
            rows.append(row)
        return rows

    def _funds(self) -> list[dict[str, Any]]:
        """Return per chain the sending account that has least."""
        rows = []
        for chain, accounts in sorted(self._purse.held.items()):
            name, least = min(accounts.items(), key=lambda item: item[1].wei)
            rows.append(
                {
                    "id": str(chain),
                    "chain": f"{title(chain_name(chain))}, {name}",
                    "coins": coins(least.wei),
                    "pays": f"{least.pays:,}" if least.pays < PLENTY else f"over {PLENTY:,}",
                }
            )
        return rows
