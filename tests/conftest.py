"""Common fixtures, and the options `--update`, `--no-skips` and `--latency`.

Hypothesis draws the same examples on every machine. A failed test is never tried again.
"""

import fcntl
import gc
import os
import re
import signal
import warnings
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers
from xdist.scheduler import LoadFileScheduling

from tests.support.anvil import anvil_binary
from tests.support.shared_data import NO_RAY_BUILD, NO_SHARED_FOLDER

__all__ = ["anvil_binary", "golden"]

# The modules that stand beside tests show the values of a failed assertion, as the tests do.
pytest.register_assert_rewrite(
    "tests.contracts", "tests.integration", "tests.properties", "tests.simulation", "tests.unit"
)
hypothesis.settings.register_profile(
    "same", derandomize=True, deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.load_profile("same")
# Hypothesis would also draw the constants of every loaded module of the project. Parsing those
# takes 40 s in each worker, and makes a test's examples depend on which other tests were collected.
providers.is_local_module_file = lambda path: False
# A script's background job ignores Ctrl-C, and the commands that tests start would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, lambda *_: None)

SCOPES = {
    "few keepers": r"test_(standby|guard|hedged)_tutorial\.py",
    "joining": r"integration/\w+/test_(devnet_join|founding|live_page)",
    "devnets": (
        r"integration/\w+/test_(devnet_(?!crowd|markets|re)|geth|routing_tutorial|trader_tutorials)"
    ),
    "faults": r"test_faults\.py",
    "hostile peers": r"/hostile/",
}
"""The tests of a row share a worker: devnets load the machine, and hostile peers share a test bed.
These rows take longest, so they begin first."""

_OPEN_BEFORE = pytest.StashKey[set[str]]()
_GOLDEN = Path(__file__).parent / "vectors" / "golden"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the flag; golden files change only by it, in their own commit."""
    parser.addoption("--update", action="store_true", help="rewrite golden files")
    parser.addoption("--no-skips", action="store_true", help="fail a test that would be skipped")
    parser.addoption(
        "--latency", action="store_true", help="also judge the latency under hostile peers"
    )


class _ByScope(LoadFileScheduling):
    """Gives each file, or each row of `SCOPES`, to one worker."""

    def _split_scope(self, nodeid: str) -> str:
        return _scope_of(nodeid) or super()._split_scope(nodeid)

    def _assign_work_unit(self, node) -> None:
        for scope in sorted(SCOPES.keys() & self.workqueue.keys()):
            self.workqueue.move_to_end(scope, last=False)
        super()._assign_work_unit(node)


@cache
def _scope_of(test: str) -> str:
    return next((name for name, tests in SCOPES.items() if re.search(tests, test)), "")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """Extend `--dist loadfile`. The mark `xdist_group` has no effect with pytest 9.2."""
    return _ByScope(config, log) if config.getvalue("dist") == "loadfile" else None


def pytest_sessionstart() -> None:
    """Collect garbage seldom during the imports, which create many objects that stay."""
    gc.set_threshold(1_000_000)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Leave the further seeds of a random test out wherever long tests are left out."""
    if item.get_closest_marker("more_seeds"):
        item.add_marker(pytest.mark.long)


def pytest_collection_finish() -> None:
    """Keep the garbage collector from visiting all modules and collected tests again and again."""
    gc.freeze()
    gc.set_threshold(20_000)


def _skip_reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
    return str(reason).removeprefix("Skipped: ")


def pytest_terminal_summary(terminalreporter) -> None:
    """Print one line for each cause of skips. `-rs` lists the tests."""
    skipped = terminalreporter.stats.get("skipped", ())
    for cause, count in Counter(_skip_reason(r).partition(":")[0] for r in skipped).most_common():
        terminalreporter.line(f"skipped {count}: {cause}")


def _fail_if_skipped(
    report: pytest.TestReport | pytest.CollectReport, config: pytest.Config
) -> None:
    if not report.skipped or hasattr(report, "wasxfail") or not config.getoption("--no-skips"):
        return
    reason = _skip_reason(report)
    if not reason.startswith((NO_SHARED_FOLDER, NO_RAY_BUILD)):
        report.outcome = "failed"
        report.longrepr = f"unexpected skip: {reason}"


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call():
    """Keep the reason of an async test's skip, which pytest-trio drops."""
    try:
        return (yield)
    except pytest.skip.Exception as skip:
        first = skip if skip.msg else skip.__context__ or skip
        while isinstance(first, BaseExceptionGroup):
            first = first.exceptions[0]
        raise first from None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    _fail_if_skipped(report, item.config)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Let workers import a file in turn, so that only the first compiles it and its imports."""
    with ExitStack() as stack:
        if isinstance(collector, pytest.Module):
            fcntl.flock(stack.enter_context(collector.path.open()), fcntl.LOCK_EX)
        report = yield
    _fail_if_skipped(report, collector.config)
    return report


@pytest.fixture(autouse=True, scope="session")
def _no_terminal_width() -> None:
    """Remove the COLUMNS that parallel workers inherit, because it makes commands wrap output."""
    os.environ.pop("COLUMNS", None)


@pytest.fixture(autouse=True, scope="session")
def _own_client_state(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep each worker's pending transactions apart, and out of the user's home.

    Test networks share ids and keys, so one worker would otherwise resend another's transaction.
    """
    os.environ["XDG_STATE_HOME"] = str(tmp_path_factory.mktemp("state"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item):
    """Note the files that are open before a test, and before the first test of its file."""
    item.stash[_OPEN_BEFORE] = _open_files()
    item.parent.stash.setdefault(_OPEN_BEFORE, item.stash[_OPEN_BEFORE])
    yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item, nextitem):
    """Collect garbage if a test or its fixtures left a file open, so that a leak fails it."""
    yield
    ended = item if nextitem and nextitem.parent is item.parent else item.parent
    if _open_files() - ended.stash[_OPEN_BEFORE]:
        with warnings.catch_warnings(record=True, action="always") as leaks:
            item.funcargs.clear()
            gc.collect()
        assert not [str(leak.message) for leak in leaks if leak.category is ResourceWarning]


def _open_files() -> set[str]:
    return {path.name for path in Path("/dev/fd").iterdir()}


@pytest.fixture
def golden(request: pytest.FixtureRequest) -> Callable[[str, bytes], None]:
    """Return `check(name, raw)`: bytes must equal those of tests/vectors/golden/NAME.hex."""

    def check(name: str, raw: bytes) -> None:
        path = _GOLDEN / f"{name}.hex"
        if request.config.getoption("--update"):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("\n".join(_lines(raw.hex())) + "\n")
        assert path.exists(), f"no golden file {path.name}: run pytest with --update"
        assert "".join(path.read_text().split()) == raw.hex(), f"{name} has other bytes than before"

    return check


def _lines(text: str, width: int = 96) -> list[str]:
    return [text[at : at + width] for at in range(0, len(text), width)]
