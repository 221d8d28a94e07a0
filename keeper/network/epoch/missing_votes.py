"""Describe why a member's votes are missing, as far as this keeper can see it."""

from collections.abc import Mapping, Sequence

from p2p.participation import ABSTENTION_CHAIN, Abstention

_ABSTENTION_TEXTS: Mapping[int, str] = {
    Abstention.LOST_LOG: "it lost its vote log",
    Abstention.CANNOT_VALIDATE: "it cannot validate blocks",
}


def missing_vote_text(
    seat: int,
    address: bytes,
    heads: Mapping[int, int],
    own_heads: Sequence[Mapping[int, int]],
    *,
    reachable: bool,
) -> str:
    """Return a clause that names the member and the cause.

    Args:
        seat: the member's index in the committee.
        address: its address.
        heads: its newest indexed block of each chain, from its last heartbeat.
        own_heads: this keeper's heads, oldest first. Heartbeats are seconds old, so the member
            counts as behind only on a chain where it has not reached the oldest.
        reachable: whether there is a link to it.
    """
    causes = [
        f"it has read chain {chain} only to block {heads[chain]:,} of {own_heads[-1][chain]:,}"
        for chain, number in own_heads[0].items()
        if heads.get(chain, number) < number and chain in own_heads[-1]
    ]
    if stated := _ABSTENTION_TEXTS.get(heads.get(ABSTENTION_CHAIN, 0)):
        is_explained = causes and heads[ABSTENTION_CHAIN] == Abstention.CANNOT_VALIDATE
        causes = causes if is_explained else [stated, *causes]
    cause = " and ".join(causes) if reachable else "it cannot be reached"
    return f"member {seat} (0x{address.hex()}) does not vote" + (f": {cause}" if cause else "")
