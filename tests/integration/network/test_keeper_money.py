"""A keeper's ledger agrees with the chains, and a withdrawal collects or names all that it owns."""

import pytest

from tests.support.anvil import pinned_anvil
from tests.support.figures import figures_of

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(["--finality", "60"], id="withdrawal"),
        pytest.param([], id="arena", marks=pytest.mark.long),
    ],
)
def test_the_money_adds_up_on_virtual_time(options):
    pinned_anvil()
    *_, last = figures_of("tests.support.virtual_devnet.keeper_money", *options)
    assert last.endswith("not_paid_out")
