"""A whole keeper delivers orders before they are final, and a reorg removes one of them."""

import pytest

from tests.support.anvil import pinned_anvil
from tests.support.figures import run_module

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


def play(*arguments):
    pinned_anvil()
    return run_module("tests.support.virtual_devnet.early_fills", *arguments, timeout_s=900)


@pytest.mark.parametrize("finality_s", ["60", pytest.param("960", marks=pytest.mark.long)])
def test_the_exposure_is_capped_and_a_reverted_order_is_a_loss(finality_s, tmp_path):
    play(finality_s, tmp_path)


@pytest.mark.long
def test_four_rivals_each_deliver_up_to_their_exposure(tmp_path):
    assert play("180", tmp_path, "4").splitlines()[-1] == "8"
