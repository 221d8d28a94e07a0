"""A new process finds the client's pending transactions, even if its state folder is read-only."""

import os

import pytest

from keeper.common.errors import LocalError
from keeper.trader.connection.pending import pending_transactions


@pytest.fixture
def blocker(tmp_path, monkeypatch):
    """A file in place of the state folder, which not even root can write into."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    (tmp_path / "state").touch()
    return tmp_path / "state"


def test_the_temporary_file_is_announced_and_used_until_it_is_empty(blocker):
    folder, warnings = blocker / "network" / "owner", []
    pending_transactions(folder, warnings.append).put("call", b"signed")
    assert "cannot be written" in warnings[0]
    assert pending_transactions(folder, warnings.append).find("call") == [b"signed"]
    blocker.unlink()
    notes = pending_transactions(folder, pytest.fail)
    assert notes.find("call") == [b"signed"]
    notes.drop("call")
    pending_transactions(folder, pytest.fail).put("next", b"signed")
    assert (folder / "unconfirmed.json").exists()


def test_nothing_is_sent_if_others_can_write_the_temporary_folder(blocker, tmp_path):
    (shared := tmp_path / f"flowkeeper-{os.getuid()}").mkdir()
    shared.chmod(0o777)
    with pytest.raises(LocalError, match="cannot write the file of pending transactions"):
        pending_transactions(blocker / "network" / "owner", pytest.fail).put("call", b"signed")
