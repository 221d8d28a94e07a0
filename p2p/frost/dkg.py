"""Distributed key generation for FROST, without a trusted dealer.

Each of the n participants is a dealer: it sends the others shares of its own secret. Any t can then
sign. Sources: SimplPedPop, the Zcash Foundation's `keys::dkg`, RFC 9591 appendix C.

    round1()            commitment φ_k = a_k·G to a random polynomial, proof of knowledge of a_0
    round2(packages)    checks every package; one secret share f(j) per other participant
    finalize(shares)    checks every share;  s_i = Σ f_j(i),  P = Σ φ_0

f is a dealer's secret polynomial with coefficients a_k, and G is the generator. s_i is participant
i's signing share, and P is the group key.

A commitment must have exactly t points, or its dealer could raise the threshold. Under BIP340 the
key gets an even Y and the Taproot tweak of an empty script tree (BIP341), so no dealer can hide a
Bitcoin script in it. The caller must encrypt the shares and have all n sign the transcript before
the key is used; `p2p.frost.ceremony` does both. Invalid input from a peer returns a `Blame` and
never raises.
"""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from p2p.frost import polynomial
from p2p.frost.aggregate import Signature
from p2p.frost.group import Element, RandomBytes, random_secret
from p2p.frost.keys import GroupKey, KeyShare, make_shares
from p2p.frost.secret import Secret
from p2p.frost.suite import Identifier, Suite
from p2p.frost.tweak import tweaked_group, tweaked_share


class CeremonyFault(StrEnum):
    """A protocol violation by a participant."""

    MISSING = "sent nothing"
    RESTARTED = "restarted too many times"
    WRONG_LENGTH = "committed to a polynomial of another degree"
    BAD_PROOF = "does not know the secret it committed to"
    BAD_SHARE = "sent a share that does not fit its commitment"
    EQUIVOCATION = "sent different packages to different participants"
    FALSE_COMPLAINT = "accused a dealer whose share is right"
    FALSE_CONFIRM = "confirmed a different transcript without evidence"
    WRONG_CONFIG = "signed another configuration"
    BAD_MESSAGE = "sent a message that does not decode or is not signed by it"


@dataclass(frozen=True, slots=True)
class Blame:
    """The participants that broke the key generation and their faults; sorted, never empty."""

    faults: tuple[tuple[Identifier, CeremonyFault], ...]


@dataclass(frozen=True, slots=True)
class Round1Package:
    """A participant's public round one: its commitment, and the proof for its constant term."""

    identifier: Identifier
    commitment: tuple[Element, ...]
    proof_of_knowledge: Signature


def prove(
    suite: Suite,
    identifier: Identifier,
    secret: Secret,
    public: Element,
    random_bytes: RandomBytes,
    context: bytes = b"",
) -> Signature:
    """Return a Schnorr proof of knowledge of `secret` = a_0, where `public` = φ_0.

    It is (R = k·G, k + a_0·c) for a random k, with c = hash(identifier ‖ φ_0 ‖ R ‖ context).
    """
    group = suite.group
    nonce = random_secret(group, random_bytes)
    point = group.base_multiply_secret(nonce)
    if not suite.is_even(point):
        nonce, point = group.negate_secret(nonce), group.negate(point)
    challenge = suite.hdkg(group.encode_scalar(identifier) + public.raw + point.raw + context)
    response = group.multiply_add(nonce, secret, challenge)
    nonce.wipe()
    return Signature(suite, point, group.decode_scalar(response.reveal()))


def verify_proof(suite: Suite, package: Round1Package, context: bytes = b"") -> bool:
    """Return whether a package's author knows its constant term."""
    group, proof = suite.group, package.proof_of_knowledge
    public = package.commitment[0]
    preimage = group.encode_scalar(package.identifier) + public.raw + proof.nonce_point.raw
    challenge = suite.hdkg(preimage + context)
    try:
        expected = group.sum([proof.nonce_point, group.multiply(public, challenge)])
        return proof.suite is suite and group.base_multiply_public(proof.z) == expected
    except ValueError:
        return False


