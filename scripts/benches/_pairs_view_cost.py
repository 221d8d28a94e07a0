"""Compare a view's CPU time under the newest rules with that under an older rule set."""

import time
from collections.abc import Sequence
from statistics import median

from keeper.settings.rules import NEWEST_RULE_SET
from scripts.benches._figure import at_least, at_most, figure
from tests.support.campaign_economy import LARGE, Economy
from tests.support.contracts import USD

TRADERS = tuple(f"trader {number}" for number in range(1_000))
VIEWS = 60
VIEW_S = 2
"""One netting period, so that each view can book a loan."""
MAX_RATIO = 1.1


class TimedEconomy(Economy):
    """Measures the member's report, the derivation and the seal of each view."""

    view_cpu_s = 0.0

    def _view(self) -> None:
        began = time.process_time()
        super()._view()
        self.view_cpu_s = time.process_time() - began


def view_cost(baseline: int) -> None:
    """Print the ratio for 1,000 accounts that are idle, wait for credit, and wait beside loans."""
    nets = [TimedEconomy(baseline), TimedEconomy(NEWEST_RULE_SET)]
    for net in nets:
        net.lend(LARGE, "lender", 1_000_000)
        for who in TRADERS:
            net.put(who, 1_000)
        net.wait(3)
    _compare("idle accounts", nets)
    for net in nets:
        for who in TRADERS:
            net.must(LARGE, "Perps", "request_credit", 0, 2_000 * USD, sender=who)
        net.wait(2)
    _compare("refused credits", nets)
    for net in nets:
        for number in range(VIEWS):
            net.lend(LARGE, f"lender {number}", 1_000)
            net.now += VIEW_S
            for chain in net.chains:
                chain.go_on(net.now)
        net.let_pass(net.final_s - VIEWS * VIEW_S)
        net.counts.clear()
    _compare("refused credits and a loan", nets)
    at_least("view.loans booked", min(net.counts["Transfer"] for net in nets), "loans", VIEWS - 1)


def _compare(name: str, nets: Sequence[TimedEconomy]) -> None:
    """Let the networks take turns, so that the machine's load affects both alike."""
    old, new = nets
    times = []
    for view in range(VIEWS):
        for net in (old, new) if view % 2 else (new, old):
            net.let_pass(VIEW_S)
        times.append((old.view_cpu_s, new.view_cpu_s))
    for net, column in zip(nets, zip(*times, strict=True), strict=True):
        figure(f"view.{name}, rule set {net.setting.rule_set}", 1_000 * median(column), "CPU ms")
    at_most(f"view.{name}", median(new_s / old_s for old_s, new_s in times), "times", MAX_RATIO)
