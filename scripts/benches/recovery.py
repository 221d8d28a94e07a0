"""Measure how keepers recover on an old network. `--part NAME` selects parts; by default all run.

A part is a module `_recovery_NAME.py` with a function `run`.
"""

import argparse
from importlib import import_module
from pathlib import Path

PARTS = sorted(
    path.stem.removeprefix("_recovery_") for path in Path(__file__).parent.glob("_recovery_*.py")
)


def main() -> None:
    """Run the selected parts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="extend", nargs="+", choices=PARTS)
    parser.add_argument("--views", type=int, default=10_000, help="the length of the part `memory`")
    arguments = parser.parse_args()
    for part in arguments.part or PARTS:
        options = {"views": arguments.views} if part == "memory" else {}
        import_module(f"scripts.benches._recovery_{part}").run(**options)


if __name__ == "__main__":
    main()
