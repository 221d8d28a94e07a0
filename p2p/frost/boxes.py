"""Encrypt shares to a member's host key so that the sender can later open one publicly.

In a key generation ceremony, every member sends each other member a secret share, in a box. `esk`
and `epk` are the sender's one-time key pair.

    box = epk ‖ XSalsa20-Poly1305(share; X25519(esk, pk))     the format of libsodium's sealed boxes

The receiver decrypts with its Ed25519 host key (converted to X25519), during the ceremony or when
it recovers a lost share. To answer a complaint, the sender publishes `esk`. Every member can then
decrypt that one box and see which of the two is at fault.
"""

from functools import lru_cache

import nacl.bindings as sodium
from nacl.encoding import RawEncoder
from nacl.exceptions import CryptoError
from nacl.hash import blake2b

from p2p.frost.group import RandomBytes
from p2p.frost.secret import Secret

OVERHEAD = 48
"""The size of a box minus the size of its content, in bytes."""


def _nonce(ephemeral: bytes, receiver: bytes) -> bytes:
    return bytes(blake2b(ephemeral + receiver, digest_size=24, encoder=RawEncoder))


@lru_cache(maxsize=128)
def _x25519_key(host: bytes) -> bytes:
    return bytes(sodium.crypto_sign_ed25519_pk_to_curve25519(host))


def encrypt(plaintext: Secret, host: bytes, random_bytes: RandomBytes) -> tuple[bytes, Secret]:
    """Return a box for an Ed25519 host key, and the ephemeral secret that also decrypts it."""
    receiver, ephemeral = _x25519_key(host), Secret(random_bytes(32))
    public = sodium.crypto_scalarmult_base(ephemeral.reveal())
    nonce = _nonce(public, receiver)
    box = sodium.crypto_box(plaintext.reveal(), nonce, receiver, ephemeral.reveal())
    return public + box, ephemeral


def decrypt(box: bytes, host: bytes, host_seed: Secret) -> Secret | None:
    """Return the content of a box for one's own host key, or None."""
    secret = sodium.crypto_sign_ed25519_sk_to_curve25519(host_seed.reveal() + host)
    try:
        return Secret(sodium.crypto_box_seal_open(box, _x25519_key(host), secret))
    except CryptoError, TypeError, ValueError:
        return None


def decrypt_revealed(box: bytes, host: bytes, ephemeral: bytes) -> Secret | None:
    """Decrypt a box with its sender's ephemeral secret, or return None if that is wrong."""
    if len(ephemeral) != 32 or len(box) <= OVERHEAD:
        return None
    receiver = _x25519_key(host)
    try:
        if sodium.crypto_scalarmult_base(ephemeral) != box[:32]:
            return None
        nonce = _nonce(box[:32], receiver)
        return Secret(sodium.crypto_box_open(box[32:], nonce, receiver, ephemeral))
    except CryptoError, RuntimeError, TypeError, ValueError:
        return None
