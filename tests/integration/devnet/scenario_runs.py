"""Run a devnet scenario in its own process, and check what it reports and leaves behind."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.support.shared_data import ROOT

LIMIT_S = 600
MARK = "DEVNET_OF_TEST"
"""A variable that a devnet's processes inherit. Its value is the devnet's folder."""
REAL, VIRTUAL = "tests.support.scenarios", "tests.support.virtual_devnet"


def up(
    folder: Path, *arguments: str, program: str = REAL, limit_s: float = LIMIT_S
) -> tuple[int, dict[str, Any]]:
    """Run one devnet; return its exit status and report."""
    done = subprocess.run(
        [sys.executable, "-m", program, "devnet", "up", "--json", "--dir", str(folder), *arguments],
        cwd=ROOT,
        env=os.environ | {MARK: str(folder)},
        capture_output=True,
        text=True,
        timeout=limit_s,
        check=False,
    )
    lines = done.stdout.strip().splitlines()
    assert lines, done.stderr
    last = json.loads(lines[-1])
    assert "report" in last, done.stderr + "\n".join(lines[-5:])
    return done.returncode, last["report"]


def left_behind(folder: Path) -> list[str]:
    """Return the command lines of a devnet's processes that still run.

    A policy's sandbox inherits no variables, so only a path in its arguments identifies it.
    """
    processes = []
    for entry in Path("/proc").iterdir():
        try:
            line = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
            is_marked = f"{MARK}={folder}\0".encode() in (entry / "environ").read_bytes()
        except OSError, ValueError:
            continue
        if is_marked or str(folder) in line:
            processes.append(line)
    return processes


def check_liquidations(report: dict[str, Any]) -> None:
    assert report["failed"] == []
    assert report["liquidatable"] == report["liquidated"] == report["claims_paid"] > 0
    assert report["healthy_touched"] == report["double_executions"] == 0
    assert report["conserved"] is True
    assert 1 <= report["transactions_per_task"] <= 2, "on a busy machine a winner may be late"
    assert report["keeper_restarts"] == 1
