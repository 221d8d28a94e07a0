"""Replay a flight record through the core and check that the effects are identical.

A flight record (`p2p.consensus.recorder`) logs the inputs of the consensus state machine (the
core), the answers to its queries, and a hash of the effects that it returned.

record ─► inputs ─► core ─► effects, compared with the recorded hash
             answers ─┘ in recorded order, or `ReplayMismatch`
"""

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any, BinaryIO, Never

from keeper.common.errors import StoreError
from p2p.consensus.application import Candidate, NotYet, Proposed, Verdict
from p2p.consensus.core import Consensus
from p2p.consensus.effect_digest import effects_digest, repr_digest
from p2p.consensus.effects import Effect
from p2p.consensus.inputs import Input
from p2p.consensus.record_format import (
    LogAnswers,
    entries,
    read_header,
    read_input,
    read_verdict,
)
from p2p.consensus.signing import Ecdsa, SignatureVerifier
from p2p.consensus.wal import Record


class ReplayMismatch(Exception):
    """The replay differs from the record: another program, or a core that is not deterministic."""


class _Playback(LogAnswers):
    """The application, the log and the signer of a replay: answers in recorded order."""

    def __init__(self, address: bytes, scheme: SignatureVerifier) -> None:
        self.address, self._scheme = address, scheme
        self.answers: list[tuple[str, Any]] = []

    def _answer(self, query: str, run_query: Callable[[], Any] | None = None) -> Any:
        if not self.answers or self.answers[0][0] != query:
            recorded = self.answers[0][0] if self.answers else "nothing"
            raise ReplayMismatch(f"the core asks for {query}, the record holds {recorded}")
        return self.answers.pop(0)[1]

    def _inner(self) -> Never:
        raise ReplayMismatch("the core asks its log for something that no record holds")

    def write(self, records: Sequence[Record]) -> None:
        pass  # a replay changes nothing on disk

    def sign(self, digest: bytes) -> bytes:
        signature = _bytes(self._answer("sign"))
        if not self._scheme.verify(digest, signature, self.address):
            raise ReplayMismatch("the core signs another message than the record's")
        return signature

    def verify(self, digest: bytes, signature: bytes, address: bytes) -> bool:
        return self._scheme.verify(digest, signature, address)

    def propose(self, candidate: Candidate) -> Proposed | NotYet | None:
        payload = self._answer("propose")
        if isinstance(payload, str):
            return NotYet(payload)
        return None if payload is None else Proposed(_bytes(payload), _bytes(self._answer("root")))

    def validate(self, candidate: Candidate) -> Verdict:
        return read_verdict(self._answer("validate"))

    def adopt(self, digest: bytes, candidate: Candidate) -> None:
        pass


def _bytes(value: Any) -> bytes:
    if not isinstance(value, bytes):
        raise StoreError("the record is damaged: expected bytes")
    return value


def replay(
    file: BinaryIO, where: str = "record", scheme: SignatureVerifier | None = None
) -> Iterator[tuple[float, Input, tuple[Effect, ...]]]:
    """Yield (now, input, effects) of a record, each compared with what was recorded.

    `where` names the file in errors, and `scheme` verifies signatures (ECDSA by default).

    Raises:
        ReplayMismatch: the core behaves differently from the record.
        StoreError: the file is damaged or is not a flight record.
    """
    reader = entries(file, where)
    committee, me, timing, epoch_start = read_header(next(reader, []))
    playback = _Playback(committee.members[me].address, scheme or Ecdsa())
    core = Consensus(committee, me, playback, playback, playback, timing, epoch_start)
    pending: tuple[float, Input] | None = None
    for entry in reader:
        match entry:
            case ["in", int() | float() as now, *rest] if math.isfinite(now):
                pending, playback.answers = (now, read_input(rest, committee)), []
            case ["ans", str() as query, value]:
                playback.answers.append((query, value))
            case ["effects" | "out" as kind, bytes() as digest] if pending is not None:
                now, core_input = pending
                effects = core.step(core_input, now)
                # Release 0.1.0 wrote "out" entries, with a hash of the effects' `repr`.
                digest_of = repr_digest if kind == "out" else effects_digest
                if playback.answers or digest_of(effects) != digest:
                    raise ReplayMismatch(
                        f"at {now:.6f}: {type(core_input).__name__} has other effects"
                    )
                pending = None
                yield now, core_input, effects
            case _:
                raise StoreError(f"the record holds an unknown entry {entry[:1]}", where=where)
