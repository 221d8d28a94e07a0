"""A whole keeper delivers orders before they are final, and a reorg removes one of them."""

import subprocess
import sys

import pytest

from tests.support.anvil import pinned_anvil
from tests.support.shared_data import ROOT

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


def play(*arguments):
    pinned_anvil()
    program = sys.executable, "-m", "tests.support.virtual_devnet.early_fills"
    done = subprocess.run(
        [*program, *arguments], cwd=ROOT, capture_output=True, text=True, timeout=900, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("finality_s", ["60", pytest.param("960", marks=pytest.mark.long)])
def test_the_exposure_is_capped_and_a_reverted_order_is_a_loss(finality_s, tmp_path):
    play(finality_s, tmp_path)


@pytest.mark.long
def test_four_rivals_each_deliver_up_to_their_exposure(tmp_path):
    assert play("180", tmp_path, "4").splitlines()[-1] == "8"
