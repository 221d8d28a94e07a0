"""The day of `scripts/bench policy`, and a comparison, on today's code or on a release's."""

import hashlib
import subprocess
import sys
import tempfile
from pathlib import Path

import trio

from policies.backtest.runner import Settings, count_ticks, run_policy
from policies.sandbox.discovery import spec_of
from scripts.benches.policy import children_cpu, series_of
from tests.support.price_records import convert

RESULTS = (
    "ticks", "tasks", "executed", "lost", "void", "reverted", "volume", "gross", "paid", "gas",
    "net", "rewards", "regret", "bad_debt", "worst_bad_debt", "decisions_hash", "places", "curves",
)  # fmt: skip
"""The fields of a score that both revisions must agree on, beside every award."""


class Day:
    """A day of one-second views over 1,000 accounts."""

    def measure(self) -> tuple[float, str]:
        """Return the CPU seconds of a backtest in the sandbox, and a hash of its score."""
        with tempfile.TemporaryDirectory() as folder:
            prices, record = Path(folder, "day.csv"), Path(folder, "day.fkrec")
            series_of(prices)
            convert(prices, record, 1_000, 1, 1_000)
            ticks, before = count_ticks(record), children_cpu()
            score = trio.run(run_policy, spec_of("liquidation"), record, Settings(), ticks)
            cpu_s = children_cpu() - before
        assert score.executed, "the day must have liquidations"
        awards = [(one.at_ms, one.task, one.result, one.price, one.profit) for one in score.closes]
        results = repr([awards, *(getattr(score, name) for name in RESULTS)])
        return cpu_s, hashlib.sha256(results.encode()).hexdigest()

    def compare(self, options: str) -> float:
        """Return the CPU seconds of `keeper policy compare` with two built-in policies."""
        words, before = f"policy compare pacing closer {options}".split(), children_cpu()
        subprocess.run([sys.executable, "-m", "keeper", *words], check=True, stdout=sys.stderr)
        return children_cpu() - before
