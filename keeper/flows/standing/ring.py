"""Create and verify a ring signature: proof that one of many keys signed, without revealing which.

An ECDSA signature (r, s) of digest m by key P satisfies s·R = m·G + r·P, where G is the generator
and R the nonce point, whose x coordinate is r. With B = R/r and T = P + (m/r)·G, that is s·B = T:
one discrete logarithm. The proof shows knowledge of it for one of many T.
It is a ring of Schnorr equations in which every challenge is the hash of the previous point, so
closing the ring requires one s (Abe, Ohkubo, Suzuki 2002).

    next challenge = H(all keys, digest, R, index, response·B + challenge·T)

The multiplications take variable time. They run on the owner's machine and use s, never a private
key.

`keeper trade solvency` uses it to hide an account's owner among the owners of other solvent
accounts.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from keeper.common.hashing import keccak
from p2p.frost.group import SECP256K1_GROUP as GROUP
from p2p.frost.group import Element


@dataclass(frozen=True, slots=True)
class RingProof:
    """The proof: R of the signature, the first challenge, and the response for each key."""

    point: bytes
    start: int
    answers: tuple[int, ...]


class _Equations:
    """s·B = T for each key of one digest and one R, and the challenges that run through them."""

    def __init__(self, digest: bytes, point: bytes, keys: Sequence[bytes]) -> None:
        nonce = GROUP.decode(point)
        inverse = pow(GROUP.coordinates(nonce)[0], -1, GROUP.order)
        shift = GROUP.base_multiply_public(int.from_bytes(digest, "big") * inverse % GROUP.order)
        self.base = GROUP.multiply(nonce, inverse)
        self.targets = [GROUP.sum((GROUP.decode(key), shift)) for key in keys]
        self._seed = keccak(b"flowkeeper/standing" + digest + point + b"".join(keys))

    def challenge(self, at: int, point: Element) -> int:
        """Return the challenge at index `at`, from the point at the previous index."""
        position = (at % len(self.targets)).to_bytes(4, "big")
        return int.from_bytes(keccak(self._seed + position + point.raw), "big") % GROUP.order

    def after(self, at: int, challenge: int, response: int) -> int:
        """Return the challenge that follows index `at`."""
        parts = GROUP.multiply(self.base, response), GROUP.multiply(self.targets[at], challenge)
        return self.challenge(at + 1, GROUP.sum(parts))


def nonce_point(signature: bytes) -> bytes:
    """Return R of a wallet's 65-byte signature, compressed.

    Raises:
        ValueError: it is not a signature r ‖ s ‖ v with v of 0, 1, 27 or 28.
    """
    if len(signature) != 65 or signature[64] not in (0, 1, 27, 28):
        raise ValueError("a signature has 65 bytes: r, s, and v of 0, 1, 27 or 28")
    return bytes([2 + (signature[64] % 27)]) + signature[:32]  # prefix 2 for an even y, 3 for odd


def signer_index(digest: bytes, signature: bytes, keys: Sequence[bytes]) -> int | None:
    """Return which key signed, or None."""
    equations = _Equations(digest, nonce_point(signature), keys)
    signer_target = GROUP.multiply(equations.base, int.from_bytes(signature[32:64], "big"))
    return equations.targets.index(signer_target) if signer_target in equations.targets else None


def prove(
    digest: bytes, signature: bytes, keys: Sequence[bytes], random_below: Callable[[int], int]
) -> RingProof:
    """Turn a wallet's signature into a proof that does not name the wallet.

    Args:
        digest: the signed hash.
        signature: r ‖ s ‖ v.
        keys: compressed public keys, the signer's among them.
        random_below: returns a cryptographically random number from 0 to below its argument.

    Raises:
        ValueError: the signature is by none of the keys.
    """
    signer = signer_index(digest, signature, keys)
    if signer is None:
        raise ValueError("the signature is by none of the candidates")
    point, secret = nonce_point(signature), int.from_bytes(signature[32:64], "big")
    equations, size = _Equations(digest, point, keys), len(keys)
    schnorr_nonce, *answers = [random_below(GROUP.order - 1) + 1 for _ in range(size + 1)]
    challenges = [0] * size
    challenge = equations.challenge(signer + 1, GROUP.multiply(equations.base, schnorr_nonce))
    for position in (*range(signer + 1, size), *range(signer)):
        challenges[position] = challenge
        challenge = equations.after(position, challenge, answers[position])
    challenges[signer] = challenge
    answers[signer] = (schnorr_nonce - challenge * secret) % GROUP.order
    return RingProof(point, challenges[0], tuple(answers))


def verify(ring: RingProof, digest: bytes, keys: Sequence[bytes]) -> bool:
    """Return whether the holder of one of the keys signed the digest.

    Raises:
        ValueError: a key or R is not a curve point, or a number is out of range.
    """
    if not keys or len(ring.answers) != len(keys):
        return False
    equations, challenge = _Equations(digest, ring.point, keys), ring.start
    for at, response in enumerate(ring.answers):
        challenge = equations.after(at, challenge, response)
    return challenge == ring.start
