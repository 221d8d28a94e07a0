"""Count the approvals that members' observations carry.

    operator's command ─▶ subject in each observation ─▶ a quorum approves ─▶ carried
                                                         at most f still do ─▶ no longer carried

A subject has 32 bytes: the hash of a proposal (governance.py), a feed's `exclusion_scope`, or one
that this module makes. A view has only a quorum's observations, so the state keeps each member's
last approvals. A subject stays carried while more than f members approve it, so that no Byzantine
or restored member ends a pause or an exclusion. At most f members are Byzantine.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from keeper.common.units import ChainId
from keeper.settings.parameters.checks import MAX_ROWS
from keeper.snapshot.decisions import AttachedObservation
from p2p.consensus.quorum import faults, quorum

ByMember = Mapping[bytes, tuple[bytes, ...]]
"""A member's address → the subjects that it approves."""
_ADMISSION, _REMOVAL = b"admission".ljust(12, b"\0"), b"removal".ljust(12, b"\0")


def admission(keeper: bytes) -> bytes:
    """Return the subject that adds an operator's address to the list of members."""
    return _ADMISSION + keeper


def removal(keeper: bytes) -> bytes:
    """Return the subject that takes an operator's address off that list."""
    return _REMOVAL + keeper


def pause(chain: ChainId) -> bytes:
    """Return the subject that stops a chain's openings and withdrawals."""
    return b"pause".ljust(24, b"\0") + chain.to_bytes(8, "big")


def latest(
    before: ByMember, committee: Collection[bytes], observed: Iterable[AttachedObservation]
) -> ByMember:
    """Return the present members' approvals after a view's observations."""
    merged = {**before, **{one.address: one.body.approvals for one in observed}}
    return {member: merged[member] for member in sorted(committee) if merged.get(member)}


def carried(before: Collection[bytes], approved: ByMember, seats: int) -> tuple[bytes, ...]:
    """Return the subjects that are carried in a committee of this size, sorted."""
    counts = Counter(subject for subjects in approved.values() for subject in subjects)
    return tuple(
        subject
        for subject, count in sorted(counts.items())
        if count >= (faults(seats) + 1 if subject in before else quorum(seats))
    )


def changed_list(members: Sequence[bytes], subjects: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the list of members after the admissions and removals among these subjects."""
    listed = set(members)
    for subject in subjects:
        if subject.startswith(_ADMISSION) and len(listed) < MAX_ROWS:
            listed.add(subject.removeprefix(_ADMISSION))
        elif subject.startswith(_REMOVAL):
            listed.discard(subject.removeprefix(_REMOVAL))
    return tuple(sorted(listed))
