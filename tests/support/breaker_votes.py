"""Make the calls of a `Breaker` that need a quorum of members."""

from p2p.consensus.quorum import quorum
from tests.support.contracts import MEMBERS, ContractEnv, Receipt


def by_quorum(env: ContractEnv, function: str, *args: object) -> Receipt:
    """Send a call from a quorum of the first members, and return the deciding receipt."""
    voters = (f"operator {i}" for i in range(quorum(MEMBERS)))
    return [env.call("Breaker", function, *args, sender=voter) for voter in voters][-1]
