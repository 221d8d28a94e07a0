"""Run seeded lives of a committee that changes, reshares, restores and upgrades.

See docs/development/faults.md.
"""

import tests.support.faults.replayable  # noqa: F401  # isort: skip

from collections import Counter

from scripts.benches._resumable_lives import outcomes_of, parser_of
from tests.support.committee_lives.checker import LifeOutcome
from tests.support.committee_lives.life import SEAL_DELAY_GOAL_S, Life
from tests.support.committee_lives.network import run_on_network
from tests.support.committee_lives.plan import Plan
from tests.support.figures import at_most, exit_by_goals, figure

GOALS = {
    "Key": ("lost_keys", "violations"),
    "Fine": ("honest_fines", "fines"),
    "Payment": ("unpaid_users", "violations"),
    "Spare": ("green_without_spare", "moments"),
    "Advice": ("unended_alerts", "violations"),
    "Reason": ("unexplained_requests", "requests"),
    "Recovery": ("ended_early", "lives"),
}
"""A property → the name and the unit of its figure."""


def live(outcome: LifeOutcome) -> None:
    """Play one life."""
    plan = Plan.of(outcome.seed)
    run_on_network(lambda net: Life(plan, net, outcome).run(), is_old=plan.upgrades)


def main() -> None:
    """Print the figures."""
    options = parser_of("Run seeded lives of a committee.").parse_args()
    lives = outcomes_of("committee_lives", options, LifeOutcome, live)
    delays_s = [seconds for life in lives for seconds in life.seal_delays_s]
    codes = sorted({code for life in lives for code in life.codes})
    events = sorted({name for life in lives for name in life.contract_events})
    for name, value, unit in (
        ("run", len(lives), "lives"),
        ("cpu", sum(life.cpu_s for life in lives) / len(lives), "s per life"),
        ("upgrades", sum(Plan.of(life.seed).upgrades for life in lives), "lives"),
        ("withdrawals", sum(life.withdrawals for life in lives), "requests"),
        ("reasons_shown", sum(life.reasons_shown for life in lives), "times"),
        ("spares_tested", sum(life.spares_tested for life in lives), "stops"),
        ("advice_followed", sum(life.advice_followed for life in lives), "steps"),
        ("kills_before_seal", len(delays_s), "views"),
        ("readiness_codes", len(codes), " ".join(codes)),
        ("contract_events", len(events), " ".join(events)),
    ):
        figure(f"committee_lives_{name}", value, unit)
    broken = Counter(text.partition(":")[0] for life in lives for text in life.violations)
    for kind, (name, unit) in GOALS.items():
        at_most(f"committee_lives_{name}", broken[kind], unit, 0)
    if delays_s:
        at_most("committee_lives_seal_delay", max(delays_s), "s", SEAL_DELAY_GOAL_S)


if __name__ == "__main__":
    main()
    exit_by_goals()
