"""The fault tolerance and quorum size of a committee.

    n        4  5  7  10  13  16  31
    faults   1  1  2   3   4   5  10       (n - 1) // 3
    quorum   3  4  5   7   9  11  21       (n + f) // 2 + 1

Two quorums share at least f + 1 members, and so at least one honest member, for every n. `2f + 1`
has that property only if n = 3f + 1. At n = 5 it lets one equivocator split the committee.
"""


def faults(members: int) -> int:
    """Return f, the number of Byzantine members that a committee of this size survives."""
    return (members - 1) // 3


def quorum(members: int) -> int:
    """Return q, the number of distinct signers that make a certificate."""
    return (members + faults(members)) // 2 + 1
