"""A routing policy for a devnet of two chains."""

from pathlib import Path

from keeper.devnet.launch import FIRST_CHAIN

_SOURCE = """from policies.api import RoutingPolicy

class Refill(RoutingPolicy):
    max_security = 3

    def targets(self, view):
        return {{({chain}, "USDC"): {dollars} * 10**6}}
"""


def refill_policy(folder: Path, dollars: int) -> str:
    """Write a policy that wants so much USDC on the venue's chain, and return its name."""
    path = folder / "refill.py"
    path.write_text(_SOURCE.format(chain=FIRST_CHAIN + 1, dollars=dollars))
    return f"{path}:Refill"
