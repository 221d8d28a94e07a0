"""Let Optuna choose the next settings from the profits of the earlier ones.

Its tree-structured Parzen estimator draws where the best trials lie (Bergstra and others, 2011).
The first trial has the policy's current settings, which are often close to a narrow optimum.
The trials depend only on the seed and the profits, so an interrupted sweep repeats them.
"""

from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from typing import Any

from keeper.common.errors import install_extra
from policies.backtest.sweeps.setting_ranges import SettingRange

Config = dict[str, Any]
BATCH = 2
"""The trials that run together. It is not the number of cores, so that all machines agree."""


class GuidedSearch:
    """One search, which begins with those of the `current` settings that lie in their ranges.

    Raises:
        ValueError: Optuna is not installed.
    """

    def __init__(
        self, ranges: Sequence[SettingRange], current: Mapping[str, Any], seed: int
    ) -> None:
        try:
            optuna: Any = import_module("optuna")
        except ImportError:
            raise ValueError(f"a guided search needs Optuna; {install_extra('tuning')}") from None
        optuna.logging.set_verbosity(optuna.logging.WARNING)
        sampler = optuna.samplers.TPESampler(seed=seed % 2**32)
        self._study = optuna.create_study(direction="maximize", sampler=sampler)
        self._ranges = ranges
        first = {one.name: _parameter(current.get(one.name), one) for one in ranges}
        self._study.enqueue_trial({name: one for name, one in first.items() if one is not None})

    def run(self, trials: int, profits_of: Callable[[list[Config]], list[float]]) -> None:
        """Try so many settings. `profits_of` gives minus infinity for those that failed."""
        for done in range(0, trials, BATCH):
            batch = [self._study.ask() for _ in range(min(BATCH, trials - done))]
            configs = [{one.name: _value(trial, one) for one in self._ranges} for trial in batch]
            for trial, profit in zip(batch, profits_of(configs), strict=True):
                self._study.tell(trial, profit)


def _value(trial: Any, choice: SettingRange) -> Any:
    name, values = choice.name, _listed(choice)
    if not values:
        if isinstance(choice.low, int) and isinstance(choice.high, int):
            return trial.suggest_int(name, choice.low, choice.high)
        return choice.rounded(trial.suggest_float(name, choice.low, choice.high))
    if _are_numbers(values):  # neighbours earn about the same
        return values[trial.suggest_int(name, 0, len(values) - 1)]
    return values[trial.suggest_categorical(name, range(len(values)))]


def _parameter(value: Any, choice: SettingRange) -> Any:
    """Return what `_value` must be told to return a value, or None if it is not in the range."""
    if values := _listed(choice):
        return values.index(value) if value in values else None
    fits = type(value) in (int, type(choice.low))
    return value if fits and choice.low <= value <= choice.high else None


def _listed(choice: SettingRange) -> Sequence[Any]:
    return sorted(choice.values) if _are_numbers(choice.values) else choice.values


def _are_numbers(values: Sequence[Any]) -> bool:
    return all(type(value) in (int, float) for value in values)
