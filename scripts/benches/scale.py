"""Measure a network with many accounts. `--part NAME` selects parts; by default all of them run.

A part is a module `_scale_NAME.py` with a function `run`.
"""

import argparse
from importlib import import_module
from pathlib import Path

PARTS = sorted(
    path.stem.removeprefix("_scale_") for path in Path(__file__).parent.glob("_scale_*.py")
)


def main() -> None:
    """Run the selected parts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="extend", nargs="+", choices=PARTS)
    for part in parser.parse_args().part or PARTS:
        import_module(f"scripts.benches._scale_{part}").run()


if __name__ == "__main__":
    main()
