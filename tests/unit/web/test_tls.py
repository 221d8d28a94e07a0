"""Every TLS client accepts a private authority, and still checks the chain, dates and host name."""

import json
import os
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from keeper.chain.http import HttpRpc
from keeper.common.errors import FlowkeeperError
from keeper.devnet.protocols.npm_registry import fetch_archive
from keeper.node.monitoring.notifier import receivers_of
from keeper.settings.sections import SignerSection
from keeper.transactions.signing.web3signer import tls_of
from keeper.venues.exchanges import candles
from keeper.web import dial
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler

PEM = serialization.Encoding.PEM


class Authority:
    """Like that of `openssl req -x509`, its certificate lacks the extension `keyUsage`."""

    def __init__(self):
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.pem = self._signed("Mine", self._key, x509.BasicConstraints(True, None), days=1)

    def server(self, file, host="localhost", days=1):
        """Return the context of a server whose certificate expires in some days."""
        key = ec.generate_private_key(ec.SECP256R1())
        secret = key.private_bytes(
            PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        names = x509.SubjectAlternativeName([x509.DNSName(host)])
        file.write_bytes(self._signed(host, key, names, days) + secret)
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(file)
        return context

    def _signed(self, subject, key, extension, days):
        now = datetime.now(UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(x509.Name.from_rfc4514_string(f"CN={subject}"))
            .issuer_name(x509.Name.from_rfc4514_string("CN=Mine"))
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=2))
            .not_valid_after(now + timedelta(days=days))
            .add_extension(extension, critical=False)
            .sign(self._key, hashes.SHA256())
            .public_bytes(PEM)
        )


class Service(QuietHandler):
    def do_GET(self):
        self.server.is_reached = True
        self.reply(400)

    def do_POST(self):
        self.server.is_reached = True
        number = json.loads(self.read_body()).get("id")
        self.reply(200, json.dumps({"jsonrpc": "2.0", "id": number, "result": "0x1"}).encode())


def ask_node(url, tls=None):
    trio.run(HttpRpc(url, tls).call, "eth_chainId")


def endpoint(url, trusted, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(trusted))
    monkeypatch.setattr(dial, "_system_tls", dial._system_tls.__wrapped__)
    ask_node(url)


def signer(url, trusted, _):
    ask_node(url, tls_of(SignerSection(url=url, authority=str(trusted))))


def package_download(url, trusted, monkeypatch):
    monkeypatch.setenv("PATH", str(trusted.parent))  # npm must not take over
    monkeypatch.setenv("HOME", str(trusted.parent))
    monkeypatch.setenv("npm_config_registry", url)
    monkeypatch.setenv("npm_config_cafile", str(trusted))
    fetch_archive("solc@0.8.19", trusted.parent)


def candle_download(url, trusted, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(trusted))
    monkeypatch.setattr(candles, "PAUSES_S", ())
    next(candles.CandleSource("binance", "ETH/USDT", "1m", url).pages(0, 60_000))


def notification(url, trusted, monkeypatch):
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(trusted))
    receivers_of([url.replace("https", "jsons")]).notify("a text")


def reaches(client, issue, tmp_path, monkeypatch):
    """Return whether a client sends a request to a server with the certificate from `issue`."""
    for name in list(os.environ):
        if name.lower().startswith("npm_config_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    authority, trusted = Authority(), tmp_path / "authority.pem"
    trusted.write_bytes(authority.pem)
    tls = issue(authority, tmp_path / "server.pem")
    with LoopbackServer(Service) as server, suppress(FlowkeeperError):
        server.is_reached = False
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        client(f"https://localhost:{server.server_port}", trusted, monkeypatch)
    return server.is_reached


each_client = pytest.mark.parametrize(
    "client",
    [
        endpoint,
        signer,
        package_download,
        pytest.param(candle_download, marks=pytest.mark.slow),
        pytest.param(notification, marks=pytest.mark.slow),
    ],
)
FAULTS = {
    "another authority": lambda _, file: Authority().server(file),
    "another host": partial(Authority.server, host="node.example"),
    "expired": partial(Authority.server, days=-1),
}


@pytest.mark.slow
@each_client
def test_a_certificate_of_a_private_authority_is_accepted(client, tmp_path, monkeypatch):
    assert reaches(client, Authority.server, tmp_path, monkeypatch)


@pytest.mark.slow
@each_client
@pytest.mark.parametrize("fault", FAULTS)
def test_a_wrong_certificate_gets_no_request(client, fault, tmp_path, monkeypatch):
    assert not reaches(client, FAULTS[fault], tmp_path, monkeypatch)
