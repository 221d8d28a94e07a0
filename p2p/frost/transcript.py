"""The parameters, messages and transcript of FROST distributed key generation (DKG).

`p2p.frost.ceremony` runs the steps: each participant sends a Hello, each dealer commits to a
polynomial and deals one encrypted share (a box) per participant, and each participant confirms what
it saw. `hosts` lists the participants' libp2p peer ids. `Recovery` is the ceremony's public
transcript.

    Hello = [digest of the terms, nonce], signed first by every participant
    session = hash of the terms and all nonces ──▶ inside every later signature, against replay
    CeremonyMessage(kind, body, signature by the host key)
    Recovery = terms + every Hello, Commit, Deal and Confirm: public, useless without a host key

Bodies are canonical msgpack and are decoded strictly. A frame is [1, 48 + kind, body, signature],
so its tag does not collide with those of consensus frames.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final

import msgpack

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from p2p import identity
from p2p.frost import boxes
from p2p.frost.aggregate import Signature
from p2p.frost.dkg import Blame, Round1Package, combine
from p2p.frost.group import Element
from p2p.frost.keys import MAX_SIGNERS, GroupKey, KeyShare
from p2p.frost.reshare import accept_reshare
from p2p.frost.secret import Secret
from p2p.frost.suite import SUITES, Identifier, Suite
from p2p.frost.tweak import tweaked_key

VERSION: Final = 1
FIRST_TAG: Final = 48
MAX_FRAME: Final = 64 * 1024
"""A complaint carries a commit and a deal: under 20 KiB for 128 members."""
_DOMAIN: Final = b"flowkeeper/frost/ceremony/1"


class MessageKind(IntEnum):
    """Steps of the ceremony.

    A COMPLAINT names a dealer that sent a bad share, and the dealer must REVEAL that box. EXPOSE
    republishes a signed message to prove equivocation. A CERTIFICATE holds all members' confirms.
    """

    HELLO = 0
    COMMIT = 1
    DEAL = 2
    CONFIRM = 3
    COMPLAINT = 4
    REVEAL = 5
    EXPOSE = 6
    CERTIFICATE = 7


@dataclass(frozen=True, slots=True)
class CeremonyTerms:
    """The parameters that every participant agrees to before any secret is generated.

    Identifier i belongs to `hosts[i − 1]`, a 38-byte Ed25519 peer id.
    """

    suite: Suite
    min_signers: int
    hosts: tuple[bytes, ...]
    network: bytes
    epoch: int
    config: bytes
    """The hash of the committee and its parameters, on which the participants also agree."""
    old: GroupKey | None = None
    """The key to reshare, or None to generate a new key."""
    dealers: tuple[int, ...] = ()
    """Hosts that still hold a share of the old key, ascending. For a new key, all hosts deal."""

    def __post_init__(self) -> None:
        if len(set(self.hosts)) != len(self.hosts) or not all(map(identity.is_peer_id, self.hosts)):
            raise ValueError("hosts must be distinct Ed25519 peer ids")
        if not 1 <= self.min_signers <= len(self.hosts) <= MAX_SIGNERS:
            raise ValueError(f"{self.min_signers} of {len(self.hosts)} signers is out of range")
        if self.old is None and not self.dealers:
            return
        same_suite = self.old is not None and self.old.suite is self.suite
        old_dealers = (
            set(self.dealers) & {i - 1 for i in self.old.identifiers} if self.old else set()
        )
        if not same_suite or self.old is None or list(self.dealers) != sorted(old_dealers):
            raise ValueError("dealers must be indices of the old key's members, ascending")
        if len(self.dealers) < self.old.min_signers or self.dealers[-1] >= len(self.hosts):
            raise ValueError("too few of the old members can deal")

    @property
    def dealer_indices(self) -> tuple[int, ...]:
        """The hosts that commit and deal."""
        return self.dealers or tuple(range(len(self.hosts)))

    @property
    def identifiers(self) -> tuple[Identifier, ...]:
        """All participants, ascending."""
        return tuple(Identifier(i + 1) for i in range(len(self.hosts)))

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        fields = [self.suite.name, self.min_signers, list(self.hosts)]
        old = self.old.encode() if self.old else b""
        context = [self.network, self.epoch, self.config, old, list(self.dealers)]
        return bytes(msgpack.packb([VERSION, *fields, *context]))

    @classmethod
    def decode(cls, raw: bytes) -> CeremonyTerms:
        """Parse the terms from their canonical encoding. Raises ValueError."""
        try:
            version, name, t, hosts, network, epoch, config, old, dealers = unpack(raw)
            key = GroupKey.decode(old) if old else None
            suite = SUITES[name]
            terms = cls(suite, t, tuple(hosts), network, epoch, config, key, tuple(dealers))
        except (KeyError, TypeError) as error:
            raise ValueError(f"not the terms of a ceremony: {error}") from error
        if version != VERSION or terms.encode() != raw:
            raise ValueError("not the terms of a ceremony")
        return terms

    def digest(self) -> bytes:
        """Return the hash that every participant signs."""
        return hashlib.sha256(_DOMAIN + b"/terms" + self.encode()).digest()


@dataclass(frozen=True, slots=True)
class CeremonyMessage:
    """A ceremony message. Its signature identifies its author."""

    kind: MessageKind
    body: bytes
    signature: bytes

    @classmethod
    def make(
        cls, session: bytes, kind: MessageKind, body: bytes, host_seed: Secret
    ) -> CeremonyMessage:
        """Sign a body for a session."""
        signature = identity.sign(host_seed.reveal(), _preimage(session, kind, body))
        return cls(kind, body, signature)

    def is_signed_by(self, host: bytes, session: bytes) -> bool:
        """Return whether a host signed this for a session."""
        return identity.is_signed_by(host, _preimage(session, self.kind, self.body), self.signature)

    def encode(self) -> bytes:
        """Return the frame."""
        return bytes(msgpack.packb([VERSION, FIRST_TAG + self.kind, self.body, self.signature]))

    @classmethod
    def decode(cls, raw: bytes, culprit: str = "peer") -> CeremonyMessage:
        """Parse a message.

        Raises:
            RemoteFault: OVERSIZE or MALFORMED.
        """
        if len(raw) > MAX_FRAME:
            raise RemoteFault(culprit, Reason.OVERSIZE, f"{len(raw)} bytes")
        try:
            version, tag, body, signature = unpack(raw)
            if version != VERSION or type(body) is not bytes or type(signature) is not bytes:
                raise ValueError("fields")
            return cls(MessageKind(tag - FIRST_TAG), body, signature)
        except (ValueError, TypeError) as error:
            raise RemoteFault(culprit, Reason.MALFORMED, f"{len(raw)} bytes") from error


def _preimage(session: bytes, kind: MessageKind, body: bytes) -> bytes:
    return _DOMAIN + session + bytes([kind]) + hashlib.sha256(body).digest()


NO_SESSION: Final = bytes(32)
"""The placeholder session of a Hello, since the real session is derived from all hellos."""


def unpack_hello(body: bytes) -> tuple[bytes, bytes]:
    """Return (digest of the terms, nonce) of a Hello. Raises ValueError."""
    digest, nonce = (_bytes(field) for field in _fields(unpack(body), 2))
    if len(digest) != 32 or len(nonce) != 32:
        raise ValueError("a hello must hold a digest and a nonce of 32 bytes each")
    return digest, nonce


def session_of(terms: CeremonyTerms, hellos: Sequence[CeremonyMessage]) -> bytes:
    """Return the session of all hosts' hellos, in their order."""
    nonces = b"".join(unpack_hello(hello.body)[1] for hello in hellos)
    return hashlib.sha256(_DOMAIN + b"/session" + terms.digest() + nonces).digest()


