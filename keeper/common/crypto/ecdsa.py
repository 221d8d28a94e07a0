"""ECDSA signing and signer recovery over secp256k1, compatible with the EVM.

    secret, digest ─▶ sign ─▶ r ‖ s ‖ v        v is 27 or 28, s at most half of the order
    digest, r ‖ s ‖ v ─▶ signer_of ─▶ address, or None

A signature with s above half of the order is the malleable twin of a low-s signature. Contracts
that accept each message only once reject it, and so does this module.
"""

from coincurve import PrivateKey, PublicKey

from keeper.common.hashing import keccak

CURVE_ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
"""The order of the secp256k1 group."""


def sign(secret: bytes, digest: bytes) -> bytes:
    """Return the 65-byte signature of a digest, with v as 27 or 28."""
    raw = PrivateKey(secret).sign_recoverable(digest, hasher=None)
    return raw[:64] + bytes([raw[64] + 27])


def signer_of(digest: bytes, signature: bytes) -> bytes | None:
    """Return the address that signed, or None; as strict as the contracts."""
    public = public_key_of(digest, signature)
    return None if public is None else keccak(public.format(compressed=False)[1:])[12:]


def public_key_of(digest: bytes, signature: bytes) -> PublicKey | None:
    """Return the key that signed, or None; as strict as the contracts."""
    if len(signature) != 65 or signature[64] not in (27, 28):
        return None
    if 2 * int.from_bytes(signature[32:64], "big") > CURVE_ORDER:
        return None
    raw = signature[:64] + bytes([signature[64] - 27])
    try:
        return PublicKey.from_signature_and_message(raw, digest, hasher=None)
    except Exception:  # noqa: BLE001  the library raises bare Exception on a bad signature
        return None
