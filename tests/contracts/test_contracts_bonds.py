"""A bond is slashed only with evidence, and is withdrawn only after unbonding with no locks."""

from pathlib import Path
from typing import Any

import pytest

from keeper.common.hashing import keccak
from keeper.contracts import artifact, deploy_data, leaves
from keeper.network.deploy.creation import Creation
from tests.contracts.auction_calls import join, lock
from tests.support.chains.block_history import HISTORY
from tests.support.contracts import (
    EPOCH,
    ETHER,
    NETWORK,
    ZERO,
    ContractEnv,
    Receipt,
    award_fields,
    award_tuple,
    compact,
    penalise,
    signed_head,
    vote_digest,
)

DAY = 86_400
CONFIG = keccak(b"config")
N, Z, F = 1, 2, 3
ONE, TWO, NONE = keccak(b"one"), keccak(b"two"), bytes(32)
FUND = keccak(b"insurance fund")


@pytest.fixture
def bonds(env: ContractEnv) -> ContractEnv:
    """Three keepers, each with a bond of 2 ETH and its own admin."""
    for i in range(3):
        join(env, i)
    return env


def stake(env: ContractEnv, i: int = 0) -> tuple[int, ...]:
    return tuple(env.call("Bonds", "stake", env.actor(f"keeper {i}")).value)


def vote(kind: int, digest: bytes, keeper: int = 0, **changes: Any) -> tuple[Any, ...]:
    values = {"epoch": EPOCH, "config": CONFIG, "view": 7, **changes}
    signed = vote_digest(values["epoch"], values["config"], kind, values["view"], digest)
    return (kind, digest, compact(ContractEnv.key(f"keeper {keeper}"), signed))


def conflict(env: ContractEnv, a: tuple[Any, ...], b: tuple[Any, ...]) -> Receipt:
    env.actor("reporter")
    return env.call("Bonds", "slash_conflict", EPOCH, CONFIG, 7, a, b, sender="reporter")


def test_a_keeper_joins_with_its_worker_key_and_another_admin(env: ContractEnv) -> None:
    receipt = join(env, 0)
    (event,) = env.events(receipt, "Bonds", "Bond")
    assert (event["amount"], event["locked"], event["status"]) == (2 * ETHER, 0, 1)
    assert env.events(receipt, "Bonds", "Peer")[0]["peer"] == b"peer"
    assert env.call("Bonds", "is_active", env.actor("keeper 0")).value is True
    with env.reverts("bonds: joined already"):
        join(env, 0)
    with env.reverts("bonds: below the minimum"):
        join(env, 1, ETHER - 1)
    worker = env.actor("keeper 1")
    for admin in (worker, bytes(20)):
        with env.reverts("bonds: admin must be another key"):
            env.call("Bonds", "join", admin, b"", sender="keeper 1", value=ETHER)


def test_anyone_may_add_to_a_bond_and_the_keeper_may_change_its_peer_id(bonds: ContractEnv) -> None:
    keeper = bonds.actor("keeper 0")
    added = bonds.call("Bonds", "post", keeper, sender="friend", value=5)
    assert bonds.events(added, "Bonds", "Bond")[0]["amount"] == 2 * ETHER + 5
    with bonds.reverts("bonds: nothing posted"):
        bonds.call("Bonds", "post", keeper)
    with bonds.reverts("bonds: unknown keeper"):
        bonds.call("Bonds", "post", bonds.actor("nobody"), value=1)
    moved = bonds.call("Bonds", "register_peer", b"new", sender="keeper 0")
    assert bonds.events(moved, "Bonds", "Peer")[0]["peer"] == b"new"
    with bonds.reverts("bonds: unknown keeper"):
        bonds.call("Bonds", "register_peer", b"new", sender="nobody")


