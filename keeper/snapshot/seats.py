"""Compute the bond that a committee seat requires, and the cost of buying seats.

Every member has one vote, so a seat must cost about as much as the sitting members have at stake.
A newcomer needs half of the median member's bond. The up to f Byzantine members cannot move the
median outside the range of the other members' bonds.
"""

from collections.abc import Sequence
from statistics import median_high

from p2p.consensus.quorum import faults, quorum


def seat_price(member_bonds: Sequence[int]) -> int:
    """Return the bond that the rules require of a newcomer, in addition to being bonded at all."""
    if not member_bonds:
        return 0
    return median_high(member_bonds) // 2


def takeover_cost(
    member_bonds: Sequence[int], seats: int, min_bond: int, *, of_quorum: bool = False
) -> int:
    """Return the total bond with which an outsider gets a third of the seats.

    With that many seats, more than f, it can stop consensus. The outsider takes free seats first
    and then outbids the smallest members. Each seat is priced at the median of that moment, which
    the outsider's earlier seats have lowered.

    Args:
        member_bonds: bonds of the sitting members.
        seats: maximum committee size.
        min_bond: the minimum of the Bonds contract.
        of_quorum: buy a quorum instead, which controls all funds.
    """
    honest, bought = sorted(member_bonds, reverse=True), list[int]()

    def needed(size: int) -> int:
        return quorum(size) if of_quorum else faults(size) + 1

    while len(bought) < needed(max(1, len(honest) + len(bought))):
        price = max(min_bond, seat_price([*honest, *bought]))
        if honest and len(honest) + len(bought) >= seats:
            price = max(price, honest.pop() + 1)
            bought = [max(price, bond) for bond in bought]  # or they would be outbid first
        bought.append(price)
    return sum(bought)


def describe_takeover(founders: int, seats: int, min_bond: int, *, of_quorum: bool = False) -> str:
    """Return a sentence on the `takeover_cost` of a new network; `min_bond` in wei."""
    seats, large = max(seats, founders), 100 * min_bond
    low, high = (
        takeover_cost([bond] * founders, seats, min_bond, of_quorum=of_quorum)
        for bond in (min_bond, large)
    )
    return (
        f"{low / 10**18:g} in bonds if each founder posts the minimum of {min_bond / 10**18:g},"
        f" and {high / 10**18:g} if each posts {large / 10**18:g}"
        " (in the hub's native token)"
    )
