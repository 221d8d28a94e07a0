"""Measure the time from a fresh clone to the report of `scripts/devnet`.

The committed tree is cloned into a temporary directory and run with an empty home, so no package,
wheel or anvil binary is cached. The settings of pip and npm are kept. The output of the run is
copied to stderr, with the time of each line.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path

from scripts.benches._figure import at_most, figure

ROOT = Path(__file__).resolve().parents[2]
GOAL_S = 120
MAX_SILENCE_S = 15
"""Longest time without a line of progress."""
INSTALLER_SETTINGS = (".npmrc", ".config/pip/pip.conf", ".pip/pip.conf")
FIRST_STEP = "starting chains"


def fresh_environment(home: Path) -> dict[str, str]:
    """Return an environment with an empty home and without this project's virtual environment."""
    for name in INSTALLER_SETTINGS:
        if (Path.home() / name).is_file():
            (home / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(Path.home() / name, home / name)
    dropped = ("PYTHONPATH", "VIRTUAL_ENV", "XDG_CACHE_HOME", "PIP_CACHE_DIR", "npm_config_cache")
    inherited = {name: value for name, value in os.environ.items() if name not in dropped}
    path = [part for part in inherited["PATH"].split(os.pathsep) if ".venv" not in Path(part).parts]
    return inherited | {"HOME": str(home), "PATH": os.pathsep.join(path)}


def measure(folder: Path) -> None:
    """Clone, run the devnet, and print the figures."""
    environment = fresh_environment(folder / "home")
    began = time.monotonic()
    subprocess.run(["git", "clone", "--quiet", ROOT, folder / "clone"], check=True)
    lines = [(0.0, "")]
    with subprocess.Popen(
        ["scripts/devnet"],
        cwd=folder / "clone",
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as devnet:
        assert devnet.stdout is not None
        for line in devnet.stdout:
            lines.append((time.monotonic() - began, line))
            print(f"[{lines[-1][0]:5.1f}] {line}", end="", file=sys.stderr, flush=True)
    if devnet.returncode:
        sys.exit(f"scripts/devnet ended with status {devnet.returncode}")
    times = [at for at, _ in lines]
    installed = next(at for at, line in lines if FIRST_STEP in line)
    figure("first_run.install", installed, "s")
    figure("first_run.devnet", times[-1] - installed, "s")
    at_most("first_run.clone_to_report", times[-1], "s", GOAL_S)
    silence = max(later - earlier for earlier, later in pairwise(times))
    at_most("first_run.longest_silence", silence, "s", MAX_SILENCE_S)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        (Path(scratch) / "home").mkdir()
        measure(Path(scratch))
