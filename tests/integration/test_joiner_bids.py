"""A distant keeper without a seat bids in the same auctions as the members."""

import pytest

from tests.support.anvil import pinned_anvil
from tests.support.finality_steps import FinalitySteps
from tests.support.virtual_devnet.competition import FINALITY_S, JoinerPlan, run_joiner

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


@pytest.mark.parametrize("finality_s", [120, pytest.param(FINALITY_S, marks=pytest.mark.long)])
def test_it_bids_for_orders_that_have_just_become_final(finality_s, tmp_path):
    pinned_anvil()
    plan = JoinerPlan(block_s=2, finality=FinalitySteps(finality_s, 1), seconds=finality_s // 6)
    result = run_joiner(plan, tmp_path)
    assert result.joiner == result.auctions >= 5
