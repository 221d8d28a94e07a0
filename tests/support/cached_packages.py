"""Packages that cannot be dependencies of the project, installed once into an ignored cache."""

import fcntl
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.shared_data import ROOT

HYPERLIQUID_SDK = "hyperliquid-python-sdk==0.24.0"


def installed(name: str, *arguments: str) -> Path:
    """Return a folder with what `pip install` makes of the arguments."""
    target = ROOT / ".cache" / name
    target.parent.mkdir(exist_ok=True)
    with (target.parent / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # several test processes may need it at once
        complete, wanted = target / "complete", f"{sys.implementation.cache_tag} {arguments}"
        if not complete.exists() or complete.read_text() != wanted:
            shutil.rmtree(target, ignore_errors=True)
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--target"]
            subprocess.run(
                [*pip, str(target), *arguments], check=True, capture_output=True, timeout=400
            )
            complete.write_text(wanted)
    return target


def npm_folder(name: str, *packages: str) -> Path:
    """Return a folder in which node can import some pinned packages, or skip the test."""
    if shutil.which("node") is None or shutil.which("npm") is None:
        pytest.skip("needs node and npm")
    target = ROOT / ".cache" / "npm" / name
    if not (target / "node_modules").is_dir():
        target.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
            (folder := Path(scratch) / "package").mkdir()
            (folder / "package.json").write_text('{"private": true, "type": "module"}')
            command = ["npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", *packages]
            done = subprocess.run(
                command, cwd=folder, capture_output=True, text=True, timeout=400, check=False
            )
            if done.returncode:
                pytest.skip(f"npm could not fetch {name}: {done.stderr[-200:]}")
            with suppress(OSError):  # another test process installed it first
                folder.rename(target)
    return target
