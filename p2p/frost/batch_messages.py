"""The messages of batch signing and their canonical msgpack encoding.

`p2p.frost.batch` signs all inputs of a Bitcoin transaction together. That is a job, and `name`
identifies it. t is the number of signers that a FROST signature needs.

    frame = [version, tag, epoch, name, attempt, …]        points are 66 bytes a pair, in one string

A value of these types is well formed: points are on the curve, scalars are canonical and counts are
bounded. The authenticated link identifies the sender.
"""

from dataclasses import dataclass
from typing import Any, Final

import msgpack

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from p2p.frost.group import SECP256K1_GROUP as GROUP
from p2p.frost.group import Element
from p2p.frost.keys import MAX_SIGNERS
from p2p.frost.suite import Identifier

VERSION: Final = 1
MAX_FRAME: Final = 320 * 1024
"""Enough for the largest message: a share request for 32 digests to 128 signers."""
_PAIR, _SCALAR = 2 * GROUP.element_size, GROUP.scalar_size

Points = tuple[tuple[Element, Element], ...]
"""FROST's two public nonce commitments (hiding, binding) for each digest of a job."""


@dataclass(frozen=True, slots=True)
class Ask:
    """Asks for a nonce for each digest of a job."""

    epoch: int
    name: bytes
    attempt: int


@dataclass(frozen=True, slots=True)
class Offer:
    """Nonce commitments that are valid for this attempt only."""

    epoch: int
    name: bytes
    attempt: int
    points: Points


@dataclass(frozen=True, slots=True)
class ShareRequest:
    """Asks t signers for their shares; entries ascend by identifier."""

    epoch: int
    name: bytes
    attempt: int
    entries: tuple[tuple[Identifier, Points], ...]


@dataclass(frozen=True, slots=True)
class Shares:
    """A signature share for each digest."""

    epoch: int
    name: bytes
    attempt: int
    z: tuple[int, ...]


BatchMessage = Ask | Offer | ShareRequest | Shares
_TAGS: Final = {Ask: 1, Offer: 2, ShareRequest: 3, Shares: 4}


def _pack_points(points: Points) -> bytes:
    return b"".join([hiding.raw + binding.raw for hiding, binding in points])


def _points(raw: bytes) -> Points:
    pairs = [raw[at : at + _PAIR] for at in range(0, len(raw), _PAIR)]
    half = GROUP.element_size
    return tuple([(GROUP.decode(pair[:half]), GROUP.decode(pair[half:])) for pair in pairs])


def encode(message: BatchMessage) -> bytes:
    """Return the canonical encoding of a message."""
    head = [VERSION, _TAGS[type(message)], message.epoch, message.name, message.attempt]
    rest: list[Any] = []
    match message:
        case Offer():
            rest = [_pack_points(message.points)]
        case ShareRequest():
            rest = [[[i, _pack_points(points)] for i, points in message.entries]]
        case Shares():
            rest = [b"".join([GROUP.encode_scalar(z) for z in message.z])]
        case Ask():
            pass
    return bytes(msgpack.packb(head + rest))


def decode(raw: bytes, culprit: str = "peer") -> BatchMessage:
    """Return the message these bytes encode.

    Raises:
        RemoteFault: OVERSIZE or MALFORMED.
    """
    if len(raw) > MAX_FRAME:
        raise RemoteFault(culprit, Reason.OVERSIZE, f"{len(raw)} bytes")
    try:
        version, tag, epoch, name, attempt, *rest = msgpack.unpackb(
            raw, raw=False, max_map_len=0, max_ext_len=0, max_array_len=MAX_SIGNERS
        )
        message = _message(tag, (epoch, name, attempt), rest)
        numbers = (version, epoch, attempt)
        is_valid = all(type(n) is int and 0 <= n < 1 << 32 for n in numbers)
        is_valid = is_valid and type(name) is bytes and len(name) == 32
        if version != VERSION or not is_valid or encode(message) != raw:
            raise ValueError("not canonical")
    except (ValueError, TypeError, OverflowError, msgpack.UnpackException) as error:
        raise RemoteFault(culprit, Reason.MALFORMED, f"{len(raw)} bytes") from error
    return message


def _message(tag: Any, header: tuple[int, bytes, int], rest: list[Any]) -> BatchMessage:
    match tag, rest:
        case 1, []:
            return Ask(*header)
        case 2, [bytes() as points]:
            return Offer(*header, _points(points))
        case 3, [list() as entries]:
            signer_points = tuple([(Identifier(i), _points(points)) for i, points in entries])
            order = [i for i, _ in signer_points]
            if any(type(i) is not int for i in order) or order != sorted(set(order)):
                raise ValueError("entries out of order")
            return ShareRequest(*header, signer_points)
        case 4, [bytes() as scalars]:
            parts = [scalars[at : at + _SCALAR] for at in range(0, len(scalars), _SCALAR)]
            return Shares(*header, tuple([GROUP.decode_scalar(part) for part in parts]))
        case _:
            raise ValueError("unknown message")
