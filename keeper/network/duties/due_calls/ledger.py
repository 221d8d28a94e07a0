"""Account for a member's due calls and fills: their metrics, their fees, and the unpaid gas."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.network.duties.due_calls.unpaid_budget import UnpaidBudget
from keeper.transactions.executor import Executor
from keeper.transactions.request import TaskOutcome


class CallLedger:
    """One member's records. `earned(key=, uusd=)` records the fees of a mined transaction."""

    def __init__(
        self,
        executor: Executor,
        budget: UnpaidBudget,
        metrics: Metrics,
        earned: Callable[..., object] = lambda **_: None,
    ) -> None:
        self._executor, self.budget, self._earned = executor, budget, earned
        self._sent = metrics.counter(
            "keeper_due_calls_total",
            "Transactions that this member tried for calls that are open to anyone.",
            ("function", "status"),
        )
        self._filled = metrics.counter(
            "keeper_trades_filled_total", "Traders' orders this keeper tried to fill.", ("status",)
        )
        self._unpaid_gas = metrics.counter(
            "keeper_unpaid_orders_gas_usd_total",
            "Dollars of gas that this member spent on orders that pay no fill fee.",
            ("chain",),
        )

    def record(self, function: str, outcome: TaskOutcome, fees: Sequence[int]) -> None:
        """Record a transaction. `fees` has the µUSD that each of its fills pays."""
        status = outcome.status.value
        self._sent.labels(function, status).inc()
        if function in ("fill", "fill_quoted"):
            self._filled.labels(status).inc(max(1, len(fees)))
            uusd = sum(fees)
            if outcome.succeeded and uusd:
                self._earned(key=outcome.transaction, uusd=uusd)

    @contextmanager
    def unpaid_gas(self, chain: ChainId, cap_uusd: int) -> Iterator[Callable[[int], None]]:
        """Charge a cap to the budget before sending, so that a restart forgets no cost.

        The caller passes the wei that it has spent to the yielded function, which returns the rest.

        Raises:
            StoreBlockedError: the database cannot be written.
        """
        hour = self.budget.hour

        def spend(wei: int) -> None:
            if cap_uusd:
                uusd = ceil_div(wei * PPM, self._executor.wei_per_usd(chain))
                self.budget.charge(chain, hour, uusd - cap_uusd)
                self._unpaid_gas.labels(chain).inc(uusd / PPM)

        if cap_uusd:
            self.budget.charge(chain, hour, cap_uusd)
        try:
            yield spend
        except RemoteFault:
            spend(0)
            raise
