"""An author can tell which policy is better: the speed of a backtest, against 0.6.0."""

from scripts.benches._baseline import started
from scripts.benches._figure import at_most, figure
from scripts.benches._verdict_day import Day

RELEASE = "9f973d89fabf239c4cabe2f9c9f364f5ae79d353"
"""0.6.0"""


def day() -> float:
    """Measure the benchmark's day on both revisions, and return the release's CPU seconds."""
    with started(Day, baseline=True, revision=RELEASE) as old, started(Day) as new:
        (old_s, old_score), (new_s, new_score) = old.call("measure"), new.call("measure")
    figure("verdict_day_on_0_6_0", old_s, "s")
    at_most("verdict_day", new_s / old_s, "of 0.6.0", 0.2)
    same = old_score == new_score
    figure("verdict_day_identical_scores", same, "", "1", same)
    return float(old_s)


if __name__ == "__main__":
    day()
