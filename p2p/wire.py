"""Encode and strictly decode consensus messages as canonical msgpack, with size limits.

    frame body = [version, tag, field, field, …]      nested values are arrays without a header

Canonical means that each value has one encoding. Input that does not re-encode to the same bytes is
rejected, so a hash of the bytes identifies the value. Golden files pin each message's bytes.

`p2p.types` describes the messages. `Need` requests the messages of one view, and `Sync` requests a
`History` of finalized blocks.
"""

from collections.abc import Callable, Sequence
from typing import Any

import msgpack

from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.memoize import memoize_by_identity
from keeper.common.reasons import Reason
from p2p.fields import MalformedField, as_bytes, as_list, as_uint
from p2p.types import (
    VERSION,
    Certificate,
    Heartbeat,
    History,
    Kind,
    Message,
    Need,
    Proposal,
    SignedObservation,
    Sync,
    Vote,
    block_digest,
)

MAX_FRAME = 512 * 1024
"""Maximum message size. It fits a proposal of a committee of 31: the largest payload, the
certificates, and a quorum of observations (members' reports of chain heads and prices). An honest
observation takes 8 KiB in a market crash. Most messages are far smaller.
"""
MAX_PAYLOAD = 256 * 1024
"""Maximum payload of a proposal: all decisions possible in one view, plus the revealed bids."""
MAX_BODY = 16 * 1024
"""Bytes of an observation's body."""
MAX_MEMBERS = 256
"""Members of a committee that the format can name (bitmap of 32 bytes, as on chain)."""
MAX_CERTIFICATES = 17
"""Certificates in a proposal: the parent's and the newest 16 skipped views'."""
MAX_BLOCKS = 64
"""Blocks in one history answer."""
MAX_HEADS = 64
"""Chains in a heartbeat."""
DIGEST_CACHE_SIZE = 16
"""Size of the block digest cache. One view needs the digest about a dozen times."""
VIEW_BITS = 63
"""Bits of a view number, limited by the database's integers. Higher views are invalid."""
SMALL_FRAME = 1024
"""Upper bound on the encoded size of a vote, need, sync or heartbeat."""


def _bytes_up_to(value: Any, limit: int) -> bytes:
    if type(value) is not bytes or len(value) > limit:
        raise MalformedField
    return value


def _fields(value: Any, count: int) -> list[Any]:
    if type(value) is not list or len(value) != count:
        raise MalformedField
    return value


def _pack_observation(o: SignedObservation) -> list[Any]:
    # The Merkle roots of the chain heads and of the prices, and a hash of the whole content.
    roots = [o.heads_root, o.prices_root, o.rest_root]
    return [o.epoch, o.config, o.tick, *roots, o.body, o.signer, o.signature]


def _observation(value: Any) -> SignedObservation:
    epoch, config, tick, heads, prices, rest, body, signer, signature = _fields(value, 9)
    return SignedObservation(
        as_uint(epoch, 32),
        as_bytes(config, 32),
        as_uint(tick, 64),
        as_bytes(heads, 32),
        as_bytes(prices, 32),
        as_bytes(rest, 32),
        _bytes_up_to(body, MAX_BODY),
        as_uint(signer, 8),
        as_bytes(signature, 64),
    )


def _pack_vote(v: Vote) -> list[Any]:
    return [v.epoch, int(v.kind), v.view, v.digest, v.signer, v.signature]


def _kind(value: Any) -> Kind:
    if type(value) is not int or value not in (1, 2, 3):
        raise MalformedField
    return Kind(value)


def _digest(kind: Kind, value: Any) -> bytes:
    digest = as_bytes(value, 32)
    # A nullify vote ends a view without a block, so only its digest is zero.
    if (kind is Kind.NULLIFY) != (digest == bytes(32)):
        raise MalformedField
    return digest


def _view(value: Any) -> int:
    if as_uint(value, VIEW_BITS) == 0:
        raise MalformedField
    return int(value)


