"""Bitcoin as collateral, end to end: two daemons, two chains and a committee change."""

from pathlib import Path

import pytest

from tests.integration.devnet import scenario_runs
from tests.support.bitcoin.vault import require_litecoind

pytestmark = [
    pytest.mark.anvil,
    pytest.mark.libp2p,
    pytest.mark.usefixtures("anvil_binary"),
    pytest.mark.long,
]


def test_bitcoin_secures_a_position_pays_its_loss_and_is_withdrawn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_litecoind()
    monkeypatch.setattr(scenario_runs, "LIMIT_S", 900)
    status, report = scenario_runs.up(tmp_path / "net", "--scenario", "bitcoin")
    assert (status, report["failed"]) == (0, [])
    units = report["units"]
    assert units["paid_in"] == units["withdrawn"] + units["fees"] + units["left"] == 200 * 10**8
    assert units["left"] >= units["loss"] > 0
    assert report["committees"] == 2
    assert scenario_runs.left_behind(tmp_path / "net") == []
