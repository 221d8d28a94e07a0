"""Measure the CPU time of one member's view by its kind.

Every second view
nets transfers, so a sample is the mean of two views. A figure is the median of its samples.
"""

import gc
import time
from collections import deque
from collections.abc import Sequence
from statistics import median

from keeper.common.hashing import keccak
from scripts.benches._crowd import Crowd
from tests.support.figures import at_most, figure
from tests.support.models.clearing import USD, A, trader

ACCOUNTS = 20_000
SAMPLES = {"quiet": 9, "deposit": 1, "new_account": 5, "trade": 1, "price": 5, "liquidating": 5}
"""The kinds of view, in the order of the run."""
LIMIT_HASHES = 1.85 / 0.385
"""The least work for an account at a new price, in Keccak permutations: three for its sealed leaf,
one for the tree, and 0.8 for its margin in compiled code. At 0.385 µs each, that is 1.85 µs."""


class Member(Crowd):
    """A member that has derived its first views."""

    def __init__(self, traders: int) -> None:
        super().__init__(traders)
        self.step()
        self.first_view_s = self.derive_s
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


def _medians(members: Sequence[Member], kind: str, samples: int) -> list[float]:
    """Return each member's seconds for a kind of view. They take turns, so load affects all."""
    rounds = [[member.sample(kind) for member in members] for _ in range(samples)]
    return [median(column) for column in zip(*rounds, strict=True)]


def _limit_s() -> float:
    """Return the physical limit of a price view on this machine."""
    blocks, samples = [bytes(64)] * ACCOUNTS, []
    for _ in range(15):
        began = time.process_time()
        deque(map(keccak, blocks), maxlen=0)
        samples.append(time.process_time() - began)
    return median(samples) * LIMIT_HASHES


def many_accounts() -> None:
    """Print each kind of view with 20,000 accounts."""
    member = Member(ACCOUNTS)
    for kind, samples in SAMPLES.items():
        (view_s,) = _medians([member], kind, samples)
        figure(f"scale.view.{kind}", view_s * 1_000, "ms")
        if kind == "price":
            figure("scale.view.price.limit", (limit_s := _limit_s()) * 1_000, "ms")
            at_most("scale.view.price.over_limit", view_s / limit_s, "x", 2.5)
    figure("scale.view.first", member.first_view_s * 1_000, "ms")
    figure("scale.policy_view", member.policy_view_s * 1_000, "ms")


def growth() -> None:
    """Print a price view with 100,000 accounts, relative to one with 10,000."""
    few, many = Member(10_000), Member(100_000)
    few_s, many_s = _medians((few, many), "price", 7)
    figure("scale.view.first.100000", many.first_view_s * 1_000, "ms")
    figure("scale.view.price.10000", few_s * 1_000, "ms")
    figure("scale.view.price.100000", many_s * 1_000, "ms")
    at_most("scale.view.price.100000_over_10000", many_s / few_s, "x", 12)


def run() -> None:
    """Print all figures of this part."""
    gc.freeze()  # as `keeper run` does
    gc.set_threshold(20_000)
    many_accounts()
    growth()
