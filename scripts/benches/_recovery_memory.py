"""Measure whether a member's memory is flat under steady trading (see `_trading_member.py`)."""

import subprocess
import sys

from scripts.benches._figure import at_most, figure
from scripts.benches._resource_usage import FLAT


def run(views: int) -> None:
    """Print every figure."""
    command = [sys.executable, "-m", "scripts.benches._trading_member", str(views)]
    half_mb, most_mb, fills = map(float, subprocess.check_output(command).split())
    figure("recovery.member.fills", fills, f"orders in {views} views")
    figure("recovery.member.memory", most_mb, "MB")
    at_most("recovery.member.memory.growth", most_mb / half_mb, "x of the first half", FLAT)
