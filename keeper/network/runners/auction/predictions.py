"""Predict an award's profit from the policy's decision, although the task has changed since."""

from collections.abc import Iterable, Mapping

from keeper.snapshot.competition.state import OpenAward
from keeper.snapshot.competition.tasks.task import LiquidationTask
from policies.api import Act, Decision

MAX_REMEMBERED = 4_096
"""More positions than a keeper can bid for before it executes the first."""


class ProfitPredictions:
    """Remembers the costs that a policy expects for each position: the bonus less its profit."""

    def __init__(self) -> None:
        self._costs: dict[bytes, int] = {}

    def add(self, decisions: Iterable[Decision], tasks: Mapping[bytes, LiquidationTask]) -> None:
        """Remember a policy's decisions on the tasks that it saw, which are keyed by subject."""
        for decision in decisions:
            if isinstance(decision, Act) and decision.task in tasks:
                self._costs.pop(decision.task, None)
                self._costs[decision.task] = tasks[decision.task].bonus - decision.profit
        while len(self._costs) > MAX_REMEMBERED:
            del self._costs[next(iter(self._costs))]

    def profit(self, award: OpenAward, rank: int) -> int:
        """Return the µUSD of the awarded bonus, less the known costs and the winner's price."""
        costs = self._costs.get(award.task.target.subject, 0)
        return award.task.bonus - costs - (award.price if rank == 0 else 0)
