"""Packages that cannot be dependencies of the project, installed once into an ignored cache."""

import fcntl
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.shared_data import ROOT

CCXT, HYPERLIQUID_SDK = "ccxt==4.6.1", "hyperliquid-python-sdk==0.24.0"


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