def pack(value: Any) -> bytes:
    """Return canonical msgpack."""
    return bytes(msgpack.packb(value))


def unpack(raw: bytes) -> Any:
    """Parse a list from canonical msgpack. Raises ValueError."""
    try:
        value = msgpack.unpackb(raw, raw=False, max_map_len=0, max_ext_len=0)
        canonical = msgpack.packb(value) == raw
    except (ValueError, TypeError, OverflowError, msgpack.UnpackException) as error:
        raise ValueError(f"not msgpack: {error}") from error
    if not canonical or type(value) is not list:
        raise ValueError("not canonical")
    return value


def pack_package(package: Round1Package) -> bytes:
    """Return the body of a Commit."""
    return pack([[point.raw for point in package.commitment], package.proof_of_knowledge.encode()])


def unpack_package(suite: Suite, identifier: Identifier, body: bytes) -> Round1Package:
    """Return the package of a Commit. Raises ValueError."""
    points, proof = _fields(unpack(body), 2)
    if type(points) is not list or not 1 <= len(points) <= MAX_SIGNERS or type(proof) is not bytes:
        raise ValueError("a commit must hold a list of points and a proof")
    commitment = tuple(suite.group.decode(_bytes(point)) for point in points)
    return Round1Package(identifier, commitment, Signature.decode(suite, proof))