def _vote(value: Any) -> Vote:
    epoch, kind_number, view, digest, signer, signature = _fields(value, 6)
    kind = _kind(kind_number)
    return Vote(
        as_uint(epoch, 32),
        kind,
        _view(view),
        _digest(kind, digest),
        as_uint(signer, 8),
        as_bytes(signature, 64),
    )


def _pack_certificate(c: Certificate) -> list[Any]:
    bitmap = c.bitmap.to_bytes((c.bitmap.bit_length() + 7) // 8, "big")
    return [c.epoch, int(c.kind), c.view, c.digest, bitmap, list(c.signatures)]


def _certificate(value: Any) -> Certificate:
    epoch, kind_number, view, digest, bitmap, signatures = _fields(value, 6)
    kind = _kind(kind_number)
    raw = _bytes_up_to(bitmap, MAX_MEMBERS // 8)
    if raw[:1] == b"\0":
        raise MalformedField
    bits = int.from_bytes(raw, "big")
    signed = tuple(as_bytes(signature, 64) for signature in as_list(signatures, 0, MAX_MEMBERS))
    if bits.bit_count() != len(signed):
        raise MalformedField
    return Certificate(as_uint(epoch, 32), kind, _view(view), _digest(kind, digest), bits, signed)


def _pack_proposal(p: Proposal) -> list[Any]:
    observations = [_pack_observation(o) for o in p.observations]
    certificates = [_pack_certificate(c) for c in p.certificates]
    position = [p.epoch, p.view, p.parent_view, p.parent, p.tick]
    return [*position, p.payload, p.root, observations, certificates, p.signer, p.signature]


def _proposal(value: Any) -> Proposal:
    (
        epoch, view, parent_view, parent, tick, payload, root,
        observations, certificates, signer, signature,
    ) = _fields(value, 11)  # fmt: skip
    return Proposal(
        as_uint(epoch, 32),
        _view(view),
        as_uint(parent_view, 64),
        as_bytes(parent, 32),
        as_uint(tick, 64),
        _bytes_up_to(payload, MAX_PAYLOAD),
        as_bytes(root, 32),
        tuple(_observation(observation) for observation in as_list(observations, 0, MAX_MEMBERS)),
        tuple(
            _certificate(certificate) for certificate in as_list(certificates, 0, MAX_CERTIFICATES)
        ),
        as_uint(signer, 8),
        as_bytes(signature, 64),
    )


def _pack_history(h: History) -> list[Any]:
    return [[_pack_proposal(block) for block in h.blocks], _pack_certificate(h.certificate)]


def _history(value: Any) -> History:
    blocks, certificate = _fields(value, 2)
    return History(
        tuple(_proposal(block) for block in as_list(blocks, 0, MAX_BLOCKS)),
        _certificate(certificate),
    )


def _pack_heartbeat(h: Heartbeat) -> list[Any]:
    heads = [list(head) for head in h.heads]
    position = [h.view, h.final_view, h.final_digest]
    return [h.epoch, h.config, *position, heads, h.version, h.clock_ms]


def _heartbeat(value: Any) -> Heartbeat:
    epoch, config, view, final_view, final_digest, heads, version, clock_ms = _fields(value, 8)
    pairs = [_fields(head, 2) for head in as_list(heads, 0, MAX_HEADS)]
    return Heartbeat(
        as_uint(epoch, 32),
        as_bytes(config, 32),
        as_uint(view, 64),
        as_uint(final_view, 64),
        as_bytes(final_digest, 32),
        tuple((as_uint(chain, 64), as_uint(height, 64)) for chain, height in pairs),
        as_uint(version, 32),
        as_uint(clock_ms, 64),
    )


def _sync(value: Any) -> Sync:
    epoch, from_view = _fields(value, 2)
    return Sync(as_uint(epoch, 32), as_uint(from_view, VIEW_BITS))


_Codec = tuple[int, type, int, Callable[[Any], list[Any]], Callable[[Any], Message]]
_CODECS: tuple[_Codec, ...] = (
    # tag, type, largest frame, pack, unpack
    (1, SignedObservation, MAX_BODY + SMALL_FRAME, _pack_observation, _observation),
    (2, Vote, SMALL_FRAME, _pack_vote, _vote),
    # msgpack encodes a 64-byte signature in 66 bytes
    (3, Certificate, MAX_MEMBERS * 66 + SMALL_FRAME, _pack_certificate, _certificate),
    (4, Proposal, MAX_FRAME, _pack_proposal, _proposal),
    (5, Need, SMALL_FRAME, lambda m: [m.view], lambda v: Need(_view(_fields(v, 1)[0]))),
    (
        6,
        Sync,
        SMALL_FRAME,
        lambda m: [m.epoch, m.from_view],
        _sync,
    ),
    (7, History, MAX_FRAME, _pack_history, _history),
    (8, Heartbeat, 2 * SMALL_FRAME, _pack_heartbeat, _heartbeat),
)
_BY_TYPE = {codec[1]: codec for codec in _CODECS}
_BY_TAG = {codec[0]: codec for codec in _CODECS}


def encode(message: Message) -> bytes:
    """Return the canonical encoding of a message.

    Raises:
        ValueError: it is larger than its kind may be.
    """
    tag, kind, limit, pack, _ = _BY_TYPE[type(message)]
    raw: bytes = msgpack.packb([VERSION, tag, *pack(message)])
    if len(raw) > limit:
        raise ValueError(f"a {kind.__name__} of {len(raw)} bytes is over its limit of {limit}")
    return raw


def fits(proposal: Proposal) -> bool:
    """Return whether a proposal is within the size limits."""
    try:
        return len(proposal.payload) <= MAX_PAYLOAD and len(encode(proposal)) <= MAX_FRAME
    except ValueError:
        return False


def decode(raw: bytes, culprit: str = "peer") -> Message:
    """Return the message in untrusted bytes.

    Raises:
        RemoteFault: OVERSIZE or MALFORMED; it names the `culprit`.
    """
    if len(raw) > MAX_FRAME:
        raise RemoteFault(culprit, Reason.OVERSIZE, f"{len(raw)} bytes")
    try:
        value = _unpack(raw)
        if type(value) is not list or len(value) < 3 or value[0] != VERSION:
            raise MalformedField
        codec = _BY_TAG.get(value[1]) if type(value[1]) is int else None
        if codec is None:
            raise MalformedField
        _, kind, limit, _, unpack = codec
        if len(raw) > limit:
            raise RemoteFault(culprit, Reason.OVERSIZE, f"{kind.__name__} of {len(raw)} bytes")
        message = unpack(value[2:])
    except MalformedField as error:
        raise RemoteFault(culprit, Reason.MALFORMED, f"{len(raw)} bytes") from error
    return message


def _unpack(raw: bytes) -> Any:
    try:
        value = msgpack.unpackb(
            raw, raw=False, use_list=True, strict_map_key=True, max_map_len=0, max_ext_len=0
        )
        canonical = msgpack.packb(value) == raw
    except (ValueError, TypeError, OverflowError, RecursionError, msgpack.UnpackException) as error:
        raise MalformedField from error
    if not canonical:
        raise MalformedField
    return value


def body_hash(payload: bytes, observations: Sequence[SignedObservation]) -> bytes:
    """Return keccak of the canonical msgpack of [payload, [observation, …]]."""
    packed: bytes = msgpack.packb([payload, [_pack_observation(o) for o in observations]])
    return keccak(packed)


def _digest_of(proposal: Proposal) -> bytes:
    return block_digest(
        proposal.parent_view,
        proposal.parent,
        proposal.tick,
        body_hash(proposal.payload, proposal.observations),
        proposal.root,
    )


digest_of = memoize_by_identity(_digest_of, DIGEST_CACHE_SIZE)
"""Return the digest that a proposal's votes sign."""
