"""Check that one wrong feed liquidates no healthy account, for `scripts/bench campaign`."""

import sys

from keeper.settings.rules import NEWEST_RULE_SET
from scripts.benches._figure import at_least, at_most
from tests.support.campaign_feeds import FeedRun

SEEDS, CONTROL = 48, 4


def main() -> None:
    """Print the violations under the newest rule set, and as a control under rule set 4."""
    violations = tasks = 0
    for seed in range(SEEDS):
        run = FeedRun(seed, NEWEST_RULE_SET)
        for name, case in run.play().items():
            violations += 1
            sys.stderr.write(f"seed {seed}: {name}: {case}\n")
        tasks += run.liquidated
    name = f"campaign.rules_{NEWEST_RULE_SET}.one_feed"
    at_most(name, violations, "violations", 0)
    at_least(f"{name}.justified", tasks, "tasks", SEEDS)
    control = sum(len(FeedRun(seed, CONTROL).play()) for seed in range(SEEDS // 3))
    at_least(f"campaign.rules_{CONTROL}.one_feed", control, "violations", 1)


if __name__ == "__main__":
    main()
