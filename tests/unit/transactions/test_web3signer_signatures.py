"""A remote signer's signatures are made canonical, and its refusals name a remedy."""

import json

import pytest
from coincurve import PrivateKey

from keeper.common.crypto import ecdsa
from keeper.common.hashing import keccak
from keeper.settings.keys import address_of
from keeper.transactions.fees import FeeOffer
from keeper.transactions.signing.signer import Signer, UnsignedTransaction
from keeper.transactions.signing.web3signer import CURVE_ORDER, NotSigned, RemoteSigner
from tests.support.transport import json_response, replace_transport

SECRET = b"\x07" * 32
KEYS = [PrivateKey(SECRET).public_key.format(compressed=False)[1:].hex()]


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