def test_leaving_takes_the_admin_and_fourteen_days(bonds: ContractEnv) -> None:
    keeper, to = bonds.actor("keeper 0"), bonds.actor("payee")
    for sender in ("keeper 0", "deployer", "admin 1"):
        with bonds.reverts("bonds: not the admin"):
            bonds.call("Bonds", "leave", keeper, sender=sender)
    with bonds.reverts("bonds: leave first"):
        bonds.call("Bonds", "withdraw", keeper, to, sender="admin 0")
    bonds.call("Bonds", "leave", keeper, sender="admin 0")
    assert bonds.call("Bonds", "is_active", keeper).value is False
    with bonds.reverts("bonds: not active or jailed"):
        bonds.call("Bonds", "leave", keeper, sender="admin 0")
    bonds.mine(1, 14 * DAY - 1)
    with bonds.reverts("bonds: still unbonding"):
        bonds.call("Bonds", "withdraw", keeper, to, sender="admin 0")
    bonds.mine(1, 1)
    with bonds.reverts("bonds: not the admin"):
        bonds.call("Bonds", "withdraw", keeper, to, sender="keeper 0")
    before = bonds.balance(to)
    bonds.call("Bonds", "withdraw", keeper, to, sender="admin 0")
    assert bonds.balance(to) - before == 2 * ETHER
    with bonds.reverts("bonds: leave first"):
        bonds.call("Bonds", "withdraw", keeper, to, sender="admin 0")
    join(bonds, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("a", "b"),
    [
        ((N, ONE), (N, TWO)),
        ((F, ONE), (F, TWO)),
        ((N, ONE), (F, TWO)),
        ((F, TWO), (N, ONE)),
        ((Z, NONE), (F, ONE)),
        ((F, ONE), (Z, NONE)),
    ],
)
def test_conflicting_votes_slash_the_bond(
    bonds: ContractEnv, a: tuple[int, bytes], b: tuple[int, bytes]
) -> None:
    before = bonds.balance(bonds.actor("reporter"))
    receipt = conflict(bonds, vote(*a), vote(*b))
    (event,) = bonds.events(receipt, "Bonds", "Slashed")
    assert event["amount"] == 2 * ETHER
    assert stake(bonds)[:2] == (0, 0)
    assert stake(bonds)[4] == 4
    assert bonds.balance(bonds.actor("reporter")) - before == ETHER // 5
    assert bonds.call("Bonds", "insurance").value == 2 * ETHER - ETHER // 5
    with bonds.reverts("bonds: tombstoned already"):
        conflict(bonds, vote(*a), vote(*b))
    with bonds.reverts("bonds: joined already"):
        join(bonds, 0)
    with bonds.reverts("bonds: tombstoned"):
        bonds.call("Bonds", "post", bonds.actor("keeper 0"), value=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("a", "b", "reason"),
    [
        ((N, ONE), (N, ONE), "bonds: no conflict"),
        ((N, ONE), (F, ONE), "bonds: no conflict"),
        ((N, ONE), (Z, NONE), "bonds: no conflict"),
        ((Z, NONE), (Z, NONE), "bonds: no conflict"),
        ((4, ONE), (N, TWO), "bonds: invalid vote kind"),
        ((0, ONE), (F, TWO), "bonds: invalid vote kind"),
        ((Z, ONE), (F, TWO), "bonds: nullify digest must be 0"),
    ],
)
def test_votes_an_honest_keeper_can_sign_are_no_evidence(
    bonds: ContractEnv, a: tuple[int, bytes], b: tuple[int, bytes], reason: str
) -> None:
    with bonds.reverts(reason):
        conflict(bonds, vote(*a), vote(*b))
    assert stake(bonds)[0] == 2 * ETHER


@pytest.mark.parametrize("changes", [{"view": 8}, {"epoch": 2}, {"config": keccak(b"x")}])
def test_votes_of_two_views_epochs_or_configs_are_no_evidence(
    bonds: ContractEnv, changes: dict[str, Any]
) -> None:
    a, b = vote(N, ONE), vote(N, TWO, **changes)
    with pytest.raises(Exception, match="signers differ"):
        conflict(bonds, a, b)


def test_votes_of_two_keepers_or_of_an_unbonded_key_are_no_evidence(bonds: ContractEnv) -> None:
    with bonds.reverts("bonds: signers differ"):
        conflict(bonds, vote(N, ONE, 0), vote(N, TWO, 1))
    with bonds.reverts("bonds: unknown keeper"):
        conflict(bonds, vote(N, ONE, 9), vote(N, TWO, 9))


def test_a_high_s_is_refused(bonds: ContractEnv) -> None:
    # The compact form can encode a few high values, and the contract rejects them.
    half_order = 0x7FFFFFFFFFFFFFFFFFFFFFFFFFFFFFFF5D576E7357A4501DDFE92F46681B20A0
    high = (N, ONE, (keccak(b"r"), (half_order + 1).to_bytes(32, "big")))
    with bonds.reverts("heads: high s"):
        conflict(bonds, high, vote(N, TWO))
    nothing = (N, ONE, (bytes(32), (1).to_bytes(32, "big")))
    with bonds.reverts("heads: bad signature"):
        conflict(bonds, nothing, vote(N, TWO))


