"""Calls with decisions that the group key has sealed without any consensus."""

from typing import Any

from keeper.contracts import leaves
from tests.contracts.clearing_net import Net
from tests.support.contracts import EPOCH, ContractEnv, award_fields, award_tuple, keep_root


def forge(net: Net, source: bytes, to: bytes, amount: int, nonce: int = 10**6) -> None:
    """Transfer tokens with the group key but without consensus."""
    env = net.env
    move: dict[str, Any] = {
        "source": source,
        "to": to,
        "token": env.at["DevToken"],
        "amount": amount,
        "nonce": nonce,
        "expiry": env.now + 99,
    }
    leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), **move)
    net.call("Vault", "transfer", *env.proven(leaf), *move.values())


def seal_award_of_version_6(env: ContractEnv, **changes: Any) -> tuple[Any, ...]:
    """Return an award's leaf, and the first arguments of `execute`: seal, proof and award."""
    fields = award_fields(env, **changes)
    del fields["position"], fields["mark"]
    leaf = leaves.AWARD_LEAF.leaf(*env.place("Awards"), **fields)
    return leaf, *env.proven(leaf), award_tuple(fields)


def submit(env, name, function, leaf, *args, votes=False):
    """Submit a decision, and require that its use is logged."""
    sealed = keep_root(env, env.seal(leaf)) if votes else env.seal(leaf)
    receipt = env.call(name, function, sealed.seal, sealed.proof(leaf), *args)
    assert [(event["leaf"], event["epoch"]) for event in env.events(receipt, name, "Given")] == [
        (leaf, EPOCH)
    ]
    return receipt
