"""The worst scenario and the bridge surcharge, down to one µUSD in any risk group."""

import pytest

from keeper.margin.portfolio import Scenarios, bridge_surcharge
from tests.support.models.round_margins import MARGIN

SHOCKS = ((-100_000, -200_000, 10_000), (100_000, 300_000, 0), (50_000, -50_000, -30_000))


@pytest.mark.parametrize(
    ("deltas", "loss"),
    [
        ((0, 0, 0), 0),
        ((1_001, 0, 0), 101),
        ((0, -1_001, 0), 301),
        ((0, 0, 1_001), 31),
        ((0, 0, -1_001), 11),
        ((1_000, 1_000, 1_000), 100 + 200 - 10),
        ((1_000, -1_000, 0), 300 - 100),
        ((-2_000, 1_000, 1_000), 100 + 50 + 30),  # the mildest scenario breaks this hedge
    ],
)
def test_the_loss_is_summed_over_the_groups_within_one_scenario(deltas, loss):
    assert Scenarios(SHOCKS).worst_loss(deltas) == loss


@pytest.mark.parametrize("group", range(3))
@pytest.mark.parametrize("delta", [-1, 1])
def test_the_smallest_exposure_has_a_loss(group, delta):
    assert Scenarios(SHOCKS).worst_loss([delta * (index == group) for index in range(3)]) == 1


@pytest.mark.parametrize(
    ("chains", "surcharge"),
    [(0b001, 0), (0b010, 0), (0b100, 0), (0b011, 20_000), (0b101, 5_000), (0b111, 20_000)],
)
def test_only_several_chains_pay_for_their_worst_bridge(chains, surcharge):
    assert bridge_surcharge(MARGIN, chains) == surcharge
