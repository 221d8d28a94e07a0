"""Commands name an endpoint that serves another chain."""

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import ConfigError

BORROWER = "0x" + "12" * 20


@contextmanager
def endpoint(chain):
    """Answer every request with a chain ID, or with HTTP 503 if there is none."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            reply = chain and {"jsonrpc": "2.0", "id": request["id"], "result": hex(chain)}
            body = json.dumps(reply).encode()
            self.send_response(200 if chain else 503)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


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


@pytest.mark.parametrize("words", [["guard", "add", BORROWER, "--venue"], ["venue", "add"]])
@pytest.mark.parametrize("failover", [False, True])
def test_swapped_endpoints_are_named(init, words, failover):
    with endpoint(8453) as base, endpoint(42161) as arbitrum:
        init(f"{base},{arbitrum}" if failover else arbitrum, base)
        error = CliRunner().invoke(app, [*words, "aave_v3@base"]).exception
    assert isinstance(error, ConfigError)
    assert "serves arbitrum (42161), not base (8453)" in str(error)
    assert "[chains.8453]" in error.where
