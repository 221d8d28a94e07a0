"""Lost vote logs: conflicting votes and lasting halts in seeded simulations of the consensus core.

`tests/support/lost_logs.py` describes the incidents.
"""

from scripts.benches._figure import at_most, figure
from tests.support.lost_logs import incident

SEEDS = 1_000


def run() -> None:
    """Print the figures. It takes about five minutes of CPU time."""
    outcomes = [incident(seed) for seed in range(SEEDS)]
    commanded = [outcome for outcome in outcomes if outcome.needed_command]
    automatic = [outcome for outcome in outcomes if not outcome.needed_command]
    unit = f"of {SEEDS:,} runs"
    conflicts = sum(outcome.has_conflict for outcome in outcomes)
    at_most("lost logs: an honest member signed conflicting votes", conflicts, unit, 0)
    at_most("lost logs: lasting halts", sum(outcome.is_halted for outcome in outcomes), unit, 0)
    figure("lost logs: needed the command", len(commanded), unit)
    forks = sum(outcome.abandoned_blocks > 0 for outcome in automatic)
    at_most("lost logs: final blocks abandoned without the command", forks, unit, 0)
    forks = sum(outcome.abandoned_blocks > 0 for outcome in commanded)
    figure("lost logs: final blocks abandoned after the command", forks, unit)
