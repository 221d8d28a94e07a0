"""Export an earlier release from git's history into `.cache`."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.shared_data import ROOT

PACKAGES = ("keeper", "p2p", "policies", "scripts", "tests")


def _git(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=False)


def checkout(revision: str) -> Path:
    """Return the folder of a revision. A shallow clone fetches the revision first."""
    folder = ROOT / ".cache" / "checkouts" / revision
    if folder.exists():
        return folder
    if _git("cat-file", "-e", revision).returncode:
        _git("fetch", "origin", revision)
    archive = _git("archive", revision, *PACKAGES)
    if archive.returncode:
        cause = archive.stderr.decode(errors="replace").strip()
        sys.exit(f"this check needs a git clone that has revision {revision}: {cause}")
    folder.parent.mkdir(parents=True, exist_ok=True)
    partial = tempfile.mkdtemp(dir=folder.parent)
    subprocess.run(["tar", "-x", "-C", partial], input=archive.stdout, check=True)
    try:
        Path(partial).rename(folder)
    except OSError:
        if not folder.exists():  # otherwise another process has just made it
            raise
        shutil.rmtree(partial)
    return folder
