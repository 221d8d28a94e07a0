"""Signing through Web3Signer: the signatures, and the errors when the service does not sign."""

import json
import socket
import ssl
import threading
from collections.abc import Iterator

import pytest
from coincurve import PrivateKey
from eth_account import Account

from keeper.common.crypto import ecdsa
from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, Wei
from keeper.settings import config
from keeper.settings.keys import address_of
from keeper.transactions.fees import FeeOffer
from keeper.transactions.signing import web3signer
from keeper.transactions.signing.signer import Signer, UnsignedTransaction
from keeper.transactions.signing.web3signer import CURVE_ORDER, NotSigned, RemoteSigner, tls_of
from keeper.web.remote import Service
from tests.support.servers.stream_server import self_signed
from tests.support.servers.transport import json_response, replace_transport
from tests.support.servers.web3signer import Web3Signer

SECRET, OTHER = b"\x07" * 32, b"\x08" * 32
ME = address_of(SECRET)
ENVELOPE = UnsignedTransaction(
    ChainId(31501), 3, b"\x11" * 20, b"\xab", 5, 90_000, FeeOffer(Wei(1), Wei(9))
)
KEYS = [PrivateKey(SECRET).public_key.format(compressed=False)[1:].hex()]


@pytest.fixture
def service() -> Iterator[Web3Signer]:
    stub = Web3Signer(OTHER, SECRET)
    yield stub
    stub.close()


async def test_a_remote_signature_equals_a_local_one(service: Web3Signer) -> None:
    elsewhere = RemoteSigner(service.url, ME)
    transaction, raw = await elsewhere.signed(ENVELOPE)
    assert (transaction, raw) == Signer(SECRET).sign(ENVELOPE)
    assert Account.recover_transaction(raw).lower() == "0x" + ME.hex()
    await elsewhere.check()
    assert service.asked[-1].startswith(b"\x19Ethereum Signed Message"), "never a transaction"


async def refused(signer: RemoteSigner) -> NotSigned:
    with pytest.raises(NotSigned) as caught:
        await signer.signed(ENVELOPE)
    assert caught.value.detail in signer.last_error
    assert caught.value.remedy
    return caught.value


async def test_every_refusal_names_a_remedy(
    service: Web3Signer, monkeypatch: pytest.MonkeyPatch
) -> None:
    outsider = await refused(RemoteSigner(service.url, b"\x99" * 20))
    assert f"no key of 0x{'99' * 20} (it lists 0x{address_of(OTHER).hex()}" in outsider.detail
    assert "load that key there" in outsider.remedy

    signer = RemoteSigner(service.url, ME)
    service.status = 500
    assert "status 500: Internal Web3Signer" in (await refused(signer)).detail
    service.status = 200
    await signer.check()
    assert signer.last_error == ""

    service.load(OTHER)
    assert "any more" in (await refused(signer)).detail
    service.load(SECRET)
    service.keys = dict.fromkeys(service.keys, OTHER)
    assert "not that of" in (await refused(signer)).detail
    service.load(SECRET)

    service.token = "Bearer SESAME"
    unauthorized = await refused(RemoteSigner(service.url, ME))
    assert ("status 401" in unauthorized.detail, "#Authorization=" in unauthorized.remedy) == (
        True,
        True,
    )
    await RemoteSigner(service.url + "#Authorization=Bearer SESAME", ME).check()
    service.token = ""

    assert (
        "not web3signer in eth1 mode"
        in (await refused(RemoteSigner(service.url + "/x", ME))).detail
    )
    monkeypatch.setattr(web3signer, "SERVICE", Service(timeout_s=0.2))
    service.slow_s = 1.0
    late = await refused(RemoteSigner(service.url, ME))
    assert late.detail.endswith(("no answer in 0.2 s", "no connection in 0.16 s"))


def test_no_thread_of_the_stand_in_outlives_it(capfd) -> None:
    before = set(threading.enumerate())
    with Web3Signer(SECRET) as service:
        service.slow_s = 0.3
        with socket.create_connection(("127.0.0.1", service.server_port)) as impatient:
            impatient.sendall(b"POST / HTTP/1.1\r\ncontent-length: 0\r\n\r\n")
        with socket.create_connection(("127.0.0.1", service.server_port)) as later:
            later.sendall(b"GET / HTTP/1.1\r\n\r\n")
            assert later.recv(1), "both connections were accepted"
    assert set(threading.enumerate()) <= before
    assert not capfd.readouterr().err


