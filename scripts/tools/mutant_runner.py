"""Run the fast tests that reach a mutant, in a forked process with the mutated module loaded.

Each test file runs once under coverage, which records the statements that each test executes and
its CPU time. A mutant then meets only the tests that execute its statement, the quickest first.
No file of the tree is changed. All limits count CPU time, so a loaded machine catches nothing more.
"""

import ast
import builtins
import gc
import hashlib
import importlib
import json
import os
import re
import resource
import signal
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from multiprocessing.context import ForkProcess
from pathlib import Path
from types import CodeType
from typing import Any

import coverage
import grimp
import hypothesis
import pytest

PACKAGES = {
    "guard": "keeper/guard",
    "transactions": "keeper/transactions",
    "venues": "keeper/venues",
    "snapshot": "keeper/snapshot",
    "margin": "keeper/margin",
}
FAST = ("unit", "properties", "vectors", "simulation")
ALL_TESTS = "not long"
DEFAULT_RUN = "not (long or slow or anvil or npm)"
"""The markers of the quick tests, which scripts/test selects without --all."""
PINNED = re.compile(r"pinned|golden")
"""These test files compare digests, which would preserve a new rule's faults too."""
LIBRARIES = ("numpy", "trio", "trio.testing", "httpx", "eth_account", "hypothesis.stateful", "web3")
MAX_MEMORY = 4 << 30
"""Stops a mutant that allocates in an endless loop."""
IDLE_S = 60
"""A test that uses no CPU for this long waits for something that will never happen."""
EXIT_IDLE = 99


def digest(text: str) -> str:
    """Return a short hash of a text."""
    return hashlib.sha256(text.encode()).hexdigest()[:12]


def module_of(path: str) -> str:
    """Return the name of the module at a relative path."""
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


@dataclass(frozen=True)
class Statement:
    """A statement, identified without its line number so that other edits do not affect it."""

    path: str
    scope: str
    text: str
    traced: bool
    """False if coverage cannot attribute it to a test: it runs at import, or Numba compiles it."""

    @property
    def key(self) -> str:
        """Its identifier."""
        return f"{self.path}:{self.scope}:{self.text}"


@cache
def statements(path: str) -> dict[int, Statement]:
    """Return the innermost statement on each line of a file."""
    source = Path(path).read_text()
    lines, by_line = source.splitlines(), {}

    def visit(parent: ast.AST, scope: str, traced: bool) -> None:
        for node in ast.iter_child_nodes(parent):
            if isinstance(node, ast.stmt):
                statement = Statement(path, scope, lines[node.lineno - 1].strip(), traced)
                by_line.update(
                    dict.fromkeys(range(node.lineno, (node.end_lineno or 0) + 1), statement)
                )
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                compiled = any(
                    "njit" in ast.unparse(decorator) for decorator in node.decorator_list
                )
                visit(node, f"{scope}.{node.name}".lstrip("."), not compiled)
            elif isinstance(node, ast.ClassDef):
                visit(node, f"{scope}.{node.name}".lstrip("."), traced)
            elif not isinstance(node, ast.expr):
                visit(node, scope, traced)

    visit(ast.parse(source), "", False)
    return by_line


def test_files(folders: Iterable[str]) -> list[str]:
    """Return the fast test files that import one of the packages, directly or through a rig."""
    names = "|".join(re.escape(module_of(folder)) for folder in folders)
    beside_tests = (path for name in FAST for path in Path("tests", name).rglob("*.py"))
    rigs = sorted(path for path in beside_tests if not path.name.startswith("test_"))
    for path in (*sorted(Path("tests/support").rglob("*.py")), *rigs):
        if re.search(names, path.read_text()):
            names += rf"|{'.'.join(path.parent.parts)}(\.| import .*\b){path.stem}\b"
    paths = (path for name in FAST for path in Path("tests", name).rglob("test_*.py"))
    judges = (path for path in paths if not PINNED.search(path.name))
    return sorted(str(path) for path in judges if re.search(names, path.read_text()))


@cache
def _preload() -> None:
    """Import once whatever the packages need and no mutation can affect."""
    graph = grimp.build_graph("keeper", "p2p", "policies", cache_dir=None)
    needed, affected = set(), set()
    for package in map(module_of, PACKAGES.values()):
        needed |= graph.find_upstream_modules(package, as_package=True)
        affected |= graph.find_downstream_modules(package, as_package=True) | {package}
    for name in (*LIBRARIES, *sorted(needed)):
        parts = name.split(".")
        if not affected & {".".join(parts[: end + 1]) for end in range(len(parts))}:
            importlib.import_module(name)
    gc.freeze()