def unpack_deal(terms: CeremonyTerms, body: bytes) -> tuple[bytes, ...]:
    """Return the boxes of a Deal, one per host. Raises ValueError."""
    size = terms.suite.group.scalar_size + boxes.OVERHEAD
    encrypted_shares = tuple(_bytes(box) for box in unpack(body))
    if len(encrypted_shares) != len(terms.hosts) or any(
        len(box) != size for box in encrypted_shares
    ):
        raise ValueError(f"a deal must hold one box of {size} bytes per host")
    return encrypted_shares


def unpack_confirm(terms: CeremonyTerms, body: bytes) -> tuple[bytes, ...]:
    """Return a Confirm's digest of each dealer's messages. Raises ValueError."""
    digests = tuple(_bytes(digest) for digest in unpack(body))
    if len(digests) != len(terms.hosts) or any(len(item) != 32 for item in digests):
        raise ValueError("a confirm must hold one 32-byte digest per host")
    return digests


def _fields(value: Any, count: int) -> list[Any]:
    if type(value) is not list or len(value) != count:
        raise ValueError(f"expected a list of {count} fields")
    return value


def _bytes(value: Any) -> bytes:
    if type(value) is not bytes:
        raise ValueError("not bytes")
    return value


def pack_messages(signed: Sequence[CeremonyMessage]) -> list[list[bytes]]:
    """Encode messages of one kind, in host order, for a certificate or a record."""
    return [[message.body, message.signature] for message in signed]


def unpack_messages(kind: MessageKind, items: Any) -> tuple[CeremonyMessage, ...]:
    """Decode messages of one kind. Raises ValueError."""
    if type(items) is not list or len(items) > MAX_SIGNERS:
        raise ValueError("not a list of messages")
    pairs = (_fields(item, 2) for item in items)
    return tuple(
        CeremonyMessage(kind, _bytes(body), _bytes(signature)) for body, signature in pairs
    )


def dealer_digest(commit: CeremonyMessage, deal: CeremonyMessage) -> bytes:
    """Return the digest of one dealer's Commit and Deal."""
    return hashlib.sha256(_DOMAIN + b"/seen" + pack([commit.body, deal.body])).digest()


def confirm_digests(
    terms: CeremonyTerms, commits: Sequence[CeremonyMessage], deals: Sequence[CeremonyMessage]
) -> list[bytes]:
    """Return the body of a Confirm: one digest per host, with zeros for non-dealers."""
    digests = [bytes(32)] * len(terms.hosts)
    for dealer, commit, deal in zip(terms.dealer_indices, commits, deals, strict=True):
        digests[dealer] = dealer_digest(commit, deal)
    return digests


def parse_share(suite: Suite, plaintext: Secret | None) -> Secret | None:
    """Parse a decrypted share as a scalar; return None if it is missing or invalid."""
    if plaintext is None:
        return None
    try:
        return suite.group.secret(plaintext.reveal())
    except ValueError:
        return None


_KINDS = (MessageKind.HELLO, MessageKind.COMMIT, MessageKind.DEAL, MessageKind.CONFIRM)


