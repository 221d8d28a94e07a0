"""Four whole members recover from lost vote logs and from reverted final blocks."""

from pathlib import Path

import pytest

from tests.support.anvil import pinned_anvil
from tests.support.figures import run_module

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


@pytest.mark.parametrize(
    "incident",
    [
        "two-restores",
        "all-restored",
        "lost-transactions",
        pytest.param("reverted-while-stopped", marks=pytest.mark.long),
        pytest.param("replayed-transactions", marks=pytest.mark.long),
        pytest.param("reverted-hub", marks=pytest.mark.long),
        pytest.param("slow-finality", marks=pytest.mark.long),
        pytest.param("open-auctions", marks=pytest.mark.long),
        pytest.param("stateless-backups", marks=pytest.mark.long),
        pytest.param("outdated-backups", marks=pytest.mark.long),
    ],
)
def test_the_members_handle_an_incident(incident: str, tmp_path: Path) -> None:
    pinned_anvil()
    run_module("tests.support.virtual_devnet.incidents", incident, tmp_path, timeout_s=600)
