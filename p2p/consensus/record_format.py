"""The file format of a flight record: checksummed entries and their encodings.

A flight record logs every input of the consensus state machine (the core), so that a run can be
replayed. In its header, `me` is this member's index and `epoch_start` is the view and tick (time
step) at which the previous epoch ended. `p2p.consensus.inputs` describes the inputs: `Jump`
skips ahead to a peer's final blocks, and `Shown` sets the chain heads that heartbeats report.
`Close` ends the epoch at a view.

    file    = entry …            entry = length (4) ‖ crc32 (4) ‖ msgpack
    header  ["flowkeeper-record", 1, committee, me, timing, epoch_start]
    input   ["in", now, name, arguments…]
    answer  ["ans", query, value]          the result of a call to the application, log or signer
    output  ["effects", digest]            of the core's outputs; release 0.1.0 wrote ["out", …]

A truncated last entry, as left by a crash, is ignored, but a wrong checksum is an error. The file
is untrusted: any content that does not match this format raises `StoreError`.
"""

import math
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any, BinaryIO

import msgpack
from eth_abi.exceptions import EncodingError

from keeper.common.errors import RemoteFault, StoreError
from keeper.common.reasons import Reason
from p2p.consensus.application import NotYet, Valid, Verdict, Wrong
from p2p.consensus.chain import Start
from p2p.consensus.effects import Timing
from p2p.consensus.inputs import (
    Close,
    Input,
    Jump,
    Observed,
    Received,
    Resume,
    Retry,
    Shown,
    Started,
    Ticked,
)
from p2p.consensus.wal import Final, Record, Restored, VoteLog
from p2p.types import (
    Certificate,
    Committee,
    History,
    Kind,
    Member,
    Message,
    Proposal,
    SignedObservation,
    Vote,
)
from p2p.wire import MAX_FRAME, decode, encode

_MAGIC, _VERSION = "flowkeeper-record", 1
_OLD_MAX_STEPS, _MOST_STEPS = 8, 64
_MAX_ENTRY = 64 * MAX_FRAME
"""Bytes of an entry: the largest is what the log restored at start."""


# entries


def pack_entry(*entry: Any) -> bytes:
    """Return the bytes of one entry."""
    raw = bytes(msgpack.packb(list(entry)))
    return len(raw).to_bytes(4, "big") + zlib.crc32(raw).to_bytes(4, "big") + raw


def entries(file: BinaryIO, where: str = "record") -> Iterator[list[Any]]:
    """Yield the entries of a record.

    Raises:
        StoreError: an entry inside the file is damaged.
    """
    while len(head := file.read(8)) == 8:
        length, crc = int.from_bytes(head[:4], "big"), int.from_bytes(head[4:], "big")
        if length > _MAX_ENTRY:
            raise StoreError("the record is damaged: impossible length", where=where)
        raw = file.read(length)
        if len(raw) < length:
            return
        if zlib.crc32(raw) != crc:
            raise StoreError("the record is damaged: wrong checksum", where=where)
        yield _entry(raw, where)


def _entry(raw: bytes, where: str) -> list[Any]:
    try:
        value = msgpack.unpackb(raw, raw=False, use_list=True)
    except Exception as error:  # msgpack raises many exception types on malformed input
        raise StoreError(
            "the record is damaged: an entry is not valid msgpack", where=where
        ) from error
    if not isinstance(value, list) or not value:
        raise StoreError("the record is damaged: an entry is not a list", where=where)
    return value


# the header


def pack_header(committee: Committee, me: int, timing: Timing, epoch_start: Start) -> bytes:
    """Return the first entry."""
    members = [[member.address, member.peer_id] for member in committee.members]
    packed_committee = [committee.network, committee.epoch, members, committee.parameters_digest]
    durations = pack_timing(timing)
    start = [epoch_start.view, epoch_start.tick]
    return pack_entry(_MAGIC, _VERSION, packed_committee, me, durations, start)


def pack_timing(timing: Timing) -> list[float]:
    """Return the durations of a timing in the order of its fields."""
    return [
        timing.genesis, timing.tick_s, timing.bound_s, timing.grace_s, timing.skip_s,
        timing.heartbeat_s, timing.beat_s, timing.max_steps, timing.skips,
        *([timing.active_grace_s] if timing.active_grace_s or timing.rest_ticks > 1 else []),
        *([timing.rest_ticks] if timing.rest_ticks > 1 else []),
    ]  # fmt: skip


