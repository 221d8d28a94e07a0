"""Every extra resolves with its dependencies, alone and together with the others."""

import subprocess
import tomllib

import pytest
from packaging.requirements import Requirement

from tests.support.shared_data import ROOT

EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
WITHOUT_A_BUILD = {"3.14": set(), "3.15": {"cluster"}}
"""Ray has no build for Python 3.15."""


def resolved(extras, python):
    """Return the names of the packages that an installer chooses from today's index."""
    script = 'source scripts/setup --only-venv && install_uv && run_uv "$@"'
    options = "--quiet", "--no-header", "--no-annotate", f"--python-version={python}"
    selection = (f"--extra={extra}" for extra in extras)
    done = subprocess.run(
        ["bash", "-c", script, "-", "pip", "compile", "pyproject.toml", *options, *selection],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return {line.partition("==")[0] for line in done.stdout.splitlines()}


@pytest.mark.parametrize("python", WITHOUT_A_BUILD)
def test_every_extra_resolves_alone_and_with_all_others(python):
    extras = sorted(EXTRAS.keys() - WITHOUT_A_BUILD[python])
    for selection in (*([extra] for extra in extras), extras):
        needed = {Requirement(line).name for extra in selection for line in EXTRAS[extra]}
        assert needed <= resolved(selection, python), selection
