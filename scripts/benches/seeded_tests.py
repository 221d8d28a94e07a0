"""Run the tests marked `more_seeds`, which are too slow for a release."""

import argparse
import subprocess
import sys

from tests.support.figures import at_most, exit_by_goals

if __name__ == "__main__":
    parser = argparse.ArgumentParser("scripts/bench seeded_tests", description=__doc__)
    parser.add_argument("--file", default="tests", help="a file or a folder of tests")
    pytest = sys.executable, "-m", "pytest", "-q", "--no-skips", "-m", "more_seeds"
    status = subprocess.call([*pytest, parser.parse_args().file], stdout=sys.stderr)
    at_most("seeded_tests.exit_status", abs(status), "", 0)
    exit_by_goals()
