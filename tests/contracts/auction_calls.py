"""Calls of `Awards` and `Bonds` that add a keeper, and that seal, lock and void an award."""

from typing import Any

from tests.support.contracts import (
    ETHER,
    ContractEnv,
    Receipt,
    Sealed,
    award_fields,
    award_tuple,
    seal_award,
)


def award(env: ContractEnv, **changes: Any) -> tuple[dict[str, Any], Sealed, bytes]:
    fields = award_fields(env, **changes)
    sealed, leaf = seal_award(env, fields)
    return fields, sealed, leaf


def void_task(env: ContractEnv, task: bytes) -> Receipt:
    leaf = env.attest("Awards", "Healed(bytes32 task)", task)
    return env.call("Awards", "void", *env.proven(leaf), task)


def join(env: ContractEnv, i: int, value: int = 2 * ETHER) -> Receipt:
    admin = env.actor(f"admin {i}")
    return env.call("Bonds", "join", admin, b"peer", sender=f"keeper {i}", value=value)


def lock(env: ContractEnv, **changes: Any) -> Receipt:
    fields = award_fields(env, **changes)
    sealed, leaf = seal_award(env, fields)
    place = (env.chain, env.at["Awards"])
    return env.call(
        *("Bonds", "lock", sealed.seal, sealed.proof(leaf), *place, award_tuple(fields))
    )
