"""Select the members of the next committee from the bonds at the cut.

A rotation is limited to the change that consensus tolerates: a quorum of the old members stays, and
the newcomers number at most the new committee's f, the number of Byzantine members that it
tolerates. Only keepers on the list of members (approvals.py) are selected.
"""

from collections.abc import Collection, Mapping, Sequence

from keeper.contracts.records.committee import (
    bonded,
    departing,
    unique_by_peer_id,
)
from keeper.snapshot.decisions import Context
from p2p.consensus.quorum import faults, quorum
from p2p.types import Member


def next_members(
    context: Context,
    excluded: frozenset[bytes],
    selected: Sequence[Member] = (),
    *,
    renew: bool = False,
) -> tuple[Member, ...]:
    """Return the committee that the bonds at the cut select; empty if it is the current one.

    Args:
        context: the view being decided.
        excluded: keepers that must not be seated.
        selected: members that are already selected, with their peer ids at that time. A larger bond
            or a changed peer id no longer takes these seats. Otherwise rivals, or one keeper
            that claims others' peer ids in turn, could prevent every rotation.
        renew: return the current committee too, if it is selected again.
    """
    network, old = context.network, context.members
    if network.hub not in context.tables:
        return ()
    selected_peers = {member.address: member.peer_id for member in selected}
    posted, least = bonded(network, context.tables), _least_bond(context)
    listed = context.approvals.members
    bonds = {one: bond for one, bond in posted.items() if one in listed and bond[0] >= least}
    eligible = {
        keeper: (stake, selected_peers.get(keeper, peer))
        for keeper, (stake, peer) in bonds.items()
        if keeper not in excluded
    }
    # More members can leave at once than one change may replace. As few of them as possible
    # then stay for another epoch.
    may_stay = any(member not in bonds for member in old)
    leaving = departing(network, context.tables, old) if may_stay else {}
    # A member that is no longer on the list, or has lost its bond, is replaced in the same way.
    leaving |= {one: posted[one] for one in old if one in posted and one not in bonds}
    reserve = sorted(
        leaving.keys() - excluded,
        key=lambda keeper: (keeper not in selected_peers, -leaving[keeper][0], keeper),
    )
    while not (members := _safe_committee(context, eligible, selected_peers)) and reserve:
        keeper = reserve.pop(0)
        eligible[keeper] = 0, selected_peers.get(keeper, leaving[keeper][1])
    same = [member.address for member in members] == sorted(old)
    return () if same and not renew else members


def _least_bond(context: Context) -> int:
    """Return the bond that any seat needs, in wei. Other keepers' bonds cannot raise it."""
    rules = context.parameters.competition
    return max(1, rules.lock_minimum * rules.bond_per_unit)


def _safe_committee(
    context: Context, eligible: Mapping[bytes, tuple[int, bytes]], selected: Collection[bytes]
) -> tuple[Member, ...]:
    """Return the best committee of these (stake, peer id) that is a safe change; empty if none."""
    network, old = context.network, context.members
    candidates = unique_by_peer_id(eligible, selected, old)

    def rank(keeper: bytes) -> tuple[bool, int, bool, bytes]:
        return (keeper not in selected, -candidates[keeper][0], keeper not in old, keeper)

    staying = [keeper for keeper in old if keeper in candidates]
    newcomers = sorted((keeper for keeper in candidates if keeper not in old), key=rank)
    # A large reduction in seats is spread over several epochs.
    limit = max(context.parameters.rotation.seats, network.committee_size, quorum(len(old)))
    for joining in range(min(len(newcomers), limit), -1, -1):
        seats = sorted([*staying, *newcomers[:joining]], key=rank)[:limit]
        if len(seats) >= network.committee_size and _is_safe_change(old, seats):
            return tuple(Member(keeper, candidates[keeper][1]) for keeper in sorted(seats))
    return ()


def _is_safe_change(old: Sequence[bytes], seats: Sequence[bytes]) -> bool:
    """Return whether a quorum stays and consensus is safe even if all newcomers are Byzantine."""
    staying = len(set(old) & set(seats))
    return staying >= quorum(len(old)) and len(seats) - staying <= faults(len(seats))