async def test_an_unreachable_service_is_reported_until_it_returns(service: Web3Signer) -> None:
    port = service.server_port
    service.close()
    signer = RemoteSigner(f"http://127.0.0.1:{port}", ME)
    assert "does not answer" in (await refused(signer)).detail
    assert "start it" in (await refused(signer)).remedy


async def test_a_health_check_detects_an_error_and_the_recovery(service: Web3Signer) -> None:
    signer = RemoteSigner(service.url, ME)
    service.load(OTHER)
    await signer.poll()
    assert "it has no key" in signer.last_error
    service.load(SECRET)
    await signer.poll()
    assert (signer.last_error, len(service.asked)) == ("", 1), (
        "a successful signature clears the error"
    )
    await signer.poll()
    assert len(service.asked) == 1, "a KMS charges for each signature"


async def test_a_signer_that_requires_a_client_certificate_signs_only_with_it(service, tmp_path):
    (mine := tmp_path / "mine").mkdir()
    self_signed(mine)
    (tmp_path / "client.pem").write_text(
        (mine / "c.pem").read_text() + (mine / "k.pem").read_text()
    )
    tls, _ = self_signed(tmp_path)
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.load_verify_locations(mine / "c.pem")
    service.socket = tls.wrap_socket(service.socket, server_side=True)

    settings = {
        "node": {"mode": "off"},
        "http": {"port": 1},
        "chains": {"1": {"rpc": [service.url]}},
    }

    def signer(**files):
        table = {"url": f"https://localhost:{service.server_port}", "authority": "c.pem", **files}
        section = config.read(tmp_path, settings | {"signer": table}).remote_signer
        return RemoteSigner(section.url, ME, tls_of(section))

    await signer(certificate="client.pem").check()
    with pytest.raises(NotSigned) as refusal:
        await signer().check()
    assert "certificate" in refusal.value.remedy
    for wrong in ("absent.pem", "c.pem"):
        with pytest.raises(ConfigError, match=wrong):
            signer(certificate=wrong)


async def test_a_host_that_the_signer_does_not_allow_is_named_with_its_option(service):
    service.hosts = set()
    with pytest.raises(NotSigned) as refusal:
        await RemoteSigner(service.url, ME).check()
    assert "--http-host-allowlist=127.0.0.1" in refusal.value.remedy


def signer_with(monkeypatch, *, status=200, high_s=False, first_v=27):
    async def answer(request):
        if request.method == "GET":
            return json_response(KEYS)
        raw = ecdsa.sign(SECRET, keccak(bytes.fromhex(json.loads(request.body)["data"][2:])))
        s, odd = int.from_bytes(raw[32:64]), raw[64] % 27
        if high_s:
            s, odd = CURVE_ORDER - s, odd ^ 1
        signature = raw[:32] + s.to_bytes(32) + bytes([first_v + odd])
        return json_response(f"0x{signature.hex()}", status)

    replace_transport(monkeypatch, answer)
    return RemoteSigner("http://127.0.0.1:1", address_of(SECRET))


@pytest.mark.parametrize("first_v", [0, 27])
@pytest.mark.parametrize("high_s", [False, True])
async def test_every_form_of_a_signature_gives_the_same_transaction(monkeypatch, high_s, first_v):
    signer = signer_with(monkeypatch, high_s=high_s, first_v=first_v)
    for nonce in range(4):
        envelope = UnsignedTransaction(1, nonce, bytes(20), b"", 0, 21_000, FeeOffer(1, 9))
        assert await signer.signed(envelope) == Signer(SECRET).sign(envelope)


@pytest.mark.parametrize(("status", "remedy"), [(401, "Bearer"), (403, "Bearer"), (500, "log")])
async def test_a_refused_authorization_has_its_own_remedy(monkeypatch, status, remedy):
    with pytest.raises(NotSigned) as raised:
        await signer_with(monkeypatch, status=status).check()
    assert remedy in raised.value.remedy
