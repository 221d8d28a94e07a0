"""Run the checkers until a deadline, store their progress, and pin each failure."""

import os
import re
import shlex
import signal
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

import msgspec
import tomlkit

from keeper.common.storage.files import replace_file
from scripts.searching.checkers import Checker
from scripts.searching.schedule import Progress, Schedule

PROGRESS = Path("scripts/searching/progress.json")
FAILED_SEEDS = Path("tests/simulation/faults/failed_seeds.toml")
LOGS = Path(".cache/search")
FIRST_SEED = 10_000
"""The tests and the benchmarks' defaults use lower seeds."""
HANG_S = 45 * 60
"""A run that takes longer has failed."""
POLL_S = 0.1
_REPLAY = re.compile(
    r"^(?:scripts/bench |python -m scripts\.benches\.)(.+?)(?: --verbose)?$", re.MULTILINE
)
"""The command with which a checker's output begins each failure."""


@dataclass(frozen=True, slots=True)
class _Run:
    arguments: str
    log: Path
    process: subprocess.Popen[bytes]
    began: float

    def stop(self) -> None:
        """End the run with the chains and keepers that it has started."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            with suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(self.process.pid, number)
                self.process.wait(10)


class Search:
    """A search in the checkout `root`. `failures` has the arguments that replay each failure."""

    def __init__(self, root: Path, checkers: Mapping[str, Checker]) -> None:
        self._root, self._checkers = root, checkers
        stored = (root / PROGRESS).read_bytes()
        self._progress = msgspec.json.decode(stored, type=dict[str, Progress])
        for name in checkers:
            self._progress.setdefault(name, Progress(FIRST_SEED))
        codes = {name: self._code_of(checker) for name, checker in checkers.items()}
        fixed = {name for name, checker in checkers.items() if checker.is_fixed}
        self._schedule = Schedule(self._progress, codes, fixed)
        self._runs = dict[str, _Run]()
        self._is_stopping = False
        self.finished = dict.fromkeys(checkers, 0)
        self.failures = list[str]()

    def _code_of(self, checker: Checker) -> str:
        """Return a digest of the committed packages. Unlike a commit's id, it survives a rebase."""
        trees = "git", "ls-tree", "HEAD", *checker.packages
        return sha256(subprocess.check_output(trees, cwd=self._root)).hexdigest()[:12]

    def run(self, seconds: float, workers: int) -> None:
        """Search for so long, with so many runs at once."""
        print(
            f"checkers of changed packages: {', '.join(sorted(self._schedule.changed)) or 'none'}"
        )
        deadline = time.monotonic() + seconds
        try:
            while time.monotonic() < deadline and not self._is_stopping:
                while len(self._runs) < workers and (name := self._schedule.next(self._runs)):
                    self._runs[name] = self._start(name)
                if not self._runs:
                    return
                time.sleep(POLL_S)
                for name, run in list(self._runs.items()):
                    if run.process.poll() is not None or time.monotonic() - run.began > HANG_S:
                        print(self._end(name, has_finished=True), flush=True)
        finally:
            lines = [self._end(name, has_finished=False) for name in list(self._runs)]
            print(*lines, sep="\n")  # last, because the terminal may have been closed

    def stop(self) -> None:
        """End the search as its deadline would. A signal handler may call this at any time."""
        self._is_stopping = True

    def _start(self, name: str) -> _Run:
        seed = self._progress[name].seed
        arguments, log = self._checkers[name].arguments(seed), LOGS / f"{name}-{seed}.txt"
        (self._root / LOGS).mkdir(parents=True, exist_ok=True)
        with (self._root / log).open("wb") as output:
            process = subprocess.Popen(
                ["scripts/bench", *shlex.split(arguments)],
                cwd=self._root,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        return _Run(arguments, log, process, time.monotonic())

    def _end(self, name: str, *, has_finished: bool) -> str:
        """Stop a run, store its result, and return a line that describes it."""
        run = self._runs.pop(name)
        has_failed = has_finished and run.process.poll() != 0
        run.stop()
        seconds = time.monotonic() - run.began
        failures = _REPLAY.findall((self._root / run.log).read_text(errors="replace"))
        if has_failed:  # it may also have missed a goal that no replay shows
            failures.append(run.arguments)
        result = "passed" if has_finished else "stopped, and the next search repeats it"
        if failures:
            result = f"FAILED; see {run.log}"
            self._pin(f"{name}-{self._progress[name].seed}", failures)
        self.finished[name] += has_finished
        self._schedule.charge(name, seconds, has_finished=has_finished)
        stored = msgspec.json.format(msgspec.json.encode(self._progress, order="sorted"))
        replace_file(self._root / PROGRESS, stored + b"\n")
        return f"{name}: {run.arguments}: {result} ({seconds:.0f} s)"

    def _pin(self, name: str, replays: list[str]) -> None:
        pinned = tomlkit.parse((self._root / FAILED_SEEDS).read_text())
        for replay in dict.fromkeys(replays):
            self.failures.append(replay)
            if replay not in pinned.values():
                pinned[f"{name}-{sha256(replay.encode()).hexdigest()[:6]}"] = replay
        replace_file(self._root / FAILED_SEEDS, tomlkit.dumps(pinned).encode())
