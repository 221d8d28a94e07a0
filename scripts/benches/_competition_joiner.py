"""The share of auctions with the bid of a keeper without a seat, beside the members' share."""

from pathlib import Path
from tempfile import TemporaryDirectory

from scripts.benches._figure import at_least, figure
from tests.support.finality_steps import ETHEREUM_STEPS, FinalitySteps
from tests.support.virtual_devnet.competition import FINALITY_S, JoinerPlan, run_joiner

BLOCK_TIMES_S = (1, 2, 12)
FINALITIES = {"smooth": (FinalitySteps(FINALITY_S, 1), 100), "stepped": (ETHEREUM_STEPS, 300)}
"""Each with the seconds in which orders are sent. One step makes all of them final."""


def figures() -> None:
    """Print the figures."""
    for kind, (finality, seconds) in FINALITIES.items():
        for block_s in BLOCK_TIMES_S:
            plan = JoinerPlan(block_s=block_s, finality=finality, seconds=seconds)
            with TemporaryDirectory() as folder:
                result = run_joiner(plan, Path(folder))
            name = f"{kind} finality, blocks of {block_s} s"
            unit = f"% of {result.auctions} auctions"
            auctions = max(1, result.auctions)
            figure(f"{name}: the worst member bids", 100 * min(result.members) / auctions, unit)
            at_least(f"{name}: the joiner bids", 100 * result.joiner / auctions, unit, 95)
