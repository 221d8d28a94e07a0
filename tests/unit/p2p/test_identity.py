"""A peer id is its key; a signature by a peer is checked from the id alone."""

import re
import subprocess
import sys
from pathlib import Path

import libp2p
import pytest
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.peer.id import ID

from p2p.identity import (
    is_signed_by,
    peer_id_from_text,
    peer_id_of,
    peer_id_text,
    public_key_of,
    sign,
)
from p2p.import_stubs import STUBBED

SEED = bytes(range(32))


def test_equals_the_id_libp2p_derives() -> None:
    library_id = ID.from_pubkey(create_new_key_pair(SEED).public_key)
    assert peer_id_of(SEED) == library_id.to_bytes()
    assert peer_id_text(peer_id_of(SEED)) == library_id.to_base58()


def test_text_round_trip() -> None:
    peer = peer_id_of(SEED)
    assert peer_id_from_text(peer_id_text(peer)) == peer


@pytest.mark.parametrize(
    "text", ["", "12D3KooW", "QmYyQSo1c1Ym7orWxLYvCrM2EmxFTANf8wXmmE7DWjhx5N", "0OIl"]
)
def test_rejects_text_that_is_not_an_ed25519_id(text: str) -> None:
    with pytest.raises(ValueError):
        peer_id_from_text(text)


def test_signature_binds_peer_and_message() -> None:
    peer, other = peer_id_of(SEED), peer_id_of(bytes(32))
    signature = sign(SEED, b"message")
    assert is_signed_by(peer, b"message", signature)
    assert not is_signed_by(peer, b"massage", signature)
    assert not is_signed_by(other, b"message", signature)
    assert not is_signed_by(peer, b"message", signature[:63])
    assert not is_signed_by(b"junk", b"message", signature)


def test_key_of_junk_is_an_error() -> None:
    with pytest.raises(ValueError, match="not an Ed25519"):
        public_key_of(b"\x12\x20" + bytes(32))


@pytest.mark.slow
def test_stubbed_modules_exist_in_the_library_and_are_not_loaded() -> None:
    """Detects a py-libp2p upgrade that removes a stubbed module or imports more from it."""
    spared = {"zeroconf", "httpx", "requests", "aioquic", "dns"}
    check = f"import sys, p2p.transport.host; print(*sorted({spared} & {{*sys.modules}}))"
    loaded = subprocess.run([sys.executable, "-c", check], check=True, capture_output=True)
    assert loaded.stdout.split() == []
    for name, parts in STUBBED.items():
        source = (Path(libp2p.__file__).parents[1] / name.replace(".", "/")).with_suffix(".py")
        assert all(re.search(rf"\b{part}\b", source.read_text()) for part in parts)