def _read_timing(values: list[Any]) -> Timing:
    """Return the timing of a header.

    It lacks `max_steps` up to 0.3.0, `skips` up to 0.4.0, an `active_grace_s` of 0, and
    a `rest_ticks` of 1.
    """
    seconds, steps = [float(value) for value in values[:7]], values[7:8] or [_OLD_MAX_STEPS]
    if values[8:9] not in ([], [False], [True]) or steps[0] not in range(_MOST_STEPS):
        raise ValueError("not a number of steps")
    timing = Timing(*seconds)  # type: ignore[arg-type]
    (active_grace_s,) = map(float, values[9:10] or [0.0])
    (rest_ticks,) = values[10:] or [1]
    if type(rest_ticks) is not int or rest_ticks < 1:
        raise ValueError("not a number of ticks")
    timing = replace(timing, rest_ticks=rest_ticks)
    skips = any(values[8:9])
    return replace(timing, max_steps=int(steps[0]), skips=skips, active_grace_s=active_grace_s)


def read_header(entry: list[Any]) -> tuple[Committee, int, Timing, Start]:
    """Return committee, member, timing and start of the epoch of a record.

    Raises:
        StoreError: this is not a flight record of this version.
    """
    match entry:
        case [magic, version, *_] if (magic, version) != (_MAGIC, _VERSION):
            pass
        case [
            _,
            _,
            [network, epoch, list() as rows, parameters],
            int() as me,
            list() as durations,
            [int() as view, int() as tick],
        ]:
            try:
                members = tuple(Member(address, peer) for address, peer in rows)
                committee = Committee(network, epoch, members, parameters)
                timing = _read_timing(durations)
            except (TypeError, ValueError, EncodingError) as error:
                raise StoreError("the record's header cannot be read") from error
            finite = all(map(math.isfinite, pack_timing(timing)))
            if 0 <= me < committee.size and finite and timing.tick_s > 0:
                return committee, me, timing, Start(view, tick)
        case _:
            pass
    raise StoreError("not a record of this version")


# inputs


def pack_input(core_input: Input) -> tuple[Any, ...]:
    """Return an input as msgpack-compatible values."""
    match core_input:
        case Received(member, message):
            return ("received", member, encode(message))
        case Observed(observation):
            return ("observed", encode(observation))
        case Jump(history):
            return ("jump", encode(history))
        case Close(view):
            return ("close", view)
        case Shown(heads):
            return ("shown", [list(head) for head in heads])
        case Started():
            return ("started",)
        case Ticked():
            return ("ticked",)
        case Retry():
            return ("retry",)
        case Resume():
            return ("resume",)


def read_input(value: list[Any], committee: Committee) -> Input:
    """Return an input.

    Raises:
        StoreError: the value is malformed.
    """
    match value:
        case ["received", int() as member, raw] if 0 <= member < committee.size:
            return Received(member, _decoded(raw))
        case ["observed", raw]:
            return Observed(_message(raw, SignedObservation))
        case ["jump", raw]:
            return Jump(_message(raw, History))
        case ["close", int() as view]:
            return Close(view)
        case ["shown", list() as heads]:
            return Shown(tuple(_head(head) for head in heads))
        case ["started"]:
            return Started()
        case ["ticked"]:
            return Ticked()
        case ["retry"]:
            return Retry()
        case ["resume"]:
            return Resume()
        case _:
            raise StoreError(f"the record holds an unknown input {value[:1]}")


def _head(value: Any) -> tuple[int, int]:
    match value:
        case [int() as chain, int() as height]:
            return chain, height
        case _:
            raise StoreError("the record holds a malformed chain head")


def pack_verdict(verdict: Verdict) -> list[Any]:
    """Return an application's verdict as msgpack-compatible values."""
    match verdict:
        case Valid(root):
            return ["valid", root]
        case Wrong(reason, detail):
            return ["wrong", reason.value, detail]
        case NotYet(missing):
            return ["not yet", missing]


