"""Creation code and programs of past releases, read from the repository's history."""

import json
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from keeper.contracts.releases import runtime_layout

ROOT = Path(__file__).resolve().parents[2]
COMMITS = {1: "e64771d", 2: "57c5806", 3: "8f0754b9", 4: "e9c6f473", 5: "217e123b", 6: "d4fd431e"}


def sample_code(creation: bytes) -> bytes:
    """Return the code that this creation code deploys, with all immutables zero."""
    runtime, immutables = runtime_layout(creation)
    return runtime + bytes(immutables)


@cache
def released_creation(name: str, version: int) -> bytes:
    """Return a released contract's creation code; skip the test in a clone without history."""
    path = f"{COMMITS[version]}:keeper/contracts/artifacts/{name}.json"
    done = subprocess.run(["git", "show", path], cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        pytest.skip(f"needs {path} in the git history")
    return bytes.fromhex(json.loads(done.stdout)["bytecode"][2:])


def released_code(name: str, version: int) -> bytes:
    """Return the code that a released contract has on chain, with all immutables zero."""
    return sample_code(released_creation(name, version))


def keeper_of(commit: str, folder: Path) -> Path:
    """Return a `keeper` program that runs the code of a commit."""
    code = subprocess.check_output(
        ["git", "archive", commit, "keeper", "p2p", "policies"], cwd=ROOT
    )
    subprocess.run(["tar", "x"], input=code, cwd=folder, check=True)
    program = folder / "old-keeper"
    program.write_text(
        f'#!/bin/sh\ncd "{folder}" && PYTHONPATH=$PWD exec "{sys.executable}" -m keeper "$@"\n'
    )
    program.chmod(0o755)
    return program
