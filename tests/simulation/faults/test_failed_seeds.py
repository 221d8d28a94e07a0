"""Seeds on which a checker of the release has failed. Each runs again in every later release."""

import pytest

from tests.support.figures import lines_of

FAILED_SEEDS = {
    "small_gain_of_an_emptied_account": "trader_lives --seeds=1798883964 --tidy",
    "offer_beside_a_one_sided_trigger": "trader_lives --seeds=4",
    "health_beside_an_expected_charge": "trader_lives --seeds=12",
    "protection_closes_an_unhedged_side": "trader_lives --seeds=13",
    "close_behind_a_take_profit": "trader_lives --seeds=27",
    "funding_in_empty_blocks": "trader_lives --seeds=1799528011",
    "debt_behind_a_transfer_of_stranded_coins": "campaign --seeds=1799528119",
    "look_ups_of_own_orders_reach_a_rate_limit": (
        "faults --story=spot-closing --only=storms --seeds=453:454"
    ),
}
"""What went wrong → the arguments of `scripts/bench` that replay it."""


@pytest.mark.long
@pytest.mark.anvil
@pytest.mark.usefixtures("anvil_binary")
@pytest.mark.parametrize("command", FAILED_SEEDS.values(), ids=FAILED_SEEDS)
def test_a_seed_that_failed_has_no_violation(command):
    bench, *options = command.split()
    figures = lines_of(f"scripts.benches.{bench}", *options)
    assert {row["value"] for row in figures if row["name"].endswith(("violations", "broken"))} == {
        0
    }
