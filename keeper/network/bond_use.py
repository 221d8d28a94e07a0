"""Compute each keeper's free bond and the expected ends of its locks, for policies and pages."""

from collections import Counter, defaultdict
from collections.abc import Mapping

from msgspec.structs import replace

from keeper.common.units import ceil_div
from keeper.contracts.records.bonds import BondRecord
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.waits import expected_waits
from keeper.snapshot.competition.bond import free_bonds_in
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.types import Snapshot
from policies import api

HANDLING_S = 3
"""The least time to mine an execution, and to agree on its block once that is final."""
MAX_LOCKS = 64
"""The locks listed for one keeper. A backlog has thousands, and each view is sent and recorded."""


def bonds_at(
    network: NetworkSpec,
    parameters: Parameters,
    snapshot: Snapshot,
    records: Mapping[bytes, BondRecord],
) -> dict[bytes, api.Bond]:
    """Return the bonds that compete after a final view, by keeper, the largest free one first."""
    state = auctions_in(snapshot.state.rules)
    other_locks = Counter(state.orders.locks()) + Counter(state.standby.roster.locks)
    for miss in state.standby.misses:
        other_locks[miss.duty.keeper] += miss.duty.lock
    charges = (*state.charges, *(sealed.charge for sealed in state.in_flight))
    free = free_bonds_in(records, (), state.awards, charges, other_locks).free
    wei_per_uusd = parameters.competition.bond_per_unit
    waits = expected_waits(network, parameters)
    now_ms = network.genesis_time_ms + snapshot.header.tick * network.tick_ms
    locks = defaultdict[bytes, list[api.BondLock]](list)
    for award in state.awards:
        start_ms = 1000 * award.start
        if not network.contracts.counts_seconds:  # `start` is a block number
            start_ms = now_ms - (snapshot.header.view - award.task.view) * network.tick_ms
        until_ms = start_ms + 1000 * (waits[award.task.target.chain].final_s + HANDLING_S)
        amount = ceil_div(award.lock, wei_per_uusd)
        locks[award.ranks[0]].append(api.BondLock(amount=amount, until_ms=until_ms))
    return {
        keeper: api.Bond(
            keeper=keeper,
            total=records[keeper].amount // wei_per_uusd,
            free=free[keeper] // wei_per_uusd,
            locks=_merged(locks[keeper]),
        )
        for keeper in sorted(free, key=lambda keeper: (-free[keeper], keeper))
    }


def _merged(locks: list[api.BondLock]) -> tuple[api.BondLock, ...]:
    """Sort locks by their ends, and join neighbours until at most `MAX_LOCKS` are left."""
    ordered = sorted(locks, key=lambda lock: lock.until_ms)
    size = max(1, ceil_div(len(ordered), MAX_LOCKS))
    groups = (ordered[first : first + size] for first in range(0, len(ordered), size))
    return tuple(
        api.BondLock(amount=sum(lock.amount for lock in group), until_ms=group[-1].until_ms)
        for group in groups
    )


def with_bonds(
    view: api.MarketView,
    network: NetworkSpec,
    parameters: Parameters,
    bonds: Mapping[bytes, api.Bond],
    keeper: bytes,
) -> api.MarketView:
    """Return a keeper's view with the bonds. `lock_ms` is that of the slowest chain with a task."""
    waits = expected_waits(network, parameters)
    chains = {task.chain for task in view.tasks}
    final_s = max((wait.final_s for chain, wait in waits.items() if chain in chains), default=0)
    lock_s = parameters.competition.start_blocks + final_s + HANDLING_S
    rivals = tuple(bond for bond in bonds.values() if bond.keeper != keeper)
    return replace(
        view,
        bond=bonds.get(keeper),
        rival_bonds=rivals[: api.MAX_RIVAL_BONDS],
        lock_ms=1000 * lock_s,
    )
