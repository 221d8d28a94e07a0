"""Make the calls of a `Breaker` that need a quorum of members."""

from p2p.consensus.quorum import quorum
from tests.support.contracts import MEMBERS, ContractEnv, Receipt


def by_quorum(env: ContractEnv, function: str, *args: object) -> Receipt:
    """Send a call from the first members until it takes effect, and return the last receipt."""
    *first, last = (f"operator {number}" for number in range(quorum(MEMBERS)))
    for voter in first:
        receipt = env.call("Breaker", function, *args, sender=voter)
        if receipt.logs:
            return receipt
    return env.call("Breaker", function, *args, sender=last)


def govern(env: ContractEnv, function: str, *args: object) -> Receipt:
    """Make a call as the governor if it may, and otherwise as a quorum."""
    if function in ("pause", "unpause", "propose_parameters"):
        return env.call("Breaker", function, *args, sender="governor")
    return by_quorum(env, function, *args)
