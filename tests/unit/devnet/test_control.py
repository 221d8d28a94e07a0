"""A control file counts only while its devnet holds the lock."""

import os

import pytest

from keeper.common.errors import ConfigError
from keeper.devnet import control


def test_a_live_process_with_the_same_pid_is_not_the_devnet(tmp_path):
    with control.running(tmp_path):
        control.write_chains(tmp_path, {}, ())
        assert control.read(tmp_path).pid == os.getpid()
    with pytest.raises(ConfigError, match="the devnet has ended"):
        control.read(tmp_path)


def test_the_devnet_of_another_user_is_reported(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "kill", refuse)
    with pytest.raises(ConfigError, match="cannot stop process 7: Operation not permitted"):
        control.Control(tmp_path, 7, {}, []).stop()


def test_a_running_devnet_without_a_control_file_is_not_denied(tmp_path):
    with control.running(tmp_path), pytest.raises(ConfigError, match="still starting"):
        control.read(tmp_path)
    for folder in (tmp_path, tmp_path / "missing"):
        with pytest.raises(ConfigError, match="there is no devnet here"):
            control.read(folder)
