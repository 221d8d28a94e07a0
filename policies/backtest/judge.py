"""The interface between `compare` and the code that runs one kind of policy in many worlds."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from policies.api import Kind
from policies.backtest.comparison import PolicyComparison
from policies.backtest.in_process import LocalPolicies
from policies.backtest.trial import Settings
from policies.data.series import ReadOptions
from policies.sandbox.process import PolicySpec


@dataclass(frozen=True, slots=True)
class CompareRequest:
    """The policies, the seeds of the worlds, and the other arguments of `compare`."""

    specs: Sequence[PolicySpec]
    descriptions: Sequence[Mapping[str, Any]]
    local: LocalPolicies
    kind: Kind
    seeds: range
    settings: Settings
    unlimited_bond: bool
    against: Sequence[str] | str
    prices: Sequence[Path | str]
    how: ReadOptions
    data: Path | str
    accounts: int | Path | str
    keep: Path | None
    on: str
    at_once: int
    progress: Callable[[int, int], None]


Judge = Callable[[CompareRequest], PolicyComparison]