@dataclass(frozen=True, slots=True)
class Recovery:
    """The public transcript of a finished ceremony, from which a host key recovers its share.

    The lists are in order of the hosts; commits and deals in order of the dealers.
    """

    terms: CeremonyTerms
    hellos: tuple[CeremonyMessage, ...]
    commits: tuple[CeremonyMessage, ...]
    deals: tuple[CeremonyMessage, ...]
    confirms: tuple[CeremonyMessage, ...]

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        signed = (self.hellos, self.commits, self.deals, self.confirms)
        return pack([VERSION, self.terms.encode(), *map(pack_messages, signed)])

    @classmethod
    def decode(cls, raw: bytes) -> Recovery:
        """Parse a record from its canonical encoding. Raises ValueError."""
        try:
            version, terms, *signed = _fields(unpack(raw), 6)
            if version != VERSION:
                raise ValueError("another version")
            lists = [
                unpack_messages(kind, items) for kind, items in zip(_KINDS, signed, strict=True)
            ]
            return cls(CeremonyTerms.decode(terms), *lists)
        except TypeError as error:
            raise ValueError(f"not a recovery record: {error}") from error

    def recover_share(self, host_seed: Secret) -> KeyShare:
        """Check every signature and return the share of a host key.

        Raises:
            ValueError: the record is incomplete, forged, or not about this host key.
        """
        terms = self.terms
        me = identity.peer_id_of(host_seed.reveal())
        if me not in terms.hosts:
            raise ValueError("this host key took no part in the ceremony")
        self.check()
        return recover_share(terms, terms.hosts.index(me), self.commits, self.deals, host_seed)

    def public_key(self) -> Element:
        """Check every signature and return the group's public key; no secret is needed.

        Raises:
            ValueError: the record is incomplete or forged.
        """
        self.check()
        terms, suite = self.terms, self.terms.suite
        if terms.old is not None:
            return terms.old.verifying_key
        pairs = zip(terms.identifiers, self.commits, strict=True)
        key = suite.group.sum(
            [unpack_package(suite, i, commit.body).commitment[0] for i, commit in pairs]
        )
        if not suite.even_y:  # only the BIP340 suite has `even_y`, and gets a Taproot tweak
            return key
        return tweaked_key(suite, key, (suite.taptweak(suite.normalize(key)),))

    def check(self) -> None:
        """Check that all members signed the terms and confirmed this transcript.

        Raises:
            ValueError: the record is incomplete or forged.
        """
        terms = self.terms
        signed = (self.hellos, self.commits, self.deals, self.confirms)
        dealers = [terms.hosts[dealer] for dealer in terms.dealer_indices]
        authors = (terms.hosts, dealers, dealers, terms.hosts)
        if list(map(len, signed)) != list(map(len, authors)):
            raise ValueError("the record is incomplete")
        if any(unpack_hello(hello.body)[0] != terms.digest() for hello in self.hellos):
            raise ValueError("the members agreed on other terms")
        session = session_of(terms, self.hellos)
        for kind, messages, hosts in zip(_KINDS, signed, authors, strict=True):
            signed_for = NO_SESSION if kind is MessageKind.HELLO else session
            for host, message in zip(hosts, messages, strict=True):
                if not message.is_signed_by(host, signed_for):
                    raise ValueError(f"a signature of {identity.peer_id_text(host)} is missing")
        digests = tuple(confirm_digests(terms, self.commits, self.deals))
        if any(unpack_confirm(terms, message.body) != digests for message in self.confirms):
            raise ValueError("the members did not confirm this transcript")


def recover_share(
    terms: CeremonyTerms,
    index: int,
    commits: Sequence[CeremonyMessage],
    deals: Sequence[CeremonyMessage],
    host_seed: Secret,
) -> KeyShare:
    """Return one host's key share from all dealers' messages. Raises ValueError."""
    suite, host = terms.suite, identity.public_key_of(terms.hosts[index])
    commitments, shares = {}, {}
    for dealer, commit, deal in zip(terms.dealer_indices, commits, deals, strict=True):
        i = terms.identifiers[dealer]
        commitments[i] = unpack_package(suite, i, commit.body).commitment
        box = unpack_deal(terms, deal.body)[index]
        share = parse_share(suite, boxes.decrypt(box, host, host_seed))
        if share is None:
            raise ValueError(f"the share from participant {i} cannot be decrypted or parsed")
        shares[i] = share
    me = terms.identifiers[index]
    if terms.old is None:
        result = combine(suite, me, commitments, shares)
    else:
        result = accept_reshare(
            terms.old, me, terms.identifiers, terms.min_signers, commitments, shares
        )
    if isinstance(result, Blame):
        raise ValueError(f"shares fail verification: {result.faults}")
    return result
