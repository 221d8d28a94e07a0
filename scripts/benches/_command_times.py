"""Compare the CPU time of three commands with release 0.6.0's, on the tutorial's devnet.

The two revisions take turns, after one run each that compiles their modules. A time is the median
of `ROUNDS` runs. A ratio is the median of the rounds' ratios, which depend less on the load.
"""

import os
import resource
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

from tests.support.figures import at_most, figure
from tests.support.pages.trader_page import running
from tests.support.releases.checkouts import checkout
from tests.support.shared_data import ROOT

RELEASE = "9f973d89fabf239c4cabe2f9c9f364f5ae79d353"
ROUNDS = 5


def _cpu_s(code: Path, folder: Path, command: str) -> float:
    """Run a command of a checkout in an empty directory, and return its CPU time."""
    environment = os.environ | {
        "PYTHONPATH": str(code),
        "PYTHONDONTWRITEBYTECODE": "",
        "XDG_STATE_HOME": str(folder / "state" / code.name),
        "KEEPER_NETWORK": str(folder / "net"),
        "KEEPER_TRADER_KEY": str(folder / "trader.key"),
    }
    arguments = [sys.executable, "-m", "keeper", *command.split()]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    with tempfile.TemporaryDirectory() as empty:
        subprocess.run(arguments, cwd=empty, env=environment, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure(folder: Path) -> None:
    """Print the figures. The account has collateral on one chain and a position on the other."""
    codes = checkout(RELEASE), ROOT
    with running(folder, "devnet up --scenario idle --keep -n 1 --dir net", "running in"):
        for command in (
            f"devnet fund --dir {folder}/net --key {folder}/trader.key",
            "trade account deposit 10000 --chain 31501",
            "trade account order ETH-USD 1 --chain 31502",
        ):
            _cpu_s(ROOT, folder, command)
        for name, command, goal in (
            ("status", f"status --home {folder}/net/keeper-0", 0.6),
            ("policy_new", "policy new mine", 0.65),
            ("account_show", "trade account show", 0.7),
        ):
            _, *rounds = (
                [_cpu_s(code, folder, command) for code in codes] for _ in range(1 + ROUNDS)
            )
            figure(f"first_run.{name}.baseline", median(old for old, _ in rounds), "s")
            figure(f"first_run.{name}", median(new for _, new in rounds), "s")
            ratio = median(new / old for old, new in rounds)
            at_most(f"first_run.{name}.over_baseline", ratio, "x", goal)
