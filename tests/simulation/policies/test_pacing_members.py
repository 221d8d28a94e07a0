"""A network is no less safe when all its members run `pacing` than when all run `closer`."""

import pytest

from tests.support.figures import figures_of
from tests.support.shared_data import shared_path

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p, pytest.mark.long]
WAIT = "mean time from a task to its execution"


@pytest.mark.usefixtures("anvil_binary")
@pytest.mark.parametrize("bond_ether", [1, 4])
def test_pacing_adds_no_bad_debt_and_no_delay(bond_ether):
    day = shared_path("data/coinbase_ETH_USD_2024-08-05.jsonl.xz")
    closer, pacing = (
        figures_of("tests.support.virtual_devnet.crash", policy, bond_ether, day)
        for policy in ("closer", "pacing")
    )
    assert closer["bad debt without keepers"] >= 1
    assert pacing["bad debt"] <= closer["bad debt"]
    assert pacing[WAIT] <= closer[WAIT]
    assert pacing["liquidations"] >= closer["liquidations"]
