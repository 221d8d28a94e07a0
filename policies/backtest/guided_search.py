"""Let Optuna choose the next settings from the profits of the earlier ones.

Its tree-structured Parzen estimator draws where the best trials lie (Bergstra and others, 2011).
The trials depend only on the seed and the profits, so an interrupted sweep repeats them.
"""

from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any

from policies.backtest.setting_ranges import SettingRange

Config = dict[str, Any]
BATCH = 2
"""The trials that run together. It is not the number of cores, so that all machines agree."""


class GuidedSearch:
    """One search.

    Raises:
        ValueError: Optuna is not installed.
    """

    def __init__(self, ranges: Sequence[SettingRange], seed: int) -> None:
        try:
            optuna: Any = import_module("optuna")
        except ImportError:
            raise ValueError("a guided search needs Optuna; install the extra `tuning`") from None
        optuna.logging.set_verbosity(optuna.logging.WARNING)
        sampler = optuna.samplers.TPESampler(seed=seed % 2**32)
        self._study = optuna.create_study(direction="maximize", sampler=sampler)
        self._ranges = ranges

    def run(self, trials: int, profits_of: Callable[[list[Config]], list[float]]) -> None:
        """Try so many settings. `profits_of` gives minus infinity for those that failed."""
        for done in range(0, trials, BATCH):
            batch = [self._study.ask() for _ in range(min(BATCH, trials - done))]
            configs = [{one.name: _value(trial, one) for one in self._ranges} for trial in batch]
            for trial, profit in zip(batch, profits_of(configs), strict=True):
                self._study.tell(trial, profit)


def _value(trial: Any, choice: SettingRange) -> Any:
    name, values = choice.name, choice.values
    if not values:
        if isinstance(choice.low, int) and isinstance(choice.high, int):
            return trial.suggest_int(name, choice.low, choice.high)
        return choice.rounded(trial.suggest_float(name, choice.low, choice.high))
    if all(type(value) in (int, float) for value in values):  # neighbours earn about the same
        return sorted(values)[trial.suggest_int(name, 0, len(values) - 1)]
    return values[trial.suggest_categorical(name, range(len(values)))]
