"""A pytest plug-in that pins the recorded views again, and adds those that the tests derive.

It keeps a view that takes a branch of the rules, or makes a kind of decision, as no view of the
same file does. docs/development/testing-tools.md has the command.
"""

import sys
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import keeper.snapshot.derive
from keeper.common.errors import ConfigError
from keeper.devnet import previous_release
from keeper.settings.network import GENERATION_1, NetworkSpec
from keeper.settings.rules import RULE_SET
from keeper.snapshot.decisions import AttachedObservation
from keeper.snapshot.derive import derive
from keeper.snapshot.types import EpochSetting, MissingInputs, Snapshot, Tables
from tests.support.pinned.replay import (
    CONTRACTS,
    Derivation,
    Plain,
    path_of,
    plain_run,
    read,
    replay,
    write,
)

MAX_RECORDS = 1_200
"""Views of larger tables come from tests of floods, and would make the files large and slow."""
MAX_VIEWS = 150
"""A test's later views mostly repeat its earlier ones."""

_KEEPER = Path(keeper.snapshot.derive.__file__).parents[1]
_MARGIN_RULES = "cover", "borrowing", "feeds", "stress", "adl"
_TRACED = tuple(
    str(_KEEPER / folder)
    for folder in ("snapshot", "chain/bitcoin", *(f"margin/{name}" for name in _MARGIN_RULES))
)


def _contracts(network: NetworkSpec) -> str:
    newest = max(chain.version for chain in network.chains)
    return "1" if network.generation == GENERATION_1 else str(newest or "2-3")


@contextmanager
def _branches() -> Iterator[set[Hashable]]:
    """Collect the pairs of consecutive lines that the rules run."""
    taken: set[Hashable] = set()

    def on_call(frame: FrameType, event: str, arg: object) -> Callable[..., Any] | None:
        path, last = frame.f_code.co_filename, frame.f_lineno

        def on_line(frame: FrameType, event: str, arg: object) -> Callable[..., Any]:
            nonlocal last
            taken.add((path, last, last := frame.f_lineno))
            return on_line

        return on_line if path.startswith(_TRACED) else None

    sys.settrace(on_call)
    try:
        yield taken
    finally:
        sys.settrace(None)


class Recorder:
    """Stands in for `derive`, and collects the runs of one file."""

    def __init__(self) -> None:
        self.contracts = ""
        self.runs: list[Plain] = []
        self.covered: set[Hashable] = set()
        self.begin("")

    def load(self, contracts: str) -> None:
        """Derive the file's views under today's rules, and note what they cover.

        A file of older contracts gets only the views that add to the file of the newest ones.
        """
        self.contracts, recorded = contracts, read(path_of(contracts))
        with _branches() as taken:
            derived = [list(replay(run)) for run in recorded]
            newest = [list(replay(run)) for run in read(path_of(CONTRACTS[-1]))]
        self.covered = taken.union(*(view.kinds for run in (*derived, *newest) for view in run))
        for run, views in zip(recorded, derived, strict=True):
            digests = [view["digest"] for view in run["views"]]
            is_released = run["rule_set"] == RULE_SET == previous_release.RULE_SET
            if is_released and digests != [view.digest for view in views]:
                raise pytest.UsageError(f"rule set {RULE_SET} is released: raise RULE_SET first")
            self.runs.append(plain_run(run["source"], views))

    def begin(self, test: str) -> None:
        """Start a test. An empty name turns the recording off."""
        self._test, self._calls = test, 0
        self._latest: dict[bytes, Derivation] = {}
        """The test's views by the hash of their header."""

    def __call__(
        self,
        setting: EpochSetting,
        tables: Tables,
        parent: Snapshot,
        view: int,
        tick: int,
        observed: Sequence[AttachedObservation],
        bodies: Mapping[bytes, bytes],
    ) -> tuple[Snapshot, dict[bytes, bytes]] | MissingInputs:
        """Derive a view for the test, and keep it if it is new."""
        self._calls += 1
        is_wanted = self._test and _contracts(setting.network) == self.contracts
        if not is_wanted or self._calls > MAX_VIEWS:
            return derive(setting, tables, parent, view, tick, observed, bodies)
        with _branches() as taken:
            result = derive(setting, tables, parent, view, tick, observed, bodies)
        if not isinstance(result, MissingInputs):
            at_cut = {ref.chain: tables.at(ref) for ref in result[0].header.cut}
            known = {chain: table for chain, table in at_cut.items() if table is not None}
            if sum(map(len, known.values())) <= MAX_RECORDS:
                made = Derivation(setting, known, parent, observed, result[1], result[0])
                self._record(made, taken | made.kinds)
        return result

    def _record(self, view: Derivation, taken: set[Hashable]) -> None:
        before = self._latest.get(view.parent.header.hash())
        self._latest[view.snapshot.header.hash()] = view
        if not taken <= self.covered:
            run = [before, view] if before and before.setting == view.setting else [view]
            self._keep(run, taken)

    def _keep(self, views: Sequence[Derivation], taken: set[Hashable]) -> None:
        """Keep a run, unless the test has its own rules, or inputs that no member accepts."""
        try:
            run = plain_run(self._test, views)
            is_reproduced = [view.digest for view in replay(run)] == [v.digest for v in views]
        except LookupError, ValueError, ConfigError:
            return
        if is_reproduced:
            self.runs.append(run)
            self.covered |= taken


_RECORDER = Recorder()
keeper.snapshot.derive.derive = _RECORDER


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option that chooses the file."""
    parser.addoption("--contracts", choices=CONTRACTS, required=True)


def pytest_configure(config: pytest.Config) -> None:
    """Read the file. For older contracts, change the model too; tests that need others fail."""
    from tests.support.models import clearing as clearing_model

    contracts, default = config.getoption("--contracts"), clearing_model.NETWORK
    _RECORDER.load(contracts)
    start = clearing_model.ClearingEnv.__post_init__

    older = {
        "1": clearing_model.FIRST_NETWORK,
        "2-3": clearing_model.SECOND_NETWORK,
        "4": clearing_model.FOURTH_NETWORK,
        "5": clearing_model.FIFTH_NETWORK,
        "6": clearing_model.SIXTH_NETWORK,
    }

    def on_older(env: clearing_model.ClearingEnv) -> None:
        env.network = older[contracts] if env.network == default else env.network
        start(env)

    if contracts in older:
        pytest.MonkeyPatch().setattr(clearing_model.ClearingEnv, "__post_init__", on_older)


def pytest_runtest_setup(item: pytest.Function) -> None:
    """Record a test unless it patches the product."""
    _RECORDER.begin("" if "monkeypatch" in item.fixturenames else item.name)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Write the file."""
    write(path_of(_RECORDER.contracts), _RECORDER.runs)
    terminalreporter.write_line(f"{len(_RECORDER.runs)} runs are pinned")
