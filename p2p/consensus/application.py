"""The interface through which consensus creates and validates block payloads.

    leader     propose(candidate) ──▶ Proposed(payload, root) │ NotYet (still computing)
    validator  validate(candidate) ─▶ Valid(root) │ Wrong(reason) │ NotYet(missing)
    both       adopt(digest, …): the block can be a parent from now on

A payload is a pure function of the parent's state and the attached signed observations, so a
validator recomputes it and compares bytes. The first block's parent is the hash of the committee.
The caller is the consensus state machine (the core).
"""

from dataclasses import dataclass
from typing import Protocol

from keeper.common.reasons import Reason
from p2p.types import Proposal, SignedObservation


@dataclass(frozen=True, slots=True)
class Candidate:
    """A block as its application sees it.

    Args:
        parent: the digest of the parent block.
        view: the view in which the block is proposed.
        tick: the tick of its observations.
        observations: the signed observations, in ascending order of signer.
        payload: the derived result; empty when it is still to be proposed.
    """

    parent: bytes
    view: int
    tick: int
    observations: tuple[SignedObservation, ...]
    payload: bytes = b""


def candidate_of(block: Proposal) -> Candidate:
    """Return the part of a block that the application uses."""
    return Candidate(block.parent, block.view, block.tick, block.observations, block.payload)


@dataclass(frozen=True, slots=True)
class Proposed:
    """A payload that a leader made, and the 32-byte Merkle root of its decisions."""

    payload: bytes
    root: bytes


@dataclass(frozen=True, slots=True)
class Valid:
    """The payload follows from the parent and the observations, and commits to `root`."""

    root: bytes


@dataclass(frozen=True, slots=True)
class Wrong:
    """The payload is provably invalid; `detail` names the field."""

    reason: Reason
    detail: str = ""


@dataclass(frozen=True, slots=True)
class NotYet:
    """No result yet. `missing` names the awaited data, or is empty during a computation."""

    missing: str


Verdict = Valid | Wrong | NotYet


class Application(Protocol):
    """Creates and validates payloads. It is deterministic, and only `adopt` has side effects."""

    def propose(self, candidate: Candidate) -> Proposed | NotYet | None:
        """Return the payload that follows the parent, or None if this keeper cannot derive it.

        After `NotYet`, the core repeats the call with the same candidate, not one of a newer tick.
        """

    def validate(self, candidate: Candidate) -> Verdict:
        """Validate another keeper's payload."""

    def adopt(self, digest: bytes, candidate: Candidate) -> None:
        """Remember the state after this block under `digest`, for children to build on.

        The core calls this for each block that it validated or that a quorum voted for, parents
        first. It repeats the call on each retry until the block is final, because a derivation that
        failed earlier may now succeed. An adopted block does not always become final.
        """


def safe_validate(application: Application, candidate: Candidate) -> Verdict:
    """Return the application's verdict, treating an exception as an invalid payload."""
    try:
        return application.validate(candidate)
    except Exception as error:  # noqa: BLE001 - a peer's block must cost at most one view
        return Wrong(Reason.MALFORMED, f"validate raised {type(error).__name__}: {error}")
