"""Run parts in their lanes, each with the tracer, and store their results."""

import os
import re
import subprocess
import sys
import sysconfig
import time
from collections import deque
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

from scripts.releasing import tracer
from scripts.releasing.inputs import Tree
from scripts.releasing.parts import Lane, Part
from scripts.releasing.results import Results


def install_tracer(site_packages: Path | None = None) -> None:
    """Let this environment's Python start the tracer in each process that has its variable."""
    code = f"compile(open({tracer.__file__!r}, 'rb', 0).readall(), 'tracer', 'exec')"
    start = f"exec({code}, {{'__name__': '__flowkeeper_tracer__'}})"
    folder = site_packages or Path(sysconfig.get_path("purelib"))
    (folder / "flowkeeper_inputs.pth").write_text(
        f"import os; {tracer.VARIABLE!r} in os.environ and {start}\n"
    )


class Release:
    """The parts' results for one tree."""

    def __init__(self, tree: Tree, folder: Path, seed: int | None = None) -> None:
        self.tree, self.folder, self._seed = tree, folder, seed
        self._stopping = Event()

    def results_of(self, part: Part) -> Results:
        """Return a part's stored results."""
        folder = self.folder / re.sub(r"[^\w.-]", "_", part.name)
        is_seeded = any("{seed" in word for word in part.command)
        return Results(folder, (*part.command, str(part.lives)), self._seed if is_seeded else None)

    def run(self, part: Part, **variables: str) -> bool:
        """Run one part, and return whether it has passed."""
        results = self.results_of(part)
        attempt, began = results.begin(self.tree), time.monotonic()
        words, log = part.words(attempt.seed, results.folder), results.folder / "log.txt"
        _say(f"{part.name}: {' '.join(words)}")
        environment = os.environ | {
            tracer.VARIABLE: f"{self.tree.root}{os.pathsep}{results.trace}",
            "FLOWKEEPER_REACH": str(results.folder / "reach"),
            **variables,
        }
        with log.open("ab") as output:
            status = subprocess.call(
                ["nice", "-n", str(part.lane.value), *words],
                cwd=self.tree.root,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        if Tree(self.tree.root).id != self.tree.id:
            self._stopping.set()
            results.discard()
            _say(f"{part.name}: FAILED, because files changed while it ran")
            return False
        seconds = round(time.monotonic() - began)
        results.end(self.tree, has_passed=not status, seconds=seconds)
        _say(f"{part.name}: {f'FAILED; see {log}' if status else 'passed'} ({seconds} s)")
        return not status

    def run_all(self, parts: Sequence[Part]) -> list[Part]:
        """Run parts side by side. Return those that have not passed; a failure stops no other."""
        queues = {lane: deque(part for part in parts if part.lane is lane) for lane in Lane}
        passed = set[Part]()

        def work(lane: Lane) -> None:
            for queue in (queues[lane], queues[Lane.OTHERS]):
                while part := self._next(queue):
                    if self.run(part):
                        passed.add(part)

        with ThreadPoolExecutor(len(Lane)) as pool:
            try:
                list(pool.map(work, Lane))
            finally:
                self._stopping.set()  # after Ctrl-C, no further part begins
        return [part for part in parts if part not in passed]

    def _next(self, queue: deque[Part]) -> Part | None:
        with suppress(IndexError):
            return None if self._stopping.is_set() else queue.popleft()
        return None


def _say(line: str) -> None:
    sys.stdout.write(f"{time.strftime('%H:%M')} {line}\n")
    sys.stdout.flush()
