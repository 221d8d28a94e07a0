"""The reference page of the contracts, and the contracts that it must describe."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "keeper" / "contracts"
PAGE = ROOT / "docs" / "reference/contracts.md"
NAMES = sorted(
    path.stem
    for path in FOLDER.glob("*.vy")
    if path.stem[0].isupper() and not path.stem.startswith("Dev")
)
