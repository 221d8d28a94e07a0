"""The leaves that keepers compute are identical to those that the contracts consume."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from keeper.common.crypto.merkle import merkle_root
from keeper.common.hashing import keccak, leaf_hash
from keeper.contracts import leaves
from tests.support.contracts import (
    EPOCH,
    NETWORK,
    ContractEnv,
    account_id,
    award_fields,
    award_tuple,
    build_env,
    fund,
    keep_root,
    make_seal,
)

WORD = st.binary(min_size=32, max_size=32)
ADDRESS = st.binary(min_size=20, max_size=20)


def test_the_seal_message_is_what_the_committee_verifies(env: ContractEnv) -> None:
    sealed = env.seal()
    epoch, view, root, rx, ry, s = sealed.seal
    message = leaves.seal_message(NETWORK, epoch, view, root)
    group_key = int.from_bytes(env.group.public_key.format()[1:], "big")
    ask = ("Committee", "verify_bip340", group_key)
    assert env.call(*ask, message, rx, ry, s).value is True
    assert env.call(*ask, keccak(message), rx, ry, s).value is False


def test_a_credit_leaf_is_consumed(env: ContractEnv) -> None:
    account = account_id(env.actor("trader"))
    fields: dict[str, Any] = {"account": account, "limit": 2**100, "nonce": 9, "expiry": 2**63}
    leaf = leaves.CREDIT_LEAF.leaf(*env.place("Perps"), **fields)
    used = env.call("Perps", "apply_credit", *env.proven(leaf), *fields.values())
    assert env.events(used, "Perps", "LeafUsed") == [{"leaf": leaf}]


def test_a_release_leaf_is_consumed(env: ContractEnv) -> None:
    fund(env, "trader", 1_000)
    token, to = env.at["DevToken"], env.actor("payee")
    env.call("Vault", "request_withdraw", 0, token, 400, to, sender="trader")
    fields: dict[str, Any] = {
        "account": account_id(env.actor("trader")),
        "token": token,
        "amount": 400,
        "to": to,
        "nonce": 1,
        "expiry": env.now,
    }
    leaf = leaves.RELEASE_LEAF.leaf(*env.place("Vault"), **fields)
    used = env.call("Vault", "release", *env.proven(leaf), *fields.values())
    assert env.events(used, "Vault", "LeafUsed") == [{"leaf": leaf}]


def test_a_transfer_leaf_is_consumed(env: ContractEnv) -> None:
    fund(env, "trader", 1_000)
    fields: dict[str, Any] = {
        "source": account_id(env.actor("trader")),
        "to": keccak(b"winner"),
        "token": env.at["DevToken"],
        "amount": 400,
        "nonce": 2**64 - 1,
        "expiry": env.now,
    }
    leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), **fields)
    used = env.call("Vault", "transfer", *env.proven(leaf), *fields.values())
    assert env.events(used, "Vault", "LeafUsed") == [{"leaf": leaf}]


def test_a_penalty_leaf_is_consumed(env: ContractEnv) -> None:
    fields: dict[str, Any] = {
        "task": keccak(b"task"),
        "keeper": env.actor("keeper 0"),
        "amount": 3,
        "beneficiary": env.actor("executor"),
        "nonce": 5,
        "expiry": env.now + 99,
    }
    leaf = leaves.PENALTY_LEAF.leaf(*env.place("Bonds"), **fields)
    sealed = keep_root(env, env.seal(leaf))
    used = env.call("Bonds", "penalise", sealed.seal, sealed.proof(leaf), *fields.values())
    assert env.events(used, "Bonds", "LeafUsed") == [{"leaf": leaf}]


_ENV = build_env()
_ENV.call("Bonds", "join", _ENV.actor("admin"), b"peer", sender="keeper 0", value=10**18)


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(
    task=WORD,
    account=WORD,
    venue=ADDRESS,
    market=WORD,
    max_size=st.integers(0, 2**256 - 1),
    price=st.integers(0, 2**256 - 1),
    others=st.lists(ADDRESS, max_size=3),
    blocks=st.tuples(*[st.integers(0, 2**64 - 1)] * 5),
    chain=st.integers(0, 2**64 - 1),
    contract=ADDRESS,
)
def test_an_award_leaf_is_consumed_for_any_fields(
    task: bytes,
    account: bytes,
    venue: bytes,
    market: bytes,
    max_size: int,
    price: int,
    others: list[bytes],
    blocks: tuple[int, int, int, int, int],
    chain: int,
    contract: bytes,
) -> None:
    # Bonds.lock accepts an award for any chain and contract, so every field can be varied.
    env = _ENV
    start, exclusive, step, open_at, last = blocks
    fields = award_fields(
        env,
        task=task,
        account=account,
        venue=venue,
        market=market,
        max_size=max_size,
        price=price,
        ranks=(env.actor("keeper 0"), *others),
        start=start,
        exclusive=exclusive,
        step=step,
        open_at=open_at,
        last=last,
        lock=1,
    )
    leaf = leaves.AWARD_WITH_PRICE_LEAF.leaf(NETWORK, EPOCH, chain, contract, **fields)
    env.view += 1
    seal = make_seal(env.group, EPOCH, env.view, merkle_root((leaf,)))
    with env.anchor():
        used = env.call("Bonds", "lock", seal, (), chain, contract, award_tuple(fields))
        assert env.events(used, "Bonds", "LeafUsed") == [{"leaf": leaf}]


def test_leaves_without_a_consumer_here_follow_their_type_strings() -> None:
    place = (bytes(31) + b"\x01", 2, 3, bytes(19) + b"\x04")
    word = bytes(31) + b"\x05"
    change: dict[str, Any] = {"scope": word, "action": 1, "level": 2, "nonce": 3, "until": 4}
    flow: dict[str, Any] = {"flow": word, "outcome": 1, "late": 2}
    for type_string, leaf, fields in (
        (leaves.BREAKER_CHANGE.type_string, leaves.BREAKER_CHANGE.leaf(*place, **change), change),
        (leaves.FLOW_OUTCOME.type_string, leaves.FLOW_OUTCOME.leaf(*place, **flow), flow),
    ):
        inner = type_string.partition("(")[2].rstrip(")")
        types = [field.split(" ")[0] for field in inner.split(",")]
        names = [field.split(" ")[1] for field in inner.split(",")]
        assert names == ["network", "epoch", "chain", "contract", *fields]
        assert leaf == leaf_hash(type_string, types, (*place, *fields.values()))
