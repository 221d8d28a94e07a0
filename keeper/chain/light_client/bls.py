"""Verify the BLS12-381 signatures of an Ethereum sync committee, with one pairing check each.

    e(Σ keys of signers, H(message)) = e(g, signature)

e is the pairing, H hashes to the curve, and g is the generator of the group G1.

The keys are decompressed and subgroup-checked once a period (512 keys: the expensive part); the
sum of all is kept, so that signers are summed by subtracting the few that are missing. Ciphersuite
BLS_SIG_BLS12381G2_XMD:SHA-256_SSWU_RO_POP_ (draft-irtf-cfrg-bls-signature); rogue keys are excluded
by the deposits' proofs of possession.
"""

from collections.abc import Sequence
from itertools import compress

from py_arkworks_bls12381 import GT, G1Point, G2Point

DST = b"BLS_SIG_BLS12381G2_XMD:SHA-256_SSWU_RO_POP_"  # the domain separation tag
_NEGATED_GENERATOR = -G1Point()


class BadKey(ValueError):
    """A compressed public key is not a point of the G1 subgroup, or is the point at infinity."""


class DecodedKeys:
    """The decompressed public keys of one sync committee.

    Raises:
        BadKey: a public key is invalid.
    """

    def __init__(self, keys: Sequence[bytes]) -> None:
        try:
            self._points = [G1Point.from_compressed_bytes(key) for key in keys]
        except ValueError as error:
            raise BadKey(f"public key: {error}") from error
        infinity = G1Point.identity()
        if any(point == infinity for point in self._points):
            raise BadKey("a public key is the point at infinity")
        self._all = sum(self._points, G1Point.identity())

    def verify(self, bits: Sequence[bool], message: bytes, signature: bytes) -> bool:
        """Return whether exactly the members whose bit is set signed the message."""
        if len(bits) != len(self._points) or not any(bits):
            return False
        if 2 * sum(bits) >= len(bits):
            signers = self._all
            for point, bit in zip(self._points, bits, strict=True):
                if not bit:
                    signers = signers - point
        else:
            signers = sum(compress(self._points, bits), G1Point.identity())
        try:
            signed = G2Point.from_compressed_bytes(signature)
        except ValueError:
            return False
        return GT.pairing_check(
            [signers, _NEGATED_GENERATOR], [G2Point.hash_to_curve(message, DST), signed]
        )
