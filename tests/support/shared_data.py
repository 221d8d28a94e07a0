"""Published vectors and market data: read beside the repository, never committed."""

from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FORMAT_1 = ROOT / "tests" / "fixtures" / "format-1"
"""Data that the first release stored."""
NO_SHARED_FOLDER = "needs the shared folder beside the repository"
NO_RAY_BUILD = "Ray has no build for Python 3.15"
"""CI accepts only these causes of a skip, because the repository cannot remove them."""


def shared_path(name: str) -> Path:
    """Return `../shared/NAME`, or skip the test saying why."""
    folder = ROOT.parent / "shared"
    if not folder.exists():
        pytest.skip(f"{NO_SHARED_FOLDER}: {name}")
    path = folder / name
    if not path.exists():
        pytest.skip(f"needs a file that the shared folder lacks: {name}")
    return path
