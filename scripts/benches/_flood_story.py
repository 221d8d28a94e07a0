"""Run one story of `scripts/bench floods`, and print its result as JSON.

Run this module as its own process: it replaces the clocks.
"""

# ruff: noqa: E402
import gc
import json
import sys
from dataclasses import asdict

from tests.support.faults import clock

NAME = sys.argv[1]
if NAME != "main":
    clock.install()

import trio

from tests.support.floods import checker, full_size, main_job
from tests.support.floods.bounds import FLOODED
from tests.support.floods.quoted_life import quoted_life
from tests.support.floods.world import Terms, run_in_world

if __name__ == "__main__":
    gc.set_threshold(20_000)  # as `keeper run` does
    if NAME == "main":
        result = trio.run(main_job.flooded_report)
    elif NAME == "quotes":
        result = run_in_world(Terms(finality_s=60), quoted_life)
    elif NAME in full_size.STORIES:
        result = run_in_world(*full_size.STORIES[NAME])
    else:
        result = asdict(checker.run_flood(next((it for it in FLOODED if it.name == NAME), None)))
    sys.stdout.write(json.dumps(result, default=str) + "\n")