class Participant:
    """One member's side of a key generation; the module docstring lists the steps.

    Args:
        identifier: this participant.
        identifiers: all participants, this one included.
        min_signers: t.
        random_bytes: source of randomness.
        context: bound into every proof of knowledge; empty for interoperability.
        coefficients: fixed secret polynomial, for known-answer tests.
    """

    def __init__(
        self,
        suite: Suite,
        identifier: Identifier,
        identifiers: Sequence[Identifier],
        min_signers: int,
        random_bytes: RandomBytes,
        *,
        context: bytes = b"",
        coefficients: Sequence[Secret] | None = None,
    ) -> None:
        if sorted(set(identifiers)) != list(identifiers) or identifier not in identifiers:
            raise ValueError("identifiers must be sorted, distinct and contain this participant")
        if not 1 <= min_signers <= len(identifiers):
            raise ValueError(f"{min_signers} of {len(identifiers)} signers is out of range")
        self.suite, self.identifier, self.min_signers = suite, identifier, min_signers
        self.identifiers, self._context = tuple(identifiers), context
        self._random_bytes = random_bytes
        self._coefficients = list(
            coefficients or (random_secret(suite.group, random_bytes) for _ in range(min_signers))
        )
        self._packages: dict[Identifier, Round1Package] = {}
        self._own: Round1Package | None = None

    def round1(self) -> Round1Package:
        """Return this participant's package; the same one each time."""
        if self._own is None:
            base = self.suite.group.base_multiply_secret
            commitment = tuple(base(coefficient) for coefficient in self._coefficients)
            proof = prove(
                self.suite,
                self.identifier,
                self._coefficients[0],
                commitment[0],
                self._random_bytes,
                self._context,
            )
            self._own = Round1Package(self.identifier, commitment, proof)
        return self._own

    def round2(
        self, packages: Mapping[Identifier, Round1Package]
    ) -> dict[Identifier, Secret] | Blame:
        """Check the others' packages; return the secret share for each of them, or the blame."""
        faults: list[tuple[Identifier, CeremonyFault]] = []
        for i in self.identifiers:
            if i == self.identifier:
                continue
            package = packages.get(i)
            if package is None:
                faults.append((i, CeremonyFault.MISSING))
            elif package.identifier != i:
                faults.append((i, CeremonyFault.BAD_MESSAGE))
            elif len(package.commitment) != self.min_signers:
                faults.append((i, CeremonyFault.WRONG_LENGTH))
            elif not verify_proof(self.suite, package, self._context):
                faults.append((i, CeremonyFault.BAD_PROOF))
        if faults:
            return Blame(tuple(faults))
        self._packages = {i: packages[i] for i in self.identifiers if i != self.identifier}
        self._packages[self.identifier] = self.round1()
        return {
            i: self.suite.group.polynomial(self._coefficients, i)
            for i in self.identifiers
            if i != self.identifier
        }

    def transcript(self) -> bytes:
        """Return the hash of everything public that all participants must agree on.

        This is a released format. `p2p.frost.ceremony` compares its own, larger transcript.
        """
        digest = hashlib.sha256(b"flowkeeper/frost/dkg/1" + self.suite.name.encode())
        digest.update(self.min_signers.to_bytes(2, "big") + self._context)
        for i in self.identifiers:
            package = self._packages[i]
            digest.update(self.suite.group.encode_scalar(i))
            for element in package.commitment:
                digest.update(element.raw)
            digest.update(package.proof_of_knowledge.encode())
        return digest.digest()

    def own_share(self) -> Secret:
        """Return this participant's own share f(i). The ceremony also broadcasts it encrypted."""
        return self.suite.group.polynomial(self._coefficients, self.identifier)

    def finalize(self, shares: Mapping[Identifier, Secret]) -> KeyShare | Blame:
        """Check the shares dealt to this participant; return its key share, or the blame."""
        missing = [i for i in self._packages if i != self.identifier and i not in shares]
        if missing:
            return Blame(tuple((i, CeremonyFault.MISSING) for i in sorted(missing)))
        own = self.own_share()
        result = combine(
            self.suite,
            self.identifier,
            {i: package.commitment for i, package in self._packages.items()},
            {**{i: shares[i] for i in self.identifiers if i in shares}, self.identifier: own},
        )
        if isinstance(result, KeyShare):
            self.wipe()
        return result

    def wipe(self) -> None:
        """Destroy the polynomial."""
        for coefficient in self._coefficients:
            coefficient.wipe()

    def __repr__(self) -> str:
        return f"Participant({self.identifier} of {len(self.identifiers)}, hidden)"

    def __reduce_ex__(self, protocol: object) -> str:
        raise TypeError("a participant is never pickled or copied")


def share_fits(suite: Suite, commitment: polynomial.Commitment, x: int, share: Secret) -> bool:
    """Return whether a share f(x) matches its commitment: f(x)·G = Σ φ_k·x^k."""
    return suite.group.base_multiply_secret(share) == polynomial.evaluate(
        suite.group, commitment, x
    )


def combine(
    suite: Suite,
    identifier: Identifier,
    commitments: Mapping[Identifier, Sequence[Element]],
    shares: Mapping[Identifier, Secret],
) -> KeyShare | Blame:
    """Sum the dealt shares into a key share. If the sum is invalid, blame the bad dealers."""
    group, dealers = suite.group, sorted(commitments)
    total = polynomial.add_all(group, [commitments[i] for i in dealers])
    secret: Secret | None = None
    try:
        for i in dealers:
            secret = shares[i] if secret is None else group.add(secret, shares[i])
        fits = secret is not None and share_fits(suite, total, identifier, secret)
    except ValueError:  # a malicious dealer made the shares cancel out
        fits = False
    if not fits or secret is None or total[0] is None:
        bad = [i for i in dealers if not share_fits(suite, commitments[i], identifier, shares[i])]
        return Blame(tuple((i, CeremonyFault.BAD_SHARE) for i in bad))
    public = {i: polynomial.evaluate(group, total, i) for i in dealers}
    present = {i: element for i, element in public.items() if element is not None}
    group_key = GroupKey(suite, len(total), total[0], make_shares(present.items()))
    share = KeyShare(identifier, Secret(secret.buffer), group_key)
    if not suite.even_y:
        return share
    tweaks = (suite.taptweak(suite.normalize(total[0])),)  # an empty script tree (BIP341, BIP386)
    return tweaked_share(share, tweaked_group(group_key, tweaks), tweaks)
