"""A dead endpoint adds no log lines to a command's output."""

import socket
import sys

import pytest
import structlog
from typer.testing import CliRunner

from keeper.cli.main import app, main


def test_a_dead_endpoint_gives_only_the_error(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("KEEPER_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("KEEPER_PASSWORD", "secret")
    arguments = ["guard", "add", "0x" + "12" * 20, "--venue", "aave_v3@base", "--json"]
    monkeypatch.setattr(sys, "argv", ["keeper", *arguments])
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)  # typer replaces it
    before = structlog.get_config()
    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        rpc = f"--rpc=base=http://127.0.0.1:{dead.getsockname()[1]}"
        assert CliRunner().invoke(app, ["init", "--standalone", "--quick-keys", rpc]).exit_code == 0
        try:
            with pytest.raises(SystemExit, match="1"):
                main()
            out, err = capsys.readouterr()
            structlog.get_logger("keeper.node.policy_runtime.instance").warning("policy_failed")
        finally:
            structlog.configure(**before)
    assert out == ""
    assert err.startswith("error: ")
    assert "base (8453) was not read: no endpoint answers: http://127.0.0.1:" in err
    assert "check rpc under [chains.8453]" in err
    assert "no_quorum" not in err
    assert "policy_failed" in capsys.readouterr().err
