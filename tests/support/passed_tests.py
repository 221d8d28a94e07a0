"""Let a long run of tests continue: `--passed=FILE` lists the tests that need no second run."""

from pathlib import Path

import pytest


class PassedTests:
    """The plug-in. Workers leave the listed tests out, and the main process extends the list."""

    def __init__(self, path: Path, config: pytest.Config) -> None:
        self._path, self._is_worker = path, hasattr(config, "workerinput")
        self._earlier = set(path.read_text().splitlines()) if path.exists() else set()
        self._unpassed: set[str] = set()

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if item.nodeid not in self._earlier]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """List a test once its set-up, its call and its teardown have passed."""
        if not report.passed:
            self._unpassed.add(report.nodeid)
        if report.when == "teardown" and not (self._is_worker or report.nodeid in self._unpassed):
            with self._path.open("a") as file:
                file.write(f"{report.nodeid}\n")

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Count a run as passed if no test is left."""
        if self._earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
