"""Play the first day in the folder that the argument names."""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import sys
from pathlib import Path

from tests.support.testnets.first_day import first_day
from tests.support.testnets.world import run_on_testnets

if __name__ == "__main__":
    run_on_testnets(Path(sys.argv[1]), first_day)