def _exit_when_idle() -> None:
    while True:
        before = sum(os.times()[:4])
        time.sleep(IDLE_S)
        if sum(os.times()[:4]) - before < 0.02:
            os._exit(EXIT_IDLE)


def _forked(work: Callable[[Path], int]) -> tuple[int, str]:
    """Run `work` in a child process. Return its exit status and the `result` file that it wrote."""
    _preload()
    sys.stdout.flush()
    with tempfile.TemporaryDirectory(prefix="flowkeeper-mutate-") as name:
        folder = Path(name)
        (folder / "result").touch()
        if (child := os.fork()) == 0:
            status = 1
            try:
                os.setpgid(0, 0)
                for stream in (0, 1, 2):
                    os.dup2(os.open(os.devnull, os.O_RDWR), stream)
                resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY, MAX_MEMORY))
                threading.Thread(target=_exit_when_idle, daemon=True).start()
                status = work(folder)
            finally:
                os._exit(status)
        try:
            status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        finally:
            with suppress(ProcessLookupError):
                os.killpg(child, signal.SIGKILL)
        return status, (folder / "result").read_text()


def _pytest(plugin: object, folder: Path, *arguments: str) -> int:
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    options = "-p pytest_trio.plugin -p no:cacheprovider --tb=no --assert=plain"
    options += " -W ignore::pytest.PytestUnknownMarkWarning -o addopts= --import-mode=importlib"
    chosen = [f"--basetemp={folder}/tmp", *arguments]
    return int(pytest.main([*options.split(), *chosen], [plugin]))


class _Recorder:
    """A pytest plug-in that records the CPU time and the statements of each passing test."""

    def __init__(self) -> None:
        folders = [f"{Path.cwd()}/{folder}/*" for folder in PACKAGES.values()]
        self.coverage = coverage.Coverage(data_file=None, config_file=False, include=folders)
        self.tests: dict[str, tuple[float, list[str]]] = {}
        self.unusable: set[str] = set()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: Any) -> Generator[None, Any, Any]:
        started = time.process_time()
        self.coverage.switch_context(item.nodeid)
        result = yield
        self.tests[item.nodeid] = time.process_time() - started, item.fixturenames
        return result

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, Any, Any]:
        """Record a shared fixture by its name, so that it counts for every test that uses it."""
        if fixturedef.scope == "function":
            return (yield)
        self.coverage.switch_context(fixturedef.argname)
        try:
            return (yield)
        finally:
            self.coverage.switch_context(os.environ["PYTEST_CURRENT_TEST"].rpartition(" ")[0])

    def pytest_collection_finish(self) -> None:
        self.coverage.start()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self.unusable.add(report.nodeid)

    def record(self, file: str, markers: str, folder: Path) -> int:
        status = _pytest(self, folder, "-m", markers, file)
        self.coverage.stop()
        data, keys = self.coverage.get_data(), defaultdict(set)
        for measured in data.measured_files():
            by_line = statements(os.path.relpath(measured))
            for line, contexts in data.contexts_by_lineno(measured).items():
                for context in contexts if line in by_line and by_line[line].traced else ():
                    keys[context].add(by_line[line].key)
        tests = {
            test: (cpu_s, sorted(keys[test].union(*(keys[name] for name in fixtures))))
            for test, (cpu_s, fixtures) in self.tests.items()
            if test not in self.unusable
        }
        (folder / "result").write_text(json.dumps(tests))
        return status


class _Selection:
    """A pytest plug-in that runs the given tests in their order, each with a CPU limit."""

    def __init__(self, cpu_s: dict[str, float], spare_s: float, folder: Path) -> None:
        self.cpu_s, self.spare_s, self.result = cpu_s, spare_s, folder / "result"

    def pytest_sessionstart(self) -> None:
        """Skip shrinking, because any failing example is enough."""
        phases = (hypothesis.Phase.explicit, hypothesis.Phase.generate)
        hypothesis.settings.register_profile("mutant", hypothesis.settings(), phases=phases)
        hypothesis.settings.load_profile("mutant")

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        by_name = {item.nodeid: item for item in items}
        items[:] = [by_name[test] for test in self.cpu_s if test in by_name]

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self.result.write_text(nodeid)
        signal.setitimer(signal.ITIMER_PROF, 5 * self.cpu_s[nodeid] + self.spare_s)