def read_verdict(value: Any) -> Verdict:
    """Return a verdict.

    Raises:
        StoreError: the value is malformed.
    """
    match value:
        case ["valid", bytes() as root]:
            return Valid(root)
        case ["wrong", str() as reason, str() as detail] if reason in set(Reason):
            return Wrong(Reason(reason), detail)
        case ["not yet", str() as missing]:
            return NotYet(missing)
        case _:
            raise StoreError("the record holds an unknown verdict")


# results of log queries


class LogAnswers(ABC):
    """A log whose query results pass through `_answer`, which records or replays them."""

    @abstractmethod
    def _answer(self, query: str, run_query: Callable[[], Any]) -> Any: ...

    @abstractmethod
    def _inner(self) -> VoteLog: ...

    def write(self, records: Sequence[Record]) -> None:
        """Forward the records. There is no result to record."""
        self._inner().write(records)

    def restore(self, epoch: int, config: bytes) -> Restored:
        """Return the stored state of an epoch."""
        return _restored(
            self._answer("restore", lambda: _pack_restored(self._inner().restore(epoch, config)))
        )

    def proposal(self, epoch: int, view: int, digest: bytes) -> Proposal | None:
        """Return a block's body."""
        encoded = self._answer(
            "proposal", lambda: _pack_all([self._inner().proposal(epoch, view, digest)])
        )
        return next(iter(_messages(encoded, Proposal)), None)

    def certificate(self, epoch: int, kind: Kind, view: int) -> Certificate | None:
        """Return the certificate of a kind for a view."""
        encoded = self._answer(
            "certificate", lambda: _pack_all([self._inner().certificate(epoch, kind, view)])
        )
        return next(iter(_messages(encoded, Certificate)), None)

    def votes(self, epoch: int, view: int) -> tuple[Vote, ...]:
        """Return this keeper's own votes in a view."""
        encoded = self._answer("votes", lambda: _pack_all(self._inner().votes(epoch, view)))
        return _messages(encoded, Vote)

    def finals(self, epoch: int, from_view: int, limit: int) -> tuple[Final, ...]:
        """Return final blocks after a view, oldest first."""
        rows = self._answer(
            "finals",
            lambda: [[f.view, f.digest] for f in self._inner().finals(epoch, from_view, limit)],
        )
        if not isinstance(rows, list):
            raise StoreError("the record is damaged: expected a list of final blocks")
        return tuple(_final([epoch, *v] if isinstance(v, list) else v) for v in rows)

    def evidence(self) -> tuple[Any, ...]:
        """Return the inner log's evidence. The core never calls this."""
        return self._inner().evidence()


def _decoded(raw: Any) -> Message:
    try:
        return decode(raw)
    except (RemoteFault, TypeError) as error:
        raise StoreError("the record holds a message that does not decode") from error


def _message[MessageT: Message](raw: Any, kind: type[MessageT]) -> MessageT:
    message = _decoded(raw)
    if not isinstance(message, kind):
        raise StoreError(f"the record is damaged: expected a {kind.__name__}")
    return message


def _pack_all(messages: Sequence[Message | None]) -> list[bytes]:
    return [encode(message) for message in messages if message is not None]


def _messages[MessageT: Message](encoded: Any, kind: type[MessageT]) -> tuple[MessageT, ...]:
    if not isinstance(encoded, list):
        raise StoreError(f"the record is damaged: expected a list of {kind.__name__}")
    return tuple(_message(raw, kind) for raw in encoded)


def _final(value: Any) -> Final:
    match value:
        case [int() as epoch, int() as view, bytes() as digest]:
            return Final(epoch, view, digest)
        case _:
            raise StoreError("the record is damaged: expected a final block")


def _pack_restored(restored: Restored) -> list[Any]:
    final = restored.final and [restored.final.epoch, restored.final.view, restored.final.digest]
    messages = [
        _pack_all(restored.votes),
        _pack_all(restored.proposals),
        _pack_all(restored.certificates),
    ]
    # `opened` means that voting is safe: this keeper has no earlier votes that can still matter.
    return [restored.opened, *messages, final, restored.final_tick]


def _restored(value: Any) -> Restored:
    match value:
        case [bool() as opened, votes, proposals, certificates, final, int() as tick]:
            return Restored(
                opened,
                _messages(votes, Vote),
                _messages(proposals, Proposal),
                _messages(certificates, Certificate),
                None if final is None else _final(final),
                tick,
            )
        case _:
            raise StoreError("the record is damaged: expected the restored log state")
