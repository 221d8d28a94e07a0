"""Run a benchmark of the fault harness in its own process, because it replaces the clocks."""

from tests.support.figures import lines_of


def harness(*options, bench="faults"):
    """Return the JSON lines of a run without violations."""
    return lines_of(f"scripts.benches.{bench}", *options)
