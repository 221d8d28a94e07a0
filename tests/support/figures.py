"""Print each measured figure as a JSON line, and read those of another process.

`scripts/bench` fails if any line is not ok. A program that replaces the system clocks needs a
process of its own, so a test reads its figures too.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Callable, Mapping
from typing import Any, NoReturn

import pytest

from tests.support.shared_data import ROOT

_MISSED: list[str] = []


def figure(name: str, value: float, unit: str, goal: str = "", ok: bool = True) -> bool:
    """Print one figure and return `ok`."""
    line = {"name": name, "value": round(value, 6), "unit": unit, "goal": goal, "ok": ok}
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()
    if not ok:
        _MISSED.append(name)
    return ok


def at_most(name: str, value: float, unit: str, limit: float) -> bool:
    """Print a figure that should not exceed a limit."""
    return figure(name, value, unit, f"<= {limit:g}", value <= limit)


def at_least(name: str, value: float, unit: str, limit: float) -> bool:
    """Print a figure that should not fall below a limit."""
    return figure(name, value, unit, f">= {limit:g}", value >= limit)


def exit_by_goals() -> NoReturn:
    """End the program, with status 1 if one of its figures has missed its goal."""
    sys.exit(bool(_MISSED))


def run_parts(description: str | None, parts: Mapping[str, Callable[[], object]]) -> None:
    """Run the parts of a benchmark that `--part` names, or all."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--part", action="extend", nargs="+", choices=parts)
    for name in parser.parse_args().part or parts:
        parts[name]()


def run_module(module: str, *arguments: object, timeout_s: float | None = None) -> str:
    """Run a module that must succeed, and return its output."""
    command = [sys.executable, "-m", module, *map(str, arguments)]
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=timeout_s, check=False
    )
    assert done.returncode == 0, done.stderr[-6000:] + done.stdout
    return done.stdout


def result_of_module(module: str, *arguments: object) -> Any:
    """Run a module whose progress is shown, and return the JSON that it prints."""
    command = [sys.executable, "-m", module, *map(str, arguments)]
    return json.loads(subprocess.check_output(command, cwd=ROOT))


def lines_of(module: str, *arguments: object) -> list[Any]:
    """Run a module that must succeed, and return the JSON lines of its output."""
    return [json.loads(line) for line in run_module(module, *arguments).splitlines()]


def figures_of(
    module: str, *arguments: object, prefix: str = "", known_miss: str = ""
) -> dict[str, float]:
    """Run a module whose figures must meet their goals. Return them by name, without a prefix.

    If only the figure `known_miss` misses its goal, the test ends as an expected failure.
    """
    rows = lines_of(module, *arguments)
    missed = [row for row in rows if not row["ok"]]
    assert all(row["name"] == known_miss for row in missed), missed
    if missed:
        pytest.xfail("{name} is {value:g} {unit}, and the goal is {goal}".format_map(missed[0]))
    return {row["name"].removeprefix(prefix): row["value"] for row in rows}
