"""Play the randomised campaign over all contracts and the real rules, and count violations.

scripts/bench campaign --seeds 17 --verbose         the moves of one seed
scripts/bench campaign --part economy --seeds 17    the economic properties of one seed
scripts/bench campaign --part properties            the general properties, and one wrong feed
"""

import argparse
from collections import Counter
from dataclasses import dataclass, field

from scripts.benches import _economy, _one_feed, _properties
from scripts.benches._resumable_lives import outcomes_of, parser_of, seeds_of
from tests.support.campaign.invariants import Violation
from tests.support.campaign.key_thief import KINDS
from tests.support.campaign.moves import Campaign
from tests.support.figures import at_least, figure

SEEDS, MOVES_PER_SEED = 400, 500
PARTS = ("moves", "economy", "properties")


@dataclass
class SeedOutcome:
    """The result of one seed's moves. A violation is "invariant: evidence"."""

    seed: int
    violations: list[str] = field(default_factory=list)
    events: list[str] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    cpu_s: float = 0


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = parser_of("Play the randomised campaign.")
    parser.add_argument("--part", choices=PARTS, help="all, unless --seeds is given")
    parser.set_defaults(seeds="")
    options = parser.parse_args()
    options.part = options.part or ("moves" if options.seeds else None)
    return options


def play(outcome: SeedOutcome) -> None:
    """Play one seed on new chains until its first violation, and fill in its outcome."""
    run = Campaign(outcome.seed)
    try:
        run.play(MOVES_PER_SEED)
    except Violation as violation:
        run.counts["moves"] += 1
        outcome.violations.append(str(violation))
    outcome.events.append(f"{run.counts['moves']} moves with {', '.join(run.attacks)}")
    outcome.counts = dict(run.counts)


def check_moves(options: argparse.Namespace) -> None:
    """Print the figures of all seeds."""
    options.seeds = options.seeds or f"0:{SEEDS}"
    Campaign(0)  # the seeds' processes inherit the loaded contracts
    runs = outcomes_of("campaign", options, SeedOutcome, play)
    total = sum((Counter(run.counts) for run in runs), Counter[str]())
    violated = Counter(text.partition(":")[0] for run in runs for text in run.violations)
    moves = len(runs) * MOVES_PER_SEED
    figure("campaign.pace", total["moves"] / sum(run.cpu_s for run in runs), "steps/s")
    at_least("campaign.steps", total["moves"], "steps", moves)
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
    chosen = parse()
    if chosen.part in (None, "economy"):
        _economy.main(seeds_of(chosen.seeds) if chosen.seeds else range(_economy.SEEDS))
    if chosen.part in (None, "properties"):
        _properties.main()
        _one_feed.main()
    if chosen.part in (None, "moves"):
        check_moves(chosen)
