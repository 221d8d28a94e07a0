"""Provide the previous release's `keeper` program, from which the scenario `upgrade` starts."""

import shlex
import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path

VERSION = "0.7.0"
COMMIT = "cbb89719"
RULE_SET = 7
CONTRACT_VERSION = 6
ORDER_DELAY_S = 1
"""Its orders wait for the feed, so a devnet of that release has a short delay."""
_CHECKOUT = Path(__file__).resolve().parents[2]


def program_from_history(folder: Path) -> Path | None:
    """Unpack that release into a folder and return its program; None outside a git checkout."""
    command = ["git", "-C", str(_CHECKOUT), "archive", COMMIT, "keeper", "p2p", "policies"]
    try:
        archive = subprocess.run(command, capture_output=True, check=True).stdout  # noqa: S603 - fixed
    except OSError, subprocess.CalledProcessError:
        return None
    with tarfile.open(fileobj=BytesIO(archive)) as sources:
        sources.extractall(folder)  # noqa: S202 - the project's own history
    path, python = shlex.quote(str(folder.resolve())), shlex.quote(sys.executable)
    program = folder.resolve() / "old-keeper"
    program.write_text(f'#!/bin/sh\nPYTHONPATH={path} exec {python} -P -m keeper "$@"\n')
    program.chmod(0o755)
    return program
