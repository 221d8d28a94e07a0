"""Each command of the installation page gives a `keeper` that runs the main job without a clone.

The commands install the last commit, in an empty home.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cached_packages import installed
from tests.support.fresh_home import fresh_environment
from tests.support.manual import commands_of
from tests.support.shared_data import ROOT, shared_path

pytestmark = pytest.mark.long

COMMANDS = commands_of("how-to/install.md")
CRASH_DAY = "data/kraken_ETH_USD_2025-02-03.jsonl.xz"
PYTHONS = "3.14", "3.15"


def name_of(command):
    return f"{command.split()[0]}-{'git' if 'git+' in command else 'dist'}"


def python_for(command):
    """Let the versions take turns, so that each installer meets both."""
    version = PYTHONS[COMMANDS.index(command) % 2]
    if not shutil.which(f"python{version}"):
        pytest.skip(f"needs Python {version}")
    asked = f"python{version}", "-c", "import sys; print(sys.executable, end='')"
    return subprocess.check_output(asked, env=os.environ | {"PYENV_VERSION": version}, text=True)


def installers(python: str, home: Path) -> dict[str, str]:
    """Return the environment of a user who has uv, pipx and an active virtual environment."""
    subprocess.run([python, "-m", "venv", home / "venv"], check=True)
    (programs := home / ".local" / "bin").mkdir(parents=True)
    (programs / "uv").symlink_to(Path(sys.executable).with_name("uv"))
    pipx = installed("pipx", "pipx==1.22.0")
    (programs / "pipx").write_text(f'#!/bin/sh\nPYTHONPATH={pipx} exec {python} -m pipx "$@"\n')
    (programs / "pipx").chmod(0o755)
    environment = fresh_environment(home)
    path = os.pathsep.join((str(programs), str(home / "venv" / "bin"), environment["PATH"]))
    return environment | {"PATH": path, "UV_PYTHON": python, "PIPX_DEFAULT_PYTHON": python}


def shell(command, folder, environment):
    done = subprocess.run(
        command,
        shell=True,
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"{command}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"


@pytest.mark.parametrize("command", COMMANDS, ids=name_of)
def test_an_installation_runs_the_main_job_on_a_devnet(command, tmp_path):
    home, clone = tmp_path / "home", tmp_path / "clone"
    environment = installers(python_for(command), home)
    if "dist/" in command:
        subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
        shell("scripts/build", clone, environment)
        (clone / "dist").move_into(home)
        shutil.rmtree(clone)

    shell(command.replace("URL", ROOT.as_uri()), home, environment)

    assert Path(shutil.which("keeper", path=environment["PATH"])).is_relative_to(home)
    prices = f"--prices {shared_path(CRASH_DAY)}" if command == COMMANDS[0] else ""
    shell(f"keeper devnet up {prices}", home, environment)  # its assertions decide its status
    shutil.rmtree(home)  # an installation takes almost 1 GB
