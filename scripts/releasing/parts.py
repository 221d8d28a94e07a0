"""The parts of a release, and the lanes in which they run side by side.

Devnets mostly wait for blocks and clocks, so the checkers use the cores meanwhile, at a lower
priority. Two devnets at once would make each other's keepers late.
"""

import re
import shlex
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path


class Lane(IntEnum):
    """A queue of parts that run one after the other. Its value is their niceness."""

    DEVNETS = 0
    OTHERS = 3
    """Parts with one busy process. A lane that has finished its own parts helps here."""
    CHECKERS = 10
    """Parts that use every core."""


@dataclass(frozen=True, slots=True)
class Part:
    """A command of the release.

    Its words may name `{seed}`, `{seeds}` for `lives` seeds from that one on, and `{folder}`, which
    keeps its finished cases.
    """

    name: str
    command: tuple[str, ...]
    lane: Lane = Lane.OTHERS
    lives: int = 0

    def words(self, seed: int, folder: Path) -> list[str]:
        """Return the command for a run."""
        values = {"{seed}": seed, "{seeds}": f"{seed}:{seed + self.lives}", "{folder}": folder}
        pattern = "|".join(values)
        return [re.sub(pattern, lambda name: str(values[name[0]]), word) for word in self.command]


def _bench(name: str, arguments: str, lane: Lane = Lane.OTHERS, lives: int = 0) -> Part:
    return Part(name, ("scripts/bench", *shlex.split(arguments)), lane, lives)


def _lives(name: str, bench: str, count: int) -> Part:
    options = "--seeds {seeds} --workers 2 --results {folder}/lives.jsonl"
    return _bench(name, f"{bench} {options}", Lane.CHECKERS, count)


_GATE = "faults --seed {seed} --results {folder}/cases.jsonl --product"
_FLOODS = "orders", "idle", "quotes", "gossip", "logs", "followers", "hidden"
CHECKERS = (
    _bench("gate/standalone", f"{_GATE} standalone", Lane.CHECKERS),
    _bench("gate/network", f"{_GATE} network", Lane.CHECKERS),
    _lives("lives/trader", "trader_lives", 34),
    _lives("lives/committee", "committee_lives", 22),
    _lives("lives/filler", "filler_lives", 20),
    _lives("campaign", "campaign", 400),
    _bench("floods/lowered", "floods --part lowered --workers 2", Lane.CHECKERS),
    _bench("defaults", "defaults"),
    _bench("rules/pairs", "pairs --seed {seed}"),
    _bench("rules/properties", "campaign --part properties"),
    _bench("lives/borrower", "lives --seeds {seeds}", lives=6),
    _bench("lives/hedger", "hedge_orders --seeds {seeds}", lives=6),
    *(_bench(f"floods/{part}", f"floods --part {part}") for part in _FLOODS),
    _bench("floods/main", "floods --part main", Lane.DEVNETS),
)
"""The parts whose records `reach` reads."""
WHEEL = Part("wheel", ("scripts/tools/check-wheel",), Lane.DEVNETS)
REACH = _bench("reach", "reach")
"""These two always run: the wheel contains the whole tree, and `reach` takes seconds."""

_DEVNETS = re.compile(r"test_(devnet_|geth|routing_tutorial|trader_tutorials)")
_BY_TEST = re.compile(r"test_(devnet_scenarios|failed_seeds|faults|geth|routing_tutorial)\.py")
"""Each test of these files is a part, because they are slow or concern both products."""
_FIRST = re.compile(r"test_(rehearsal|founding|end_a_network|runbook)")
"""These take longest, so they must not begin last."""


def long_parts(tests: Iterable[str]) -> list[Part]:
    """Return a part for each file of some tests' ids, or for each test of a few files."""
    targets = {test if _BY_TEST.search(test) else test.partition("::")[0] for test in tests}
    # Without "=", pytest takes the existing file for a test path, and does not load conftest.py.
    pytest = "python", "-m", "pytest", "-q", "--no-skips", "-m", "long", "--passed={folder}/passed"
    return [
        Part(
            f"long/{target.removeprefix('tests/')}",
            (*pytest, target),
            Lane.DEVNETS if _DEVNETS.search(target) else Lane.OTHERS,
        )
        for target in sorted(targets, key=lambda target: (not _FIRST.search(target), target))
    ]


def long_tests(cache: Path) -> list[str]:
    """Return the ids of the tests that are marked `long`. `cache` keeps them for one tree."""
    if not cache.exists():
        command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "long"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"error: the tests cannot be collected\n{done.stdout[-3000:]}{done.stderr}")
        cache.write_text(done.stdout)
    return [line for line in cache.read_text().splitlines() if re.match(r"tests/\S+::", line)]
