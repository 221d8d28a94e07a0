"""What the agreement asks of whoever gives its blocks a meaning.

    leader     propose(candidate) ──▶ Proposed(payload, root) │ NotYet: it is at work on it
    validator  validate(candidate) ─▶ Valid(root) │ Wrong(reason) │ NotYet(missing)
    both       adopt(digest, …): the block is a possible parent from now on

Everything is a pure function of the parent's state and the attached signed observations; a
validator recomputes and compares bytes. The parent of the first block is the committee's `config`.
"""

from dataclasses import dataclass
from typing import Protocol

from keeper.common.reasons import Reason
from p2p.types import Proposal, SignedObservation


@dataclass(frozen=True, slots=True)
class Candidate:
    """A block as its application sees it.

    Args:
        parent: digest of the block it follows.
        view: in which it is proposed.
        tick: whose observations it rests on.
        observations: by ascending signer.
        payload: what follows from all this; empty while it is to be made.
    """

    parent: bytes
    view: int
    tick: int
    observations: tuple[SignedObservation, ...]
    payload: bytes = b""


def candidate_of(block: Proposal) -> Candidate:
    """Return what an application needs of a block."""
    return Candidate(block.parent, block.view, block.tick, block.observations, block.payload)


@dataclass(frozen=True, slots=True)
class Proposed:
    """A payload that a leader made, and the 32-byte root that it commits to."""

    payload: bytes
    root: bytes


@dataclass(frozen=True, slots=True)
class Valid:
    """The payload follows from the parent and the observations, and commits to `root`."""

    root: bytes


@dataclass(frozen=True, slots=True)
class Wrong:
    """The payload provably does not follow; `detail` names the field."""

    reason: Reason
    detail: str = ""


@dataclass(frozen=True, slots=True)
class NotYet:
    """This keeper cannot tell yet; `missing` says what it waits for: nothing while it works."""

    missing: str


Verdict = Valid | Wrong | NotYet


class Application(Protocol):
    """Gives blocks their meaning; deterministic, and without side effects but `adopt`."""

    def propose(self, candidate: Candidate) -> Proposed | NotYet | None:
        """Return what follows the parent, or None if that cannot be told here.

        While it is worked on, the same candidate is asked for again, not one of a newer tick.
        """
        ...

    def validate(self, candidate: Candidate) -> Verdict:
        """Judge another keeper's payload."""
        ...

    def adopt(self, digest: bytes, candidate: Candidate) -> None:
        """Remember the state after this block under `digest`, for children to build on.

        Called for each block that was validated here or that a quorum certified, parents first,
        and again at each retry until it is final: an application that could not derive the state
        then may be able to now. A block may be adopted that never becomes final.
        """
        ...


def judge(application: Application, candidate: Candidate) -> Verdict:
    """Return the application's verdict; one that fails over a peer's payload calls it wrong."""
    try:
        return application.validate(candidate)
    except Exception as error:  # noqa: BLE001 - around one peer's message: it must cost one view only
        return Wrong(Reason.MALFORMED, f"validate raised {type(error).__name__}: {error}")
