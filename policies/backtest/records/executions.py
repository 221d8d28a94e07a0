"""Read from a record's income ledger how each award ended. Amounts are in µUSD."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from policies.records.format import KIND_OF_DESK, ORDERS
from policies.records.income import OWN, IncomeEntry, IncomeKind


@dataclass(frozen=True, slots=True)
class PaidWork:
    """A liquidation or a delivery. `income` is its bonus or fee, and `gas` is None if unknown."""

    is_own: bool
    income: int
    price: int
    gas: int | None


class Executions:
    """The executions of one desk by any keeper, and the sums of the keeper that recorded them."""

    def __init__(self, ledger: Iterable[IncomeEntry], keeper: bytes, desk: str) -> None:
        work = IncomeKind.DELIVERIES if desk == ORDERS else IncomeKind.LIQUIDATIONS
        self._keeper = keeper
        self._work: dict[bytes, IncomeEntry] = {}
        self._gas: dict[bytes, int] = {}
        own = Counter[IncomeKind]()
        self.own_count = 0
        for entry in ledger:
            if entry.keeper == OWN and entry.policy == KIND_OF_DESK.get(desk):
                own[entry.kind] += entry.uusd or 0
                self.own_count += entry.kind is work
            if entry.kind is work and (entry.keeper != OWN or entry.key not in self._work):
                self._work[entry.key] = entry
            elif entry.kind is IncomeKind.GAS and entry.uusd is not None:
                self._gas[entry.key] = -entry.uusd
        self.own_net = own[work] + own[IncomeKind.GAS]
        """What the keeper's executions earned after their prices and gas."""
        self.own_other = own.total() - self.own_net
        """Its policy's rewards, less its penalties."""
        self._mean_gas = -own[IncomeKind.GAS] // self.own_count if self.own_count else None

    def of(self, key: bytes) -> PaidWork | None:
        """Return the execution of a liquidation's award or of an order, if there was one."""
        entry = self._work.get(key)
        if entry is None or entry.uusd is None:
            return None
        is_own, gas = entry.keeper in (OWN, self._keeper), self._gas.get(key, self._mean_gas)
        return PaidWork(is_own, entry.uusd + entry.price, entry.price, gas)
