"""A flight recorder: every input of the core with everything the core asked, append-only.

    driver ─► RecordedAgreement ─► core ─► Recording{Application, Log, Signer} ─► the real ones
                    └─ inputs, effects ──► Recorder ◄── answers ──┘

The same calls as the core has, so any driver of the core drives it. No secret is in the file: of
the signer only its signatures. The form of the file is in `p2p.consensus.record_format`.
"""

from collections.abc import Callable, Sequence
from typing import Any, BinaryIO

from p2p.consensus.application import (
    Application,
    Candidate,
    NotYet,
    Proposed,
    Verdict,
    judge,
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
        begins: Start = Start(),  # noqa: B008 - frozen
    ) -> None:
        self._file = file
        self._write(pack_header(committee, me, timing, begins))

    def _write(self, raw: bytes) -> None:
        self._file.write(raw)
        self._file.flush()

    def input(self, happened: Input, now: float) -> None:
        """Note an input before the core gets it."""
        self._write(pack_entry("in", now, *pack_input(happened)))

    def answer(self, question: str, value: Any) -> None:
        """Note what the core was told while it handled the input."""
        self._write(pack_entry("ans", question, value))

    def output(self, effects: Sequence[Effect]) -> None:
        """Note what came out."""
        self._write(pack_entry("effects", effects_digest(effects)))


class RecordingApplication:
    """An application whose answers are recorded."""

    def __init__(self, inner: Application, recorder: FlightRecorder) -> None:
        self._inner, self._recorder = inner, recorder

    def propose(self, candidate: Candidate) -> Proposed | NotYet | None:
        """Return the inner answer."""
        made = self._inner.propose(candidate)
        if isinstance(made, Proposed):
            self._recorder.answer("propose", made.payload)
            self._recorder.answer("root", made.root)
        else:
            self._recorder.answer("propose", None if made is None else made.missing)
        return made

    def validate(self, candidate: Candidate) -> Verdict:
        """Return the inner answer."""
        verdict = judge(self._inner, candidate)
        self._recorder.answer("validate", pack_verdict(verdict))
        return verdict

    def adopt(self, digest: bytes, candidate: Candidate) -> None:
        """Pass on; there is no answer."""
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

    def _told(self, question: str, ask: Callable[[], Any]) -> Any:
        value = ask()
        self._recorder.answer(question, value)
        return value


class RecordedConsensus(Consensus):
    """The core with a recorder around it; any driver of the core drives it."""

    def __init__(
        self,
        committee: Committee,
        me: int,
        signer: VoteSigner,
        application: Application,
        log: VoteLog,
        timing: Timing,
        begins: Start,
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
            begins,
        )

    def step(self, happened: Input, now: float) -> tuple[Effect, ...]:
        """Record what happened, what the core asked, and what came out."""
        self._recorder.input(happened, now)
        effects = super().step(happened, now)
        self._recorder.output(effects)
        return effects
