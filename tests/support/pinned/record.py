"""A pytest plug-in that adds the views which the tests derive to the pinned derivations.

It derives each test's inputs under the newest rule set, so the files of released sets never change.
It keeps a view that takes a branch of the rules, makes a kind of decision, or depends on a field of
`Rules`, as no view of the same file does. It only appends. docs/development/testing-tools.md has
the command.
"""

import sys
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import keeper.snapshot.derive
from keeper.common.errors import ConfigError
from keeper.settings.network import GENERATION_1, NetworkSpec
from keeper.settings.rules import RULE_SETS, RULES
from keeper.snapshot.decisions import AttachedObservation
from keeper.snapshot.derive import EpochSetting, MissingInputs, Snapshot, Tables, derive
from tests.support.pinned.replay import (
    PAIRS,
    CutTables,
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
_NEWEST, _NEWEST_CONTRACTS = RULE_SETS[-1], PAIRS[-1][1]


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


def _earlier_values() -> dict[str, Any]:
    """Return the fields of `Rules` that the newest set changes, with their values before it."""
    earlier = asdict(RULES[_NEWEST - 1])
    return {name: old for name, old in earlier.items() if getattr(RULES[_NEWEST], name) != old}


def _decisive_fields(view: Derivation, known: set[Hashable]) -> set[str]:
    """Return the fields of `Rules` whose earlier value changes a view, except the known ones."""
    rules, earlier, header = RULES[_NEWEST], _earlier_values(), view.snapshot.header
    parent = replace(view.parent, cache=None)
    inputs = (CutTables(view.tables), parent, header.view, header.tick, view.observed, view.bodies)
    found = set()
    for name in earlier.keys() - known:
        RULES[_NEWEST] = replace(rules, **{name: earlier[name]})
        try:
            result = derive(view.setting, *inputs)
            if isinstance(result, MissingInputs) or result[0].header != header:
                found.add(name)
        except (ArithmeticError, AssertionError, LookupError, ValueError):
            found.add(name)
        finally:
            RULES[_NEWEST] = rules
    return found


class Recorder:
    """Stands in for `derive`, and collects the runs of one file."""

    def __init__(self) -> None:
        self.contracts = ""
        self.runs: list[Plain] = []
        self.covered: set[Hashable] = set()
        self.begin("")

    def load(self, contracts: str) -> None:
        """Note what the files cover, and begin a new one with the previous rule set's inputs.

        A file of older contracts gets only the views that add to the file of the newest ones.
        """
        self.contracts, path = contracts, path_of(_NEWEST, contracts)
        newest, previous = path_of(_NEWEST, _NEWEST_CONTRACTS), path_of(_NEWEST - 1, contracts)
        files = {file: read(file) for file in (path, newest) if file.exists()}
        with _branches() as taken:
            views = [view for runs in files.values() for run in runs for view in replay(run)]
        self.runs = list(files.get(path, ()))
        self.covered = taken.union(*(view.kinds for view in views))
        self.covered.update(name for runs in files.values() for run in runs for name in run["pins"])
        for run in read(previous) if previous.exists() and not self.runs else ():
            self.begin(run["source"])
            for view in replay(run):
                self._record(view, tries_fields=False)
        self.begin("")

    def begin(self, test: str) -> None:
        """Start a test. An empty name turns the recording off."""
        self._test, self._calls = test, 0
        self._latest: dict[bytes, Derivation] = {}
        """The test's own snapshot → the same view under the newest rule set."""
        self._taken: set[Hashable] = set()
        """The branches of this test. Only a view that adds one is derived again for each field."""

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
        """Derive a view for the test, and then for the record."""
        result = derive(setting, tables, parent, view, tick, observed, bodies)
        self._calls += 1
        is_wanted = self._test and _contracts(setting.network) == self.contracts
        if is_wanted and self._calls <= MAX_VIEWS and not isinstance(result, MissingInputs):
            at_cut = {ref.chain: tables.at(ref) for ref in result[0].header.cut}
            known = {chain: table for chain, table in at_cut.items() if table is not None}
            if sum(map(len, known.values())) <= MAX_RECORDS:
                made = Derivation(setting, known, parent, observed, dict(bodies), result[0])
                self._record(made)
        return result

    def _record(self, made: Derivation, *, tries_fields: bool = True) -> None:
        header = made.snapshot.header
        before = self._latest.get(made.parent.header.hash())
        setting = replace(made.setting, rule_set=_NEWEST)
        parent = before.snapshot if before else made.parent
        inputs = (header.view, header.tick, made.observed, made.bodies)
        try:
            with _branches() as taken:
                result = derive(setting, CutTables(made.tables), parent, *inputs)
        except (ArithmeticError, AssertionError, LookupError, ValueError):
            return  # some tests have rules of their own that raise
        if isinstance(result, MissingInputs):
            return
        view = Derivation(setting, made.tables, parent, made.observed, result[1], result[0])
        self._latest[header.hash()] = view
        taken |= view.kinds
        if tries_fields and not taken <= self._taken:
            self._taken |= taken
            taken |= _decisive_fields(view, self.covered)
        if not taken <= self.covered:
            run = [before, view] if before and before.setting == setting else [view]
            self._keep(run, taken)

    def _keep(self, views: Sequence[Derivation], taken: set[Hashable]) -> None:
        """Keep a run, unless the test has its own rules, or inputs that no member accepts."""
        try:
            run = plain_run(self._test, views)
            is_reproduced = [view.digest for view in replay(run)] == [v.digest for v in views]
        except (LookupError, ValueError, ConfigError):
            return
        if is_reproduced:
            self.runs.append(run | {"pins": sorted(_earlier_values().keys() & taken)})
            self.covered |= taken


_RECORDER = Recorder()
keeper.snapshot.derive.derive = _RECORDER


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option that chooses the file."""
    parser.addoption("--contracts", choices=sorted({kind for _, kind in PAIRS}), required=True)


def pytest_configure(config: pytest.Config) -> None:
    """Read the file. For older contracts, change the model too; tests that need others fail."""
    from tests.support import clearing_model  # it must import the replaced `derive`

    contracts, default = config.getoption("--contracts"), clearing_model.NETWORK
    _RECORDER.load(contracts)
    start = clearing_model.ClearingEnv.__post_init__

    older = {
        "1": clearing_model.FIRST_NETWORK,
        "2-3": clearing_model.SECOND_NETWORK,
        "4": clearing_model.FOURTH_NETWORK,
        "5": clearing_model.FIFTH_NETWORK,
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
    """Write the file, and name the new fields of `Rules` on which none of its views depends."""
    write(path_of(_NEWEST, _RECORDER.contracts), _RECORDER.runs)
    unpinned = ", ".join(sorted(_earlier_values().keys() - _RECORDER.covered)) or "none"
    terminalreporter.write_line(f"{len(_RECORDER.runs)} runs; fields without a view: {unpinned}")
