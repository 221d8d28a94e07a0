"""A distant keeper without a seat bids in the same auctions as the members."""

import pytest

from tests.support.anvil import pinned_anvil
from tests.support.figures import figures_of

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


@pytest.mark.parametrize("finality_s", [120, pytest.param(960, marks=pytest.mark.long)])
def test_it_bids_for_orders_that_have_just_become_final(finality_s, tmp_path):
    pinned_anvil()
    seen = figures_of("tests.support.virtual_devnet.joiner", finality_s, tmp_path)
    assert seen["with the joiner's bid"] == seen["auctions"] >= 5
