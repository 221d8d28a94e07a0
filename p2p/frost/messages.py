"""The messages of threshold signing and their strict, canonical msgpack encoding.

The committee's members produce a view's seal with FROST, and one of them coordinates. "Points" are
nonce commitments: each pair is published in advance and used for one signature. `boot` numbers a
signer's process starts.

    frame = [version, tag, field, …]    tags are 32 to 47, above those of consensus messages

    signer → coordinator   Nonces           points published ahead
    coordinator → signer   SignRequest      "sign the root of your final block of this view"
    signer → coordinator   Share            one scalar, with fresh points for the next time
    signer → coordinator   SigningRefusal   that nonce was lost in a restart; fresh points
    coordinator → signer   WantNonces       all of the signer's points are used
    coordinator → all      Seal             the signature

A value of these types is well formed: points are on the curve, scalars are canonical and counts are
bounded. The authenticated link identifies the sender, so no message names it.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import msgpack

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from p2p.fields import MalformedField, as_bytes, as_list, as_uint
from p2p.frost.aggregate import Signature
from p2p.frost.group import Element
from p2p.frost.keys import MAX_SIGNERS
from p2p.frost.nonces import MAX_PRECOMPUTED_NONCES, NonceBatch, NonceHandle, PublishedNonce
from p2p.frost.round1 import SigningCommitments
from p2p.frost.suite import Identifier, Suite

VERSION: Final = 1
MAX_FRAME: Final = 16 * 1024
"""A request to 128 signers takes under 12 KiB."""

Points = tuple[tuple[Element, Element], ...]


@dataclass(frozen=True, slots=True)
class Nonces:
    """Commitments `first`, `first` + 1, … of the sender's run `boot`, reserved for the receiver."""

    epoch: int
    boot: int
    first: int
    points: Points

    def batch(self, identifier: Identifier) -> NonceBatch:
        """Return the points as a batch of the signer with this identifier."""
        commitments = tuple(SigningCommitments(identifier, *pair) for pair in self.points)
        return NonceBatch(self.boot, self.first, commitments)

    @classmethod
    def of(cls, epoch: int, batch: NonceBatch) -> Nonces:
        """Return the message of a batch."""
        points = tuple((entry.hiding, entry.binding) for entry in batch.commitments)
        return cls(epoch, batch.boot, batch.first, points)


@dataclass(frozen=True, slots=True)
class SignRequest:
    """Asks for a share in an attempt; entries ascend by identifier."""

    epoch: int
    view: int
    root: bytes
    attempt: int
    entries: tuple[PublishedNonce, ...]


@dataclass(frozen=True, slots=True)
class Share:
    """A signature share, and points that replace the ones it spent."""

    epoch: int
    view: int
    attempt: int
    z: int
    fresh: Nonces


@dataclass(frozen=True, slots=True)
class SigningRefusal:
    """The sender no longer has the nonce; `fresh` are points it does have."""

    epoch: int
    view: int
    attempt: int
    fresh: Nonces


@dataclass(frozen=True, slots=True)
class WantNonces:
    """A request for nonce commitments, because the sender has used all of the receiver's."""

    epoch: int


@dataclass(frozen=True, slots=True)
class Seal:
    """The group's signature over the root of a view."""

    epoch: int
    view: int
    root: bytes
    signature: Signature


SigningMessage = Nonces | SignRequest | Share | SigningRefusal | WantNonces | Seal


def _element(suite: Suite, value: Any) -> Element:
    return suite.group.decode(as_bytes(value, suite.group.element_size))


def _pack_nonces(suite: Suite, m: Nonces) -> list[Any]:
    return [m.epoch, m.boot, m.first, [[d.raw, e.raw] for d, e in m.points]]


def _nonces(suite: Suite, value: Any) -> Nonces:
    epoch, boot, first, points = as_list(value, 4, 4)
    pairs = (as_list(pair, 2, 2) for pair in as_list(points, 0, MAX_PRECOMPUTED_NONCES))
    return Nonces(
        as_uint(epoch, 32),
        as_uint(boot),
        as_uint(first, 62),
        tuple((_element(suite, d), _element(suite, e)) for d, e in pairs),
    )


def _pack_request(suite: Suite, m: SignRequest) -> list[Any]:
    entries = [
        [
            entry.commitments.identifier,
            entry.handle.boot,
            entry.handle.counter,
            entry.commitments.hiding.raw,
            entry.commitments.binding.raw,
        ]
        for entry in m.entries
    ]
    return [m.epoch, m.view, m.root, m.attempt, entries]


