"""Deploy the plan of the three testnets, and compare each chain's fees with the printed cost.

The hub is geth under Amsterdam at 15 gwei, and the founder has only the ether that `deploy` has
advised. The rollups are anvils with modelled fees for data.
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import sys
import tempfile
from pathlib import Path

from scripts.benches._figure import at_most, figure
from tests.support.testnets.first_day import COST_TOLERANCE, deploy
from tests.support.testnets.world import run_on_testnets


def main() -> bool:
    """Print each chain's figures; return whether the deployment has met its goal."""
    with tempfile.TemporaryDirectory() as folder:
        costs = run_on_testnets(Path(folder), deploy)
    good = []
    for chain, (printed, paid) in costs.items():
        figure(f"chain {chain}: printed cost", printed, "ETH")
        figure(f"chain {chain}: fees of the complete deployment", paid, "ETH")
        error = 100 * abs(paid / printed - 1)
        good.append(at_most(f"chain {chain}: difference", error, "%", 100 * COST_TOLERANCE))
    return all(good)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
