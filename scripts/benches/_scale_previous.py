"""Compare a member's CPU time for a view with that of the last release, each on its newest rules.

The two processes take turns, so that load affects both. A figure is the median of their ratios.
"""

from statistics import median

from keeper.settings.rules import RULE_SETS
from scripts.benches._baseline import started
from scripts.benches._figure import at_most, figure
from scripts.benches._scale_member import ACCOUNTS, SPEEDUPS, Member

REVISION, RULE_SET = "e9c6f473fbe4036b9364de63a1d9d9ea3781dd7c", 4
"""Release 0.4.0."""


def run() -> None:
    """Print each kind of view with few and with many accounts."""
    for accounts, samples in (60, 41), (ACCOUNTS, 11):
        with (
            started(Member, accounts, RULE_SET, baseline=True, revision=REVISION) as old,
            started(Member, accounts, RULE_SETS[-1]) as new,
        ):
            for kind in SPEEDUPS:
                times = [
                    (old.call("sample", kind), new.call("sample", kind)) for _ in range(samples)
                ]
                name = f"scale.previous.{accounts}.{kind}"
                figure(name, 1_000 * median(new_s for _, new_s in times), "ms")
                at_most(f"{name}.ratio", median(new_s / old_s for old_s, new_s in times), "x", 1.1)