def _entry(suite: Suite, value: Any) -> PublishedNonce:
    identifier, boot, counter, hiding, binding = as_list(value, 5, 5)
    commitments = SigningCommitments(
        Identifier(as_uint(identifier, 16)), _element(suite, hiding), _element(suite, binding)
    )
    return PublishedNonce(NonceHandle(as_uint(boot), as_uint(counter)), commitments)


def _request(suite: Suite, value: Any) -> SignRequest:
    epoch, view, root, attempt, entries = as_list(value, 5, 5)
    return SignRequest(
        as_uint(epoch, 32),
        as_uint(view),
        as_bytes(root, 32),
        as_uint(attempt, 16),
        tuple(_entry(suite, entry) for entry in as_list(entries, 1, MAX_SIGNERS)),
    )


def _pack_share(suite: Suite, m: Share) -> list[Any]:
    z = suite.group.encode_scalar(m.z)
    return [m.epoch, m.view, m.attempt, z, _pack_nonces(suite, m.fresh)]


def _share(suite: Suite, value: Any) -> Share:
    epoch, view, attempt, z, fresh = as_list(value, 5, 5)
    scalar = suite.group.decode_scalar(as_bytes(z, suite.group.scalar_size))
    nonces = _nonces(suite, fresh)
    return Share(as_uint(epoch, 32), as_uint(view), as_uint(attempt, 16), scalar, nonces)


def _pack_refusal(suite: Suite, m: SigningRefusal) -> list[Any]:
    return [m.epoch, m.view, m.attempt, _pack_nonces(suite, m.fresh)]


def _refusal(suite: Suite, value: Any) -> SigningRefusal:
    epoch, view, attempt, fresh = as_list(value, 4, 4)
    return SigningRefusal(
        as_uint(epoch, 32), as_uint(view), as_uint(attempt, 16), _nonces(suite, fresh)
    )


def _pack_seal(suite: Suite, m: Seal) -> list[Any]:
    return [m.epoch, m.view, m.root, m.signature.encode()]


def _seal(suite: Suite, value: Any) -> Seal:
    epoch, view, root, raw = as_list(value, 4, 4)
    if type(raw) is not bytes:
        raise MalformedField
    signature = Signature.decode(suite, raw)
    return Seal(as_uint(epoch, 32), as_uint(view), as_bytes(root, 32), signature)


def _pack_want(suite: Suite, m: WantNonces) -> list[Any]:
    return [m.epoch]


def _want(suite: Suite, value: Any) -> WantNonces:
    return WantNonces(as_uint(as_list(value, 1, 1)[0], 32))


_Codec = tuple[int, type, Callable[[Suite, Any], list[Any]], Callable[[Suite, Any], SigningMessage]]
_CODECS: tuple[_Codec, ...] = (
    (32, Nonces, _pack_nonces, _nonces),
    (33, SignRequest, _pack_request, _request),
    (34, Share, _pack_share, _share),
    (35, SigningRefusal, _pack_refusal, _refusal),
    (36, WantNonces, _pack_want, _want),
    (37, Seal, _pack_seal, _seal),
)
_BY_TYPE = {kind: (tag, pack) for tag, kind, pack, _ in _CODECS}
_BY_TAG = {tag: unpack for tag, _, _, unpack in _CODECS}


def encode(suite: Suite, message: SigningMessage) -> bytes:
    """Return the canonical encoding of a message."""
    tag, pack = _BY_TYPE[type(message)]
    return bytes(msgpack.packb([VERSION, tag, *pack(suite, message)]))


def decode(suite: Suite, raw: bytes, culprit: str = "peer") -> SigningMessage:
    """Return the message these bytes encode.

    Raises:
        RemoteFault: OVERSIZE or MALFORMED.
    """
    if len(raw) > MAX_FRAME:
        raise RemoteFault(culprit, Reason.OVERSIZE, f"{len(raw)} bytes")
    try:
        value = msgpack.unpackb(raw, raw=False, max_map_len=0, max_ext_len=0)
        if msgpack.packb(value) != raw or type(value) is not list or value[:1] != [VERSION]:
            raise MalformedField
        if len(value) < 2 or type(value[1]) is not int or value[1] not in _BY_TAG:
            raise MalformedField
        return _BY_TAG[value[1]](suite, value[2:])
    except (MalformedField, ValueError, TypeError, OverflowError, msgpack.UnpackException) as error:
        raise RemoteFault(culprit, Reason.MALFORMED, f"{len(raw)} bytes") from error