class _MutantLoader(SourceFileLoader):
    """Import one module from mutated source."""

    def __init__(self, path: str, code: str, folder: Path) -> None:
        super().__init__(module_of(path), str(Path(path).resolve()))
        # Numba caches machine code by file name, so the mutant needs a file of its own.
        self.file = folder / Path(path).name
        self.file.write_text(code)

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        return spec_from_file_location(name, self.path, loader=self) if name == self.name else None

    def get_code(self, fullname: str) -> CodeType:
        return compile(self.file.read_text(), self.file, "exec", dont_inherit=True)


def run(path: str, code: str, cpu_s: dict[str, float]) -> tuple[int, str]:
    """Run tests with `code` in place of a file. Return the exit status and the last test begun."""

    def work(folder: Path) -> int:
        signal.setitimer(signal.ITIMER_PROF, 120)  # until the first test starts
        # Cosmic Ray disables an `except` clause by naming this class in it.
        vars(builtins)["CosmicRayTestingException"] = type("NeverRaised", (Exception,), {})
        sys.meta_path.insert(0, _MutantLoader(path, code, folder))
        importlib.import_module(module_of(path))
        selection = _Selection(cpu_s, 120 if "njit" in code else 10, folder)  # Numba compiles
        # One file at a time, because importing a test file often costs more than its tests.
        files = dict.fromkeys(test.partition("::")[0] for test in cpu_s)
        return next(filter(None, (_pytest(selection, folder, "-x", file) for file in files)), 0)

    _preload()
    if module_of(path) in sys.modules:
        sys.exit(f"error: {path} was imported before it could be mutated")
    return _forked(work)


def _record(records: dict[str, Path], markers: str) -> None:
    """Save what each test file executes. The process imports the packages, so it cannot mutate."""
    importlib.import_module("keeper.network.node")
    for file, saved in reversed(records.items()):
        status, result = _forked(lambda to, file=file: _Recorder().record(file, markers, to))
        usable = status in (0, pytest.ExitCode.NO_TESTS_COLLECTED)
        if status in (pytest.ExitCode.INTERNAL_ERROR, pytest.ExitCode.USAGE_ERROR):
            sys.exit(f"error: pytest cannot run {file} without its other plug-ins")
        note = "" if usable else ": it FAILS without a mutation; using its passing tests"
        print(f"recorded {file}{note}", file=sys.stderr, flush=True)
        saved.write_text(result or "{}")


class Index:
    """The tests that execute each statement. It is saved per test file, and renewed on a change."""

    def __init__(self, folder: Path, packages: Iterable[str], markers: str) -> None:
        self.cpu_s: dict[str, float] = {}
        self.by_statement: dict[str, list[str]] = defaultdict(list)
        records = {
            file: folder / f"{digest(markers + file + Path(file).read_text())}.json"
            for file in test_files(packages)
        }
        if missing := {file: saved for file, saved in records.items() if not saved.exists()}:
            recording = ForkProcess(target=_record, args=(missing, markers))
            recording.start()
            recording.join()
            if recording.exitcode:
                sys.exit(1)
        for saved in records.values():
            for test, (cpu_s, keys) in json.loads(saved.read_text()).items():
                self.cpu_s[test] = cpu_s
                for key in keys:
                    self.by_statement[key].append(test)

    def _executing(self, targets: Iterable[Statement]) -> set[str]:
        return {test for statement in targets for test in self.by_statement.get(statement.key, ())}

    def tests_of(self, statement: Statement) -> list[str]:
        """Return the tests that may notice a change of a statement, the quickest first.

        If coverage cannot attribute it, these are the tests of the statements that name it as a
        constant, or else of its file, and the tests in files named after its module.
        """
        if statement.traced:
            tests = self._executing([statement])
        else:
            own = statements(statement.path).values()
            tests = self._executing(_users_of_constant(statement)) or self._executing(own)
            named = f"/test_{Path(statement.path).name}::"
            tests |= {test for test in self.cpu_s if named in test}
        return sorted(tests, key=lambda test: (self.cpu_s[test], test))


def _users_of_constant(statement: Statement) -> list[Statement]:
    """Return the statements that name the constant which a statement defines, if it defines one."""
    if not (constant := re.match(r"_?[A-Z][A-Z_0-9]*\b", statement.text)):
        return []
    name = re.compile(rf"\b{constant[0]}\b")
    return [
        statements(str(path))[number]
        for folder in PACKAGES.values()
        for path in Path(folder).rglob("*.py")
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if name.search(line) and number in statements(str(path))
    ]
