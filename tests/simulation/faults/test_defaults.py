"""The quickest set-ups of `scripts/bench defaults`, which runs in its own process."""

import pytest

from tests.simulation.faults.harness_runs import harness

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.usefixtures("anvil_binary")]

QUICKEST = "orders", "own-funds-venue", "liquidator-tokens"


def test_the_defaults_of_the_quickest_set_ups_lose_no_more_than_the_best_options():
    rows = harness("--level=2410", *(f"--set-up={name}" for name in QUICKEST), bench="defaults")
    figures = {row["name"].removeprefix("defaults_"): row["value"] for row in rows}
    assert figures["set_ups"] == len(QUICKEST)
    assert figures["refused"] == figures["losing"] == figures["without_effect"] == 0
