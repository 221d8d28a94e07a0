"""The latency of honest traffic under every attack of tests/integration/hostile.

The tests check the effects that do not depend on the machine. With `--latency` they also fail if an
attack more than doubles the p99 latency, against a twin node that is not attacked.
"""

import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from scripts.benches._figure import at_least, at_most


def main() -> None:
    """Print how many attacks ran, and how many of them harmed honest traffic."""
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder) / "report.xml"
        options = ["-q", "--latency", f"--junitxml={report}", "tests/integration/hostile"]
        subprocess.run([sys.executable, "-m", "pytest", *options], stdout=sys.stderr, check=False)
        counts = ElementTree.parse(report).getroot()[0].attrib
    at_least("hostile.attacks", int(counts["tests"]), "attacks", 1)
    at_most("hostile.harmful", int(counts["failures"]) + int(counts["errors"]), "attacks", 0)


if __name__ == "__main__":
    main()
