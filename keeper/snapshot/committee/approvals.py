"""Count the approvals that members' observations carry, and keep the list of members.

    operator's command ─▶ subject in each observation ─▶ a quorum approves ─▶ carried
                                                         at most f still do ─▶ no longer carried

A subject has 32 bytes: the hash of a proposal (governance.py), a feed's `exclusion_scope`, or one
that this module makes. A view has only a quorum's observations, so the state keeps each member's
last approvals. A subject stays carried while more than f members approve it, so that no Byzantine
or restored member ends a pause or an exclusion. At most f members are Byzantine.

Bonds are refundable, so they must not buy seats. Only keepers on the list of members get one. The
list begins as the parameter `rotation.admitted`, or else as the committee, also in a network that
an earlier release left open. A quorum adds or removes a keeper, or adopts a proposal's list.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache

from keeper.common.storage.codec import Codec
from keeper.common.units import ChainId
from keeper.settings.parameters.checks import MAX_ROWS
from p2p.consensus.quorum import faults, quorum

STATE_KEY = "approvals"
ByMember = Mapping[bytes, tuple[bytes, ...]]
"""A member's address → the subjects that it approves."""
_ADMISSION, _REMOVAL = b"admission".ljust(12, b"\0"), b"removal".ljust(12, b"\0")


@dataclass(frozen=True, slots=True)
class Approvals:
    """The members' decisions in the agreed state.

    Args:
        members: the keepers that may have seats, sorted.
        approved: the subjects in each member's last observation, if there are any.
        carried: the subjects that are decided and still have enough approvals, sorted.
    """

    members: tuple[bytes, ...] = ()
    approved: ByMember = field(default_factory=dict)
    carried: tuple[bytes, ...] = ()

    def encode(self) -> bytes:
        """Return the bytes for the agreed state."""
        return _CODEC.encode(self)


_CODEC = Codec(Approvals, blank=Approvals())
_decode = lru_cache(maxsize=8)(_CODEC.decode)


def approvals_in(states: Mapping[str, bytes]) -> Approvals:
    """Return the approvals among the rules' states after a view."""
    return _decode(states.get(STATE_KEY, b""))


def admission(keeper: bytes) -> bytes:
    """Return the subject that adds an operator's address to the list of members."""
    return _ADMISSION + keeper


def removal(keeper: bytes) -> bytes:
    """Return the subject that takes an operator's address off that list."""
    return _REMOVAL + keeper


def pause(chain: ChainId) -> bytes:
    """Return the subject that stops a chain's openings and withdrawals."""
    return b"pause".ljust(24, b"\0") + chain.to_bytes(8, "big")


def advance(
    before: Approvals, first_list: Collection[bytes], committee: Collection[bytes], seen: ByMember
) -> Approvals:
    """Return the state after a view, given the approvals in each of its observations."""
    merged = {**before.approved, **seen}
    approved = {member: merged[member] for member in sorted(committee) if merged.get(member)}
    counts, seats = Counter(one for own in approved.values() for one in own), len(committee)
    carried = tuple(
        subject
        for subject, count in sorted(counts.items())
        if count >= (faults(seats) + 1 if subject in before.carried else quorum(seats))
    )
    newly_carried = (subject for subject in carried if subject not in before.carried)
    members = _changed_list(before.members or first_list or committee, newly_carried)
    return Approvals(members, approved, carried)


def _changed_list(members: Collection[bytes], subjects: Iterable[bytes]) -> tuple[bytes, ...]:
    listed = set(members)
    for subject in subjects:
        if subject.startswith(_ADMISSION) and len(listed) < MAX_ROWS:
            listed.add(subject.removeprefix(_ADMISSION))
        elif subject.startswith(_REMOVAL):
            listed.discard(subject.removeprefix(_REMOVAL))
    return tuple(sorted(listed))
