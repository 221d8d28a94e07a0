"""Commands name an endpoint that serves another chain."""

import json
from contextlib import contextmanager

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import ConfigError
from tests.support.models.clearing import NETWORK
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler

BORROWER = "0x" + "12" * 20


@contextmanager
def endpoint(chain):
    """Answer every request with a chain ID, or with HTTP 503 if there is none."""

    class Handler(QuietHandler):
        def do_POST(self):
            request = json.loads(self.read_body())
            reply = chain and {"jsonrpc": "2.0", "id": request["id"], "result": hex(chain)}
            body = json.dumps(reply).encode()
            self.reply(200 if chain else 503, body)

    with LoopbackServer(Handler) as server:
        yield server.origin


@pytest.fixture
def init(tmp_path, monkeypatch):
    monkeypatch.setenv("KEEPER_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("KEEPER_PASSWORD", "secret")

    def create(base, arbitrum):
        rpc = f"--rpc=base={base}", f"--rpc=arbitrum={arbitrum}"
        assert (
            CliRunner().invoke(app, ["init", "--standalone", "--quick-keys", *rpc]).exit_code == 0
        )

    return create


def swap(folder, **urls):
    file = folder / "home" / "keeper.toml"
    for path, url in urls.items():
        file.write_text(file.read_text().replace(f"http://127.0.0.1:1/{path}", url))


@pytest.mark.parametrize("words", [["guard", "add", BORROWER, "--venue"], ["venue", "add"]])
@pytest.mark.parametrize("failover", [False, True])
def test_swapped_endpoints_are_named(init, tmp_path, words, failover):
    with endpoint(8453) as base, endpoint(42161) as arbitrum:
        init("http://127.0.0.1:1/a", "http://127.0.0.1:1/b")  # offline
        swap(tmp_path, a=f'{base}", "{arbitrum}' if failover else arbitrum, b=base)
        error = CliRunner().invoke(app, [*words, "aave_v3@base"]).exception
    assert isinstance(error, ConfigError)
    assert "serves Arbitrum One (42161), not Base (8453)" in str(error)
    assert "[chains.8453]" in error.where


def test_init_refuses_swapped_endpoints_and_accepts_a_failing_one(init, tmp_path):
    with endpoint(8453) as base, endpoint(42161) as arbitrum, endpoint(None) as failing:
        rpc = f"--rpc=base={arbitrum}", f"--rpc=arbitrum={base}"
        error = CliRunner().invoke(app, ["init", "--standalone", *rpc]).exception
        assert "serves Arbitrum One (42161), not Base (8453)" in str(error)
        assert "serves Base (8453), not Arbitrum One (42161)" in str(error)
        assert (error.where, (tmp_path / "home").exists()) == ("--rpc", False)
        init(base, failing)


@pytest.mark.usefixtures("init")
def test_init_and_join_check_the_endpoints_of_a_network(tmp_path):
    file, (first, *others) = tmp_path / "network.json", NETWORK.chains
    file.write_text(json.dumps(NETWORK.to_json()))
    arguments = ["init", "--quick-keys", f"--network={file}"]
    arguments += [f"--rpc={chain.id}=http://127.0.0.1:1/b" for chain in others]
    with endpoint(8453) as base:
        error = CliRunner().invoke(app, [*arguments, f"--rpc={first.id}={base}"]).exception
        assert "serves Base (8453), not" in str(error)
        offline = CliRunner().invoke(app, [*arguments, f"--rpc={first.id}=http://127.0.0.1:1/a"])
        assert offline.exit_code == 0
        swap(tmp_path, a=base)
        join = [
            "network",
            "join",
            str(file),
            f"--home={tmp_path / 'home'}",
            "--bond=1",
            f"--admin={BORROWER}",
        ]
        assert "serves Base (8453), not" in str(CliRunner().invoke(app, join).exception)
