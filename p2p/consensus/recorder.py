"""Record the consensus state machine's inputs and the results of its queries, for replay.

A driver feeds the state machine (the core) inputs and performs the effects that it returns. The
core queries its log, its signer and the application, which builds and validates payloads. `me` is
this keeper's index in the committee.

    driver ─► RecordedConsensus ─► core ─► Recording{Application, Log, Signer} ─► the real ones
                    └─ inputs, effects ──► Recorder ◄── answers ──┘

`RecordedConsensus` has the core's interface, so any driver can run it. The file contains signatures
but no secrets. `p2p.consensus.record_format` defines its format.
"""

from collections.abc import Callable, Sequence
from typing import Any, BinaryIO

from p2p.consensus.application import (
    Application,
    Candidate,
    NotYet,
    Proposed,
    Verdict,
    safe_validate,
)
from p2p.consensus.chain import Start
from p2p.consensus.core import Consensus
from p2p.consensus.effect_digest import effects_digest
from p2p.consensus.effects import Effect, Timing
from p2p.consensus.inputs import Input
from p2p.consensus.record_format import (
    LogAnswers,
    pack_entry,
    pack_header,
    pack_input,
    pack_verdict,
)
from p2p.consensus.signing import VoteSigner
from p2p.consensus.wal import VoteLog
from p2p.types import Committee


class FlightRecorder:
    """Writes one record; every entry is flushed to the operating system."""

    def __init__(
        self,
        file: BinaryIO,
        committee: Committee,
        me: int,
        timing: Timing,
        epoch_start: Start = Start(),  # noqa: B008 - frozen
    ) -> None:
        self._file = file
        self._write(pack_header(committee, me, timing, epoch_start))

    def _write(self, raw: bytes) -> None:
        self._file.write(raw)
        self._file.flush()

    def input(self, core_input: Input, now: float) -> None:
        """Record an input before the core handles it."""
        self._write(pack_entry("in", now, *pack_input(core_input)))

    def answer(self, query: str, value: Any) -> None:
        """Record the result of a query that the core made while it handled the input."""
        self._write(pack_entry("ans", query, value))

    def output(self, effects: Sequence[Effect]) -> None:
        """Record the digest of the effects."""
        self._write(pack_entry("effects", effects_digest(effects)))


class RecordingApplication:
    """An application whose answers are recorded."""

    def __init__(self, inner: Application, recorder: FlightRecorder) -> None:
        self._inner, self._recorder = inner, recorder

    def propose(self, candidate: Candidate) -> Proposed | NotYet | None:
        """Return the inner answer."""
        proposed = self._inner.propose(candidate)
        # `root` is the Merkle root of the payload's decisions; `missing` names the awaited data.
        if isinstance(proposed, Proposed):
            self._recorder.answer("propose", proposed.payload)
            self._recorder.answer("root", proposed.root)
        else:
            self._recorder.answer("propose", None if proposed is None else proposed.missing)
        return proposed

    def validate(self, candidate: Candidate) -> Verdict:
        """Return the inner answer."""
        verdict = safe_validate(self._inner, candidate)
        self._recorder.answer("validate", pack_verdict(verdict))
        return verdict

    def adopt(self, digest: bytes, candidate: Candidate) -> None:
        """Forward the call. There is no result to record."""
        self._inner.adopt(digest, candidate)


class RecordingSigner:
    """A signer whose signatures are recorded; checking is recomputed at replay."""

    def __init__(self, inner: VoteSigner, recorder: FlightRecorder) -> None:
        self._inner, self._recorder = inner, recorder

    @property
    def address(self) -> bytes:
        """Return the inner address."""
        return self._inner.address

    def sign(self, digest: bytes) -> bytes:
        """Return the inner signature."""
        signature = self._inner.sign(digest)
        self._recorder.answer("sign", signature)
        return signature

    def verify(self, digest: bytes, signature: bytes, address: bytes) -> bool:
        """Return the inner verdict."""
        return self._inner.verify(digest, signature, address)


class RecordingLog(LogAnswers):
    """A log whose answers are recorded."""

    def __init__(self, inner: VoteLog, recorder: FlightRecorder) -> None:
        self._log, self._recorder = inner, recorder

    def _inner(self) -> VoteLog:
        return self._log

    def _answer(self, query: str, run_query: Callable[[], Any]) -> Any:
        value = run_query()
        self._recorder.answer(query, value)
        return value


class RecordedConsensus(Consensus):
    """The consensus core with a flight recorder attached."""

    def __init__(
        self,
        committee: Committee,
        me: int,
        signer: VoteSigner,
        application: Application,
        log: VoteLog,
        timing: Timing,
        epoch_start: Start,
        recorder: FlightRecorder,
    ) -> None:
        self._recorder = recorder
        super().__init__(
            committee,
            me,
            RecordingSigner(signer, recorder),
            RecordingApplication(application, recorder),
            RecordingLog(log, recorder),
            timing,
            epoch_start,
        )

    def step(self, core_input: Input, now: float) -> tuple[Effect, ...]:
        """Record the input, the results of the core's queries, and the effects."""
        self._recorder.input(core_input, now)
        effects = super().step(core_input, now)
        self._recorder.output(effects)
        return effects
