"""Divide a chain's cap on compensation among the owners that were missed together.

Misses are together if they were requested within the window of the earliest one. They wait until
every request of that time is filled or missed, so the order in which they become final is
irrelevant. Without the cap, an owner with many orders could fill one window's blocks and collect on
all of them.
"""

from collections.abc import Iterable, Iterator

from keeper.margin.adl import pro_rata
from keeper.snapshot.competition.duty_state import MissedDuty


def shared_penalties(
    misses: Iterable[MissedDuty], cap: int, judged_before: int
) -> Iterator[tuple[MissedDuty, int]]:
    """Yield the misses that need not wait, each with the part of its penalty that its owner shares.

    Args:
        misses: those of one loan's chain that are not charged yet.
        cap: the most for misses that are together, in the bond's unit.
        judged_before: every earlier request on that chain is filled or missed.
    """
    waiting = sorted(misses, key=lambda miss: (miss.requested, miss.deadline, miss.duty.id))
    while waiting and waiting[0].deadline < judged_before:
        together = [miss for miss in waiting if miss.requested <= waiting[0].deadline]
        claims = {
            miss.duty.id: min(miss.duty.lock, cap)
            for miss in together
            if miss.owner != miss.duty.keeper  # `Bonds.vy` pays a keeper nothing of its own bond
        }
        shares = pro_rata(cap, claims)
        yield from ((miss, shares.get(miss.duty.id, 0)) for miss in together)
        del waiting[: len(together)]
