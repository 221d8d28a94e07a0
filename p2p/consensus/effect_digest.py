"""Hash the consensus state machine's effects, so that a replay can be compared with a recording.

Effects are its outputs, such as messages to send. `keeper run --record` stores their digest after
each input, so the strings below are part of the file format.
"""

from collections.abc import Sequence
from typing import Any

import msgpack

from keeper.common.hashing import keccak
from p2p.consensus.effects import (
    EFFECT_CODES,
    Broadcast,
    Effect,
    Equivocated,
    Finalized,
    Jumped,
    Noted,
    Persist,
    Refused,
    Send,
)
from p2p.consensus.voting import Evidence
from p2p.consensus.wal import Final, OpenedLog, Record
from p2p.wire import encode


def effects_digest(effects: Sequence[Effect]) -> bytes:
    """Return a digest of codes and wire encodings, which no Python name or sentence affects."""
    rows = [[EFFECT_CODES[type(effect)], *_fields(effect)] for effect in effects]
    return keccak(bytes(msgpack.packb(rows)))


def repr_digest(effects: Sequence[Effect]) -> bytes:
    """Return the digest in recordings of release 0.1.0: of class names, fields and details."""
    return keccak(repr(tuple(effects)).encode())


def _fields(effect: Effect) -> list[Any]:
    match effect:
        case Persist(records):
            return [*map(_record, records)]
        case Broadcast(message):
            return [encode(message)]
        case Send(member, message):
            return [member, encode(message)]
        case Finalized(epoch, view, digest, parent, tick, root, payload, observations, certificate):
            messages = [*map(encode, observations), encode(certificate)]
            return [epoch, view, digest, parent, tick, root, payload, messages]
        case Jumped(from_view, view, digest):
            return [from_view, view, digest]
        case Equivocated(evidence):
            return [_record(evidence)]
        case Refused(member, reason):
            return [member, reason.value]
        case Noted(view, event, members):
            return [view, event, list(members)]


def _record(record: Record) -> list[Any]:
    match record:
        case OpenedLog(config):
            return ["opened", config]
        case Final(epoch, view, digest):
            return ["final", epoch, view, digest]
        case Evidence():
            return ["evidence", encode(record.first), encode(record.second)]
        case _:
            return ["message", encode(record)]
