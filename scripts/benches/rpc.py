"""The RPC cost of an idle network member."""

import json
import subprocess
import sys

from scripts.benches._figure import at_most, figure


def member() -> None:
    """Print the daily calls of a complete idle member, by chain and method."""
    command = [sys.executable, "-m", "scripts.benches._idle_member"]
    calls = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    for chain, methods in calls.items():
        for method, count in methods.items():
            figure(f"idle member, {chain}, {method}", count, "calls a day")
    total = sum(sum(methods.values()) for methods in calls.values())
    at_most("idle member, Ethereum and Arbitrum", total, "calls a day", 85_000)


if __name__ == "__main__":
    member()
