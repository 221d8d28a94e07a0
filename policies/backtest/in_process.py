"""Backtest a policy in this process, without the sandbox, for a debugger, profiler or notebook.

The trial is the one that a child process runs, so the results are the same. The policy has this
process's rights and no time limit, and its exceptions propagate unchanged.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec

from policies import api
from policies.backtest.parallel import Run
from policies.backtest.runner import job_of
from policies.backtest.score import Score
from policies.backtest.worker import Trial, TrialProgress
from policies.sandbox import worker
from policies.sandbox.process import PolicyFault, PolicySpec


class LocalPolicies:
    """The classes that run in this process, by the target of their spec."""

    def __init__(self) -> None:
        self._classes: dict[str, type[Any]] = {}
        self._modules: dict[str, dict[str, ModuleType]] = {}
        """By target: the modules that a policy's file has imported from its folder."""

    def __contains__(self, spec: PolicySpec) -> bool:
        return spec.target in self._classes

    def add_class(self, policy_class: type[Any]) -> PolicySpec:
        """Return the spec of a class, such as one that a notebook's cell has defined."""
        target = f"class_{len(self._classes)}:{policy_class.__name__}"
        self._classes[target] = policy_class
        return PolicySpec(policy_class.__name__.lower(), target)

    def import_spec(self, spec: PolicySpec) -> None:
        """Import a named policy."""
        if spec in self:
            return
        if ".py:" in spec.target:
            self._modules[spec.target] = {}
        with self.imports_of(spec):
            self._classes[spec.target] = worker.import_class(spec.target)

    @contextmanager
    def imports_of(self, spec: PolicySpec) -> Iterator[None]:
        """Offer the modules beside a policy's file, and hide them again from other policies.

        Two versions of a policy have modules of the same names, and Python keeps only one of each.
        """
        if (own := self._modules.get(spec.target)) is None:
            yield
            return
        folder = Path(spec.target.rpartition(":")[0]).parent
        shared = sys.modules.keys() - {worker.FILE_MODULE}
        sys.path.insert(0, str(folder))
        sys.modules.update(own)
        try:
            yield
        finally:
            sys.path.remove(str(folder))
            names = {worker.FILE_MODULE}
            names.update(name for name in sys.modules.keys() - shared if _is_in(folder, name))
            for name in [name for name in sys.modules if name.partition(".")[0] in names]:
                own[name] = sys.modules.pop(name)

    def describe(self, spec: PolicySpec) -> dict[str, Any]:
        """Return a policy's manifest and the schema of its settings."""
        with self.imports_of(spec):
            return worker.description_of(self._classes[spec.target])

    def create(self, spec: PolicySpec) -> api.Policy:
        """Return a policy with the spec's settings."""
        settings = msgspec.json.encode(dict(spec.config))
        policy: api.Policy = worker.configure(self._classes[spec.target], settings)
        return policy

    def run(
        self,
        run: Run,
        record: Path,
        ticks: int,
        progress: Callable[[int], None] = lambda _done: None,
        *,
        closes: bool = True,
        decisions: bool = False,
    ) -> Score:
        """Return the score of one backtest; see `runner.run_policy`.

        Raises:
            PolicyFault: the policy gave an answer that a node would refuse.
        """
        rows = TrialProgress(0, [], [])

        def collect(message: TrialProgress) -> None:
            rows.closes.extend(message.closes)
            rows.decisions.extend(message.decisions)
            progress(message.ticks)

        job = job_of(run.policy, record, run.settings, ticks, closes=closes, decisions=decisions)
        with self.imports_of(run.policy), closing(Trial(job)) as trial:
            result = trial.run(self.create(run.policy), None, collect)
        if isinstance(result, api.Fault):
            raise PolicyFault(result.cause, result.detail)
        result.score.closes, result.score.said = rows.closes, rows.decisions
        return result.score


def _is_in(folder: Path, name: str) -> bool:
    """Return whether an imported module or package lies directly in a folder."""
    module = sys.modules[name]
    if "." in name or (spec := getattr(module, "__spec__", None)) is None:
        return False
    places = spec.submodule_search_locations or [spec.origin or ""]
    return any(Path(place).parent == folder for place in places)
