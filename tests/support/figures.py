"""Print each measured figure as a JSON line, and read those of another process.

`scripts/bench` fails if any line is not ok. A program that replaces the system clocks needs a
process of its own, so a test reads its figures too.
"""

import json
import subprocess
import sys
from typing import Any

import pytest

from tests.support.shared_data import ROOT


def figure(name: str, value: float, unit: str, goal: str = "", ok: bool = True) -> bool:
    """Print one figure and return `ok`."""
    line = {"name": name, "value": round(value, 6), "unit": unit, "goal": goal, "ok": ok}
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()
    return ok


def at_most(name: str, value: float, unit: str, limit: float) -> bool:
    """Print a figure that should not exceed a limit."""
    return figure(name, value, unit, f"<= {limit:g}", value <= limit)


def at_least(name: str, value: float, unit: str, limit: float) -> bool:
    """Print a figure that should not fall below a limit."""
    return figure(name, value, unit, f">= {limit:g}", value >= limit)


def lines_of(module: str, *arguments: object) -> list[Any]:
    """Run a module that must succeed, and return the JSON lines of its output."""
    command = [sys.executable, "-m", module, *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-6000:] + done.stdout
    return [json.loads(line) for line in done.stdout.splitlines()]


def figures_of(
    module: str, *arguments: object, prefix: str = "", known_miss: str = ""
) -> dict[str, float]:
    """Run a module whose figures must meet their goals. Return them by name, without a prefix.

    If only the figure `known_miss` misses its goal, the test ends as an expected failure.
    """
    rows = lines_of(module, *arguments)
    missed = [row for row in rows if not row["ok"]]
    assert [row for row in missed if row["name"] != known_miss] == []
    if missed:
        pytest.xfail("{name} is {value:g} {unit}, and the goal is {goal}".format_map(missed[0]))
    return {row["name"].removeprefix(prefix): row["value"] for row in rows}