def test_leaving_does_not_save_an_equivocator(bonds: ContractEnv) -> None:
    keeper = bonds.actor("keeper 0")
    bonds.call("Bonds", "leave", keeper, sender="admin 0")
    conflict(bonds, vote(N, ONE), vote(N, TWO))
    bonds.mine(1, 15 * DAY)
    with bonds.reverts("bonds: nothing left"):
        bonds.call("Bonds", "withdraw", keeper, bonds.actor("payee"), sender="admin 0")


def observe(env: ContractEnv, number: int, hashed: bytes) -> tuple[Any, ...]:
    return signed_head(env, number, hashed, "operator 0", EPOCH, CONFIG)


def set_block_hashes(env: ContractEnv, hashes: dict[int, bytes]) -> None:
    """Give the chain's last 256 blocks known hashes."""
    past = [hashes.get(env.block - 1 - i, keccak(b"block")) for i in range(256)]
    env.boa_env.evm.patch.prev_hashes = past


@pytest.mark.usefixtures("py_evm")
def test_a_false_head_is_recorded_and_the_members_decide_the_penalty(bonds: ContractEnv) -> None:
    number = bonds.block - 3
    set_block_hashes(bonds, {number: keccak(b"true")})
    right = observe(bonds, number, keccak(b"true"))
    with bonds.reverts("heads: head matches the chain"):
        bonds.call("Bonds", "slash_head", *right, sender="reporter")
    false = observe(bonds, number, keccak(b"false"))
    with bonds.reverts("heads: not in the observation"):
        bonds.call("Bonds", "slash_head", *false[:4], (), sender="reporter")
    with bonds.reverts("empty revert"):  # not a past block
        bonds.call("Bonds", "slash_head", *observe(bonds, bonds.block, NONE), sender="reporter")
    member = bonds.actor("operator 0")
    bonds.call("Bonds", "join", bonds.actor("admin"), b"", sender=member, value=ETHER)
    receipt = bonds.call("Bonds", "slash_head", *false, sender="reporter")
    assert [event["head"] for event in bonds.events(receipt, "Committee", "FalseHead")] == [
        false[3]
    ]
    assert bonds.call("Bonds", "stake", member).value[0] == ETHER, "it may be a finality failure"
    penalise(bonds, task=false[3], keeper=member, amount=ETHER)
    assert bonds.call("Bonds", "stake", member).value[0] == 0


@pytest.mark.usefixtures("py_evm")
def test_older_heads_are_judged_by_the_history_contract(bonds: ContractEnv) -> None:
    # EIP-2935 keeps 8,191 hashes. A stub that returns one word replaces it here.
    bonds.mine(1_000)
    number = bonds.block - 500
    answer = keccak(b"true")
    code = b"\x7f" + answer + bytes.fromhex("5f5260205ff3")
    bonds.boa_env.set_code(HISTORY, code)
    bonds.actor("reporter")
    with bonds.reverts("heads: head matches the chain"):
        bonds.call("Bonds", "slash_head", *observe(bonds, number, answer), sender="reporter")
    bonds.boa_env.set_code(HISTORY, b"\x7f" + bytes(32) + bytes.fromhex("5f5260205ff3"))
    false = observe(bonds, number, keccak(b"false"))
    with bonds.reverts("heads: block hash unavailable"):
        bonds.call("Bonds", "slash_head", *false, sender="reporter")
    bonds.boa_env.set_code(HISTORY, code)
    receipt = bonds.call("Bonds", "slash_head", *false, sender="reporter")
    assert len(bonds.events(receipt, "Committee", "FalseHead")) == 1


@pytest.mark.usefixtures("py_evm")
def test_a_head_with_a_forged_observation_is_rejected(bonds: ContractEnv) -> None:
    number = bonds.block - 3
    set_block_hashes(bonds, {number: keccak(b"true")})
    observation, sig, *rest = observe(bonds, number, keccak(b"false"))
    forged = (*observation[:2], 10, *observation[3:])
    with pytest.raises(Exception, match=r"not a member|bad signature"):
        bonds.call("Bonds", "slash_head", forged, sig, *rest)


