"""The time to a full mesh of real processes on loopback: at start, and after each kind of fault.

Every node knows only one bootstrap address. The goals are wall times on a quiet machine.
"""

import signal
import tempfile
from pathlib import Path

from scripts.benches._figure import at_most
from tests.support.p2p_fleet import Fleet


def measure(fleet: Fleet) -> None:
    """Print the figures of one committee."""
    size, members = fleet.size, list(range(fleet.size))
    at_most(f"full mesh after start n={size}", fleet.start_and_link(*members), "s", 3)
    fleet.until(lambda: fleet.reached(3, *members))
    fleet.order("signal", 2, signal.SIGKILL)
    before, others = fleet.top(), [i for i in members if i != 2]
    fleet.until(lambda: fleet.reached(before + 2, *others))
    at_most(f"full mesh after a restart n={size}", fleet.start_and_link(2), "s", 2)
    if size == 4:
        at_most("hung peer dropped", fleet.hang(3), "s", 7)
        fleet.order("signal", 3, signal.SIGCONT)
        fleet.wait_for_mesh()
        fleet.partition([0, 1], [2, 3])
        at_most("full mesh after a partition", fleet.heal(), "s", 5)


def main() -> None:
    """Print every figure."""
    for size in (4, 7):
        with tempfile.TemporaryDirectory() as home:
            fleet = Fleet(size, Path(home))
            try:
                measure(fleet)
            finally:
                fleet.stop()


if __name__ == "__main__":
    main()
