"""The quickest set-ups of `scripts/bench defaults`, which runs in its own process."""

import pytest

from tests.simulation.faults.harness_runs import harness

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.usefixtures("anvil_binary")]

QUICKEST = "orders", "own-funds-venue", "liquidator-tokens"
SEEDS = 2, 9, 19, 21, 22, 23, 39, 41
"""In this order: a loan that grows, damaged history, a depeg in a home with one chain, an emptied
database, little money, own funds beside an order, own funds alone, and no funds at all."""


def test_the_defaults_of_the_quickest_set_ups_lose_no_more_than_the_best_options():
    rows = harness("--level=2410", *(f"--set-up={name}" for name in QUICKEST), bench="defaults")
    figures = {row["name"].removeprefix("defaults_"): row["value"] for row in rows}
    assert figures["set_ups"] == len(QUICKEST)
    assert figures["refused"] == figures["losing"] == figures["without_effect"] == 0


def test_no_seeded_borrower_loses_a_loan_or_a_payment_to_a_default():
    rows = harness(f"--seeds={','.join(map(str, SEEDS))}", bench="defaults")
    figures = {row["name"].removeprefix("defaults_"): row["value"] for row in rows}
    assert (figures["borrowers"], figures["failed"]) == (len(SEEDS), 0)
