"""Check that one wrong feed liquidates no healthy account, for `scripts/bench campaign`."""

import sys

from tests.support.campaign.feeds import FeedRun
from tests.support.figures import at_least, at_most

SEEDS = 48


def main() -> None:
    """Print the violations, and the tasks of accounts that are truly unhealthy."""
    violations = tasks = 0
    for seed in range(SEEDS):
        run = FeedRun(seed)
        for name, case in run.play().items():
            violations += 1
            sys.stderr.write(f"seed {seed}: {name}: {case}\n")
        tasks += run.liquidated
    name = "campaign.one_feed"
    at_most(name, violations, "violations", 0)
    at_least(f"{name}.justified", tasks, "tasks", SEEDS)
