"""Measure the CPU time of one member's view by its kind, beside the baseline's in the same run.

The revisions derive views of the same accounts in turn, each by its own rules. Every second view
nets transfers, so a sample is the mean of two views. A figure is the median of its samples.
"""

import time
from collections import deque
from collections.abc import Sequence
from statistics import median

from keeper.common.hashing import keccak
from scripts.benches._baseline import Worker, started
from scripts.benches._crowd import Crowd
from scripts.benches._figure import at_least, at_most, figure
from tests.support.clearing_model import USD, A, trader

ACCOUNTS = 20_000
SAME_RULES = "cbb8971969ade62bc1ab70601287ac4b116c2b62"
"""Release 0.7.0, the first whose views do the same work as today's."""
SPEEDUPS = {"quiet": 10, "deposit": 0, "new_account": 5, "trade": 0, "price": 0, "liquidating": 0}
"""The kinds of view in the order of the run, and their goals; 0 is no goal."""
LIMIT_HASHES = 1.85 / 0.385
"""The least work for an account at a new price, in Keccak permutations: three for its sealed leaf,
one for the tree, and 0.8 for its margin in compiled code. At 0.385 µs each, that is 1.85 µs."""


class Member(Crowd):
    """A member that has derived its first views."""

    def __init__(self, traders: int) -> None:
        super().__init__(traders)
        self.step()
        self._cold_s = self.derive_s
        for _ in range(3):
            self.step()

    def sample(self, kind: str) -> float:
        """Return the mean CPU seconds of two views of a kind."""
        if kind == "liquidating" and not self.liquidations:
            self.move_prices(-120_000)
            while not self.liquidations:
                self.step()
        total = 0.0
        for _ in range(2):
            if kind in ("price", "liquidating"):
                self.move_prices(-100)
            elif kind == "trade":
                self.move_funding()
            elif kind != "quiet":
                self.deposit(trader(self.number + 10**7 * (kind == "new_account")), A, 500 * USD)
            self.step()
            total += self.derive_s
        return total / 2

    def results(self) -> tuple[float, float]:
        """Return the seconds of the first view and a policy view."""
        return self._cold_s, self.policy_view_s


def _medians(workers: Sequence[Worker], kind: str, samples: int) -> list[float]:
    """Return each worker's seconds for a kind of view. They take turns, so load affects all."""
    rounds = [[worker.call("sample", kind) for worker in workers] for _ in range(samples)]
    return [median(column) for column in zip(*rounds, strict=True)]


def _limit_s() -> float:
    """Return the physical limit of a price view on this machine."""
    blocks, samples = [bytes(64)] * ACCOUNTS, []
    for _ in range(15):
        began = time.process_time()
        deque(map(keccak, blocks), maxlen=0)
        samples.append(time.process_time() - began)
    return median(samples) * LIMIT_HASHES


def _compare(name: str, old_s: float, new_s: float, goal: float = 0) -> None:
    figure(f"{name}.baseline", old_s * 1_000, "ms")
    figure(name, new_s * 1_000, "ms")
    if goal:
        at_least(f"{name}.speedup", old_s / new_s, "x", goal)
    else:
        figure(f"{name}.speedup", old_s / new_s, "x")


def many_accounts() -> None:
    """Print each kind of view with 20,000 accounts."""
    with (
        started(Member, ACCOUNTS, baseline=True) as old,
        started(Member, ACCOUNTS) as new,
    ):
        for kind, goal in SPEEDUPS.items():
            samples = 9 if kind == "quiet" else 1 if kind in ("deposit", "trade") else 5
            old_s, new_s = _medians((old, new), kind, samples)
            _compare(f"scale.view.{kind}", old_s, new_s, goal)
            if kind == "price":
                figure("scale.view.price.limit", (limit_s := _limit_s()) * 1_000, "ms")
                at_most("scale.view.price.over_limit", new_s / limit_s, "x", 2.5)
        before, after = old.call("results"), new.call("results")
    _compare("scale.view.first", before[0], after[0])
    _compare("scale.policy_view", before[1], after[1])


def few_accounts() -> None:
    """Print each kind of view with 60 accounts, relative to release 0.7.0."""
    with started(Member, 60, baseline=True, revision=SAME_RULES) as old, started(Member, 60) as new:
        for kind in SPEEDUPS:
            old_s, new_s = _medians((old, new), kind, 5 if kind == "liquidating" else 61)
            figure(f"scale.view.60.{kind}", new_s * 1_000, "ms")
            at_most(f"scale.view.60.{kind}.over_baseline", new_s / old_s, "x", 1.1)


def growth() -> None:
    """Print a price view with 100,000 accounts, relative to one with 10,000."""
    with (
        started(Member, 10_000) as few,
        started(Member, 100_000) as many,
    ):
        few_s, many_s = _medians((few, many), "price", 7)
        figure("scale.view.first.100000", many.call("results")[0] * 1_000, "ms")
    figure("scale.view.price.10000", few_s * 1_000, "ms")
    figure("scale.view.price.100000", many_s * 1_000, "ms")
    at_most("scale.view.price.100000_over_10000", many_s / few_s, "x", 12)


def run() -> None:
    """Print all figures of this part."""
    few_accounts()
    many_accounts()
    growth()