def test_repeated_no_shows_jail_a_keeper_for_a_limited_time(bonds: ContractEnv) -> None:
    for i in range(3):
        penalise(bonds, task=keccak(bytes([i])), amount=ETHER // 10, nonce=i)
    assert stake(bonds)[3:] == (3, 3)
    keeper = bonds.actor("keeper 0")
    assert bonds.call("Bonds", "is_active", keeper).value is False
    with bonds.reverts("bonds: still jailed"):
        bonds.call("Bonds", "unjail", keeper, sender="admin 0")
    bonds.mine(1, DAY)
    assert bonds.call("Bonds", "is_active", keeper).value is True  # automatically
    with bonds.reverts("bonds: not the admin"):
        bonds.call("Bonds", "unjail", keeper, sender="keeper 0")
    bonds.call("Bonds", "unjail", keeper, sender="admin 0")
    assert bonds.call("Bonds", "is_active", keeper).value is True
    with bonds.reverts("bonds: not jailed"):
        bonds.call("Bonds", "unjail", keeper, sender="admin 0")


def test_a_penalty_is_taken_once_and_never_more_than_the_bond(bonds: ContractEnv) -> None:
    penalise(bonds)
    assert stake(bonds)[0] == 2 * ETHER - ETHER // 2
    for nonce in (1, 2):
        with bonds.reverts("bonds: punished already"):
            penalise(bonds, nonce=nonce)
    penalise(bonds, task=keccak(b"2"), amount=99 * ETHER)
    assert stake(bonds)[0] == 0
    claimable = bonds.call("Bonds", "claimable", bonds.actor("executor")).value
    assert claimable + bonds.call("Bonds", "insurance").value == 2 * ETHER
    penalise(bonds, task=keccak(b"3"), amount=1)
    assert stake(bonds)[0] == 0
    bonds.mine(1, DAY)
    with bonds.reverts("bonds: below the minimum"):
        bonds.call("Bonds", "unjail", bonds.actor("keeper 0"), sender="admin 0")


def test_a_penalty_that_expired_has_no_effect(bonds: ContractEnv) -> None:
    with bonds.reverts("bonds: decision expired"):
        penalise(bonds, expiry=bonds.now - 1)
    assert stake(bonds)[0] == 2 * ETHER
    penalise(bonds, expiry=bonds.now)
    assert stake(bonds)[0] == 2 * ETHER - ETHER // 2


def test_a_keeper_gets_no_part_of_its_own_penalty(bonds: ContractEnv) -> None:
    penalise(bonds, beneficiary=bonds.actor("keeper 0"))
    assert bonds.call("Bonds", "insurance").value == ETHER // 2


def test_locks_never_exceed_the_bond_and_block_its_withdrawal(bonds: ContractEnv) -> None:
    lock(bonds, task=keccak(b"1"), lock=ETHER + 1)
    assert stake(bonds)[1] == ETHER + 1
    with bonds.reverts("bonds: locks exceed the bond"):
        lock(bonds, task=keccak(b"2"), lock=ETHER)
    lock(bonds, task=keccak(b"3"), lock=ETHER - 1)
    with bonds.reverts("bonds: task already locked"):
        lock(bonds, task=keccak(b"3"), lock=0)
    keeper, to = bonds.actor("keeper 0"), bonds.actor("payee")
    bonds.call("Bonds", "leave", keeper, sender="admin 0")
    bonds.mine(1, 14 * DAY)
    with bonds.reverts("bonds: locked"):
        bonds.call("Bonds", "withdraw", keeper, to, sender="admin 0")
    bonds.call("Bonds", "unlock", keccak(b"1"))
    with bonds.reverts("bonds: no lock"):
        bonds.call("Bonds", "unlock", keccak(b"1"))
    bonds.call("Bonds", "unlock", keccak(b"3"))
    bonds.call("Bonds", "withdraw", keeper, to, sender="admin 0")


def test_a_lock_ends_with_its_task_or_its_time(bonds: ContractEnv) -> None:
    lock(bonds)
    task = keccak(b"task")
    with bonds.reverts("bonds: still locked"):
        bonds.call("Bonds", "unlock", task)
    healed = bonds.attest("Awards", "Healed(bytes32 task)", task)
    bonds.call("Awards", "void", *bonds.proven(healed), task)
    bonds.call("Bonds", "unlock", task)
    assert stake(bonds)[1] == 0


def test_a_lock_for_another_chain_ends_with_its_time_only(bonds: ContractEnv) -> None:
    fields = award_fields(bonds)
    leaf = leaves.AWARD_WITH_PRICE_LEAF.leaf(NETWORK, EPOCH, 31502, bonds.at["Awards"], **fields)
    args = (31502, bonds.at["Awards"], award_tuple(fields))
    bonds.call("Bonds", "lock", *bonds.proven(leaf), *args)
    with bonds.reverts("bonds: still locked"):
        bonds.call("Bonds", "unlock", fields["task"])
    bonds.mine(1, 7 * DAY)
    bonds.call("Bonds", "unlock", fields["task"])


def test_old_awards_cannot_lock_a_leaving_bond(bonds: ContractEnv) -> None:
    keeper = bonds.actor("keeper 0")
    lock(bonds)  # an earlier lock expires long before unbonding ends
    bonds.call("Bonds", "leave", keeper, sender="admin 0")
    with bonds.reverts("bonds: leaving"):
        lock(bonds, task=keccak(b"an old task"))


def test_a_penalty_releases_the_lock_of_its_task(bonds: ContractEnv) -> None:
    lock(bonds, lock=ETHER // 2)
    penalise(bonds)
    assert stake(bonds)[:2] == (2 * ETHER - ETHER // 2, 0)
    with bonds.reverts("bonds: no lock"):
        bonds.call("Bonds", "unlock", keccak(b"task"))


def test_the_insurance_is_swept_to_its_address_only(bonds: ContractEnv) -> None:
    with bonds.reverts("bonds: nothing to sweep"):
        bonds.call("Bonds", "sweep")
    penalise(bonds, beneficiary=bytes(20))
    before = bonds.balance(bonds.actor("insurance"))
    swept = bonds.call("Bonds", "sweep", sender="thief")
    assert bonds.events(swept, "Bonds", "Swept") == [{"amount": ETHER // 2}]
    assert bonds.balance(bonds.actor("insurance")) - before == ETHER // 2
    with bonds.reverts("bonds: nothing to claim"):
        bonds.call("Bonds", "claim", bonds.actor("thief"), sender="thief")


def test_a_no_show_report_of_the_bound_contract_takes_no_bond(bonds: ContractEnv) -> None:
    keeper, awards = bonds.actor("keeper 0"), bonds.actor("keeper 1")
    report = ("Bonds", "no_show", ONE, keeper, ETHER, awards)
    with bonds.reverts("bonds: not the deployer"):
        bonds.call("Bonds", "bind", awards, sender="keeper 1")
    bonds.call("Bonds", "bind", awards, sender="deployer")
    with bonds.reverts("bonds: only awards"):
        bonds.call(*report, sender="deployer")
    before = stake(bonds)
    assert bonds.events(bonds.call(*report, sender="keeper 1"), "Bonds", "NoShowReported")
    assert stake(bonds) == before


def test_only_the_founder_deploys_and_a_binding_is_made_once(env: ContractEnv) -> None:
    factory = env.deploy("Factory", env.actor("founder"))
    code, bindings = deploy_data("Escrow", env.at["Snapshots"], 60), ((ZERO, env.at["Vault"]),)
    with env.reverts("factory: not the founder"):
        env.call("Factory", "deploy", code, FUND, bindings)
    with env.reverts("factory: not the founder"):
        env.call("Factory", "genesis", env.at["Committee"], 1, 1, FUND, [])
    for _ in range(2):  # a repetition changes nothing
        env.call("Factory", "deploy", code, FUND, bindings, sender="founder")
    escrow = env.at["New"] = Creation(factory, code, FUND, bindings).address
    env.abis["New"] = artifact("Escrow").abi
    assert env.call("New", "vault").value == "0x" + env.at["Vault"].hex()
    with env.reverts("limit: not the deployer"):
        env.call("New", "bind", factory, sender="founder")
    with env.reverts("limit: not the deployer"):
        env.call("Factory", "deploy", code, FUND, [(escrow, factory)], sender="founder")


def test_swept_bonds_become_collateral_of_the_insurance_fund(env: ContractEnv) -> None:
    wrapped = env.deploy_source("Wrapped", Path(__file__).with_name("Wrapped.vy"))
    insurance = env.deploy("Insurance", wrapped, FUND)
    env.call("Insurance", "bind", env.at["Vault"], sender="deployer")
    with env.reverts("insurance: not the deployer"):
        env.call("Insurance", "bind", insurance, sender="deployer")
    env.deploy("Bonds", env.at["Snapshots"], insurance, ETHER, 1_000, 10, 100, 100_000)
    join(env, 0)
    penalise(env, beneficiary=ZERO)
    env.call("Bonds", "sweep")
    assert env.call("Vault", "balance_of", FUND, wrapped).value == ETHER // 2
