"""Play the randomised campaign over all contracts and the real rules, and count violations.

`PYTHONPATH=. python scripts/benches/campaign.py [MOVES [FIRST_SEED [COMMIT]]]`. With a commit it
plays that release's contracts under rule set 1, and must find the known kinds of defect.
Without arguments, a second process checks the general (_properties.py) and economic properties
(_economy.py, _one_feed.py).
"""

import argparse
import sys
import time
from collections import Counter
from multiprocessing import get_context

from keeper.settings.rules import RULE_SETS
from scripts.benches import _economy, _one_feed, _properties
from scripts.benches._figure import at_least, figure
from tests.support.campaign import Campaign
from tests.support.campaign_invariants import Violation
from tests.support.campaign_key_thief import KINDS

MOVES, MOVES_PER_SEED = 200_000, 500


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("moves", type=int, nargs="?")
    parser.add_argument("first_seed", type=int, nargs="?")
    parser.add_argument("commit", nargs="?", default="")
    parser.add_argument("--seed", type=int, default=0, help="the first seed of a whole run")
    return parser.parse_args()


def check_properties() -> None:
    """Print the figures of the general and the economic properties."""
    _properties.main()
    _economy.main()
    _one_feed.main()


def main(moves: int, seed: int, commit: str) -> None:
    """Play seed after seed, each on new chains, and name the seeds that violate an invariant."""
    total, violated, started = Counter[str](), Counter[str](), time.process_time()
    while total["moves"] < moves:
        run = Campaign(seed, 1 if commit else RULE_SETS[-1], commit)
        try:
            run.play(min(MOVES_PER_SEED, moves - total["moves"]))
        except Violation as violation:
            violated[violation.invariant] += 1
            run.counts["moves"] += 1
            sys.stderr.write(f"seed {seed}, move {run.counts['moves']}: {violation}\n")
        seed, total = seed + 1, total + run.counts
    at_least("campaign.steps", total["moves"], "steps", moves)
    figure("campaign.pace", total["moves"] / (time.process_time() - started), "steps/s")
    if commit:
        for invariant, count in sorted(violated.items()):
            figure(f"campaign.{commit}.{invariant}", count, "runs")
        at_least(f"campaign.{commit}.invariants", len(violated), "violated", 6)
        return
    at_least("campaign.thefts", total["thefts"], "stolen keys, all revoked", moves // 1_000)
    at_least("campaign.forged", total["forged"], "decisions", moves // 1_000)
    at_least("campaign.answered", total["answered"], "withdrawals", moves // 1_000)
    at_least("campaign.backed", total["backed"], "accounts checked in a view", moves // 10)
    at_least("campaign.insured", total["insured"], "payments within their bounds", moves // 1_000)
    at_least("campaign.triggered", total["triggered"], "triggers", moves // 2_000)
    for name in ("duties", "fills", "penalties", "withdrawals", "forgeries"):
        at_least(f"campaign.standby.{name}", total[f"standby {name}"], "times", moves // 2_000)
    for name in ("cancelled", "flows", "absences", "public", "slashed", "unbonded"):
        at_least(f"campaign.incidents.{name}", total[name], "times", moves // 5_000)
    for name in ("written off", "flagged", "coin payments across a rotation", "dusted"):
        figure(f"campaign.{name.replace(' ', '_')}", total[name], "times")
    for kind in KINDS:
        figure(f"campaign.forged.{kind}", total[f"forged {kind}"], "accepted")
    figure("campaign.broken", violated.total(), "runs", "== 0", not violated)


if __name__ == "__main__":
    options = parse()
    properties = get_context("fork").Process(target=check_properties)
    if options.moves is None:
        properties.start()
    try:
        main(options.moves or MOVES, options.first_seed or options.seed, options.commit)
    finally:
        if options.moves is None:
            properties.join()
    sys.exit(1 if properties.exitcode else 0)
