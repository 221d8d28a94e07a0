"""The vault pays out only by a sealed decision that the owner asked for, or after a delay."""

from pathlib import Path
from typing import Any

import pytest

from keeper.common.hashing import keccak
from keeper.contracts import encode_call, leaves
from tests.contracts.vault_calls import (
    BIG,
    balance,
    exit_,
    release,
    request,
    token_balance,
    transfer,
    transfer_fields,
)
from tests.support.contracts import (
    E8,
    NEVER,
    USD,
    ContractEnv,
    account_id,
    close,
    fund,
    give_credit,
    trade,
)

HOSTILE = Path(__file__).parent / "hostile"


def test_a_deposit_is_credited_and_names_its_owner(env: ContractEnv) -> None:
    token, alice = env.at["DevToken"], env.actor("alice")
    env.call("DevToken", "mint", alice, 70)
    env.call("DevToken", "approve", env.at["Vault"], 70, sender="alice")
    first = env.call("Vault", "deposit", 3, token, 30, sender="alice")
    account = account_id(alice, 3)
    assert env.call("Vault", "account_of", alice, 3).value == account
    (owner,) = env.events(first, "Vault", "AccountOwner")
    assert owner["account"] == account
    assert bytes.fromhex(owner["owner"][2:]) == alice
    second = env.call("Vault", "deposit_for", account, token, 40, sender="alice")
    assert env.events(second, "Vault", "Balance")[0]["amount"] == 70
    with env.reverts("vault: nothing deposited"):
        env.call("Vault", "deposit", 3, token, 0, sender="alice")
    with env.reverts("token: not approved"):
        env.call("Vault", "deposit", 3, token, 1, sender="alice")


def test_a_release_pays_what_was_requested_once(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    fields = request(env, "alice", 200)
    served = release(env, fields)
    assert balance(env, "alice") == 300
    assert token_balance(env, env.actor("payee")) == 200
    assert env.events(served, "Vault", "WithdrawRequested")[0]["amount"] == 0
    with env.reverts("vault: no such request"):
        release(env, fields)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["amount", "to", "nonce", "token", "account"])
def test_a_release_that_was_not_requested_is_refused_even_if_sealed(
    env: ContractEnv, change: str
) -> None:
    fund(env, "alice", 500)
    fund(env, "bob", 500)
    fields = request(env, "alice", 200)
    other = {
        "amount": 201,
        "to": env.actor("thief"),
        "nonce": 2,
        "token": env.actor("no token"),
        "account": account_id(env.actor("bob")),
    }
    with env.reverts("vault: no such request"):
        release(env, {**fields, change: other[change]})
    release(env, fields)


def test_a_cancelled_or_replaced_request_cannot_be_served(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    first = request(env, "alice", 200)
    second = request(env, "alice", 100)
    with env.reverts("vault: no such request"):
        release(env, first)
    env.call("Vault", "cancel_withdraw", 0, env.at["DevToken"], sender="alice")
    with env.reverts("vault: no such request"):
        release(env, second)
    with env.reverts("vault: no such request"):
        env.call("Vault", "cancel_withdraw", 0, env.at["DevToken"], sender="alice")


def test_an_expired_decision_has_no_effect(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    fields = request(env, "alice", 200)
    move = transfer_fields(env, "alice", "bob", 5, 1)
    env.mine(11)
    with env.reverts("vault: decision expired"):
        release(env, fields)
    with env.reverts("vault: decision expired"):
        transfer(env, move)
    release(env, {**fields, "expiry": env.now})


def test_a_transfer_moves_once_even_if_sealed_again(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    fields = transfer_fields(env, "alice", "bob", 120, 1)
    transfer(env, fields)
    assert (balance(env, "alice"), balance(env, "bob")) == (380, 120)
    for again in (fields, {**fields, "expiry": env.now + 99}):
        with env.reverts("vault: decision used"):
            transfer(env, again)
    transfer(env, {**fields, "nonce": 2})
    assert balance(env, "bob") == 240
    with env.reverts("vault: balance too low"):
        transfer(env, {**fields, "nonce": 3, "amount": 261})
    with env.reverts("vault: same account"):
        transfer(env, {**fields, "to": fields["source"]})


def test_a_leaf_of_another_domain_or_type_is_refused(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    fields = transfer_fields(env, "alice", "bob", 120, 1)
    network, epoch, chain, contract = env.place("Vault")
    for place in (
        (keccak(b"other network"), epoch, chain, contract),
        (network, epoch + 1, chain, contract),
        (network, epoch, chain + 1, contract),
        (network, epoch, chain, env.at["Perps"]),
    ):
        leaf = leaves.TRANSFER_LEAF.leaf(*place, **fields)
        with env.reverts("vault: invalid Merkle proof"):
            env.call("Vault", "transfer", *env.proven(leaf), *fields.values())
    wrong = leaves.ATTESTATION_LEAF.leaf(*env.place("Vault"), event_hash=keccak(b"x"))
    with env.reverts("vault: invalid Merkle proof"):
        env.call("Vault", "transfer", *env.proven(wrong), *fields.values())


def test_a_big_release_waits_and_can_be_stopped(env: ContractEnv) -> None:
    fund(env, "alice", 2 * BIG)
    fields = request(env, "alice", BIG + 1)
    queued = release(env, fields)
    (event,) = env.events(queued, "Vault", "Queued")
    leaf = event["leaf"]
    assert balance(env, "alice") == BIG - 1
    assert token_balance(env, env.actor("payee")) == 0
    with env.reverts("vault: delay not over"):
        env.call("Vault", "finish", leaf)
    wrong = env.attest("Vault", "Stop(bytes32 leaf)", keccak(b"another leaf"))
    with env.reverts("vault: invalid Merkle proof"):
        env.call("Vault", "stop", *env.proven(wrong), leaf)
    attested = env.attest("Vault", "Stop(bytes32 leaf)", leaf)
    env.call("Vault", "stop", *env.proven(attested), leaf)
    assert balance(env, "alice") == 2 * BIG
    env.mine(50)
    with env.reverts("vault: nothing queued"):
        env.call("Vault", "finish", leaf)


def test_a_big_release_is_paid_after_its_delay(env: ContractEnv) -> None:
    fund(env, "alice", 2 * BIG)
    queued = release(env, request(env, "alice", BIG + 1))
    leaf = env.events(queued, "Vault", "Queued")[0]["leaf"]
    env.ripen(leaf)
    env.call("Vault", "finish", leaf)
    assert token_balance(env, env.actor("payee")) == BIG + 1
    with env.reverts("vault: nothing queued"):
        env.call("Vault", "finish", leaf)


def test_a_chain_halt_still_leaves_time_to_stop_a_queued_release(env: ContractEnv) -> None:
    fund(env, "alice", 2 * BIG)
    queued = release(env, request(env, "alice", BIG + 1))
    (first,) = env.events(queued, "Vault", "Queued")
    env.mine(1, 1_000)  # longer than the whole delay, and then a block
    (again,) = env.events(env.call("Vault", "finish", first["leaf"]), "Vault", "Queued")
    assert again == {**first, "ready": env.now + 25}
    env.mine(24)
    with env.reverts("vault: delay not over"):
        env.call("Vault", "finish", first["leaf"])
    attested = env.attest("Vault", "Stop(bytes32 leaf)", first["leaf"])
    env.call("Vault", "stop", *env.proven(attested), first["leaf"])
    assert balance(env, "alice") == 2 * BIG


def test_a_big_transfer_waits_and_a_small_one_does_not(env: ContractEnv) -> None:
    fund(env, "alice", 3 * BIG)
    transfer(env, transfer_fields(env, "alice", "bob", BIG, 1))
    assert balance(env, "bob") == BIG
    queued = transfer(env, transfer_fields(env, "alice", "bob", BIG + 1, 2))
    assert (balance(env, "alice"), balance(env, "bob")) == (BIG - 1, BIG)
    leaf = env.events(queued, "Vault", "Queued")[0]["leaf"]
    env.ripen(leaf)
    env.call("Vault", "finish", leaf)
    assert balance(env, "bob") == 2 * BIG + 1


def test_an_idle_account_leaves_without_any_keeper(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    with env.reverts("vault: no exit under way"):
        exit_(env, "alice")
    env.call("Vault", "start_exit", 0, sender="alice")
    env.mine(199)
    with env.reverts("vault: delay not over"):
        exit_(env, "alice")
    env.mine(1)
    exit_(env, "alice")
    assert token_balance(env, env.actor("payee")) == 500
    with env.reverts("vault: nothing to withdraw"):
        exit_(env, "alice")


def test_an_exit_can_be_cancelled(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    with env.reverts("vault: no exit under way"):
        env.call("Vault", "cancel_exit", 0, sender="alice")
    env.call("Vault", "start_exit", 0, sender="alice")
    stayed = env.call("Vault", "cancel_exit", 0, sender="alice")
    assert env.events(stayed, "Vault", "Exit")[0]["ready"] == 0
    env.mine(200)
    with env.reverts("vault: no exit under way"):
        exit_(env, "alice")


def test_any_decision_about_the_account_interrupts_its_exit(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    env.call("Vault", "start_exit", 0, sender="alice")
    stopped = transfer(env, transfer_fields(env, "alice", "bob", 1, 1))
    assert env.events(stopped, "Vault", "Exit")[0]["ready"] == 0
    env.mine(200)
    with env.reverts("vault: no exit under way"):
        exit_(env, "alice")
    fields = request(env, "alice", 10)
    env.call("Vault", "start_exit", 0, sender="alice")
    release(env, fields)
    env.mine(200)
    with env.reverts("vault: no exit under way"):
        exit_(env, "alice")


def test_exit_evidence_applies_only_to_the_exit_that_it_names(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    account, (network, epoch, chain, vault) = account_id(env.actor("alice")), env.place("Vault")

    def challenge(place: int, venue: bytes, **fields: int) -> None:
        values: dict[str, Any] = {"account": account, "limit": 1, "nonce": 0, "expiry": 0} | fields
        leaf = leaves.CREDIT_LEAF.leaf(network, epoch, place, venue, **values)
        call = ("Vault", "challenge_exit", *env.proven(leaf), place, venue)
        env.call(*call, *values.values())

    with env.reverts("vault: no exit under way"):
        challenge(chain, vault)
    for _ in range(2):
        env.call("Vault", "start_exit", 0, sender="alice")
        ready = env.call("Vault", "exit_at", account).value
        for place, venue, nonce in (
            (chain, env.at["Perps"], ready),  # a credit that she really had
            (chain + 1, vault, ready),
            (chain, vault, ready - 1),  # evidence for an earlier exit
        ):
            with env.reverts("vault: wrong exit"):
                challenge(place, venue, nonce=nonce)
        with env.reverts("vault: empty credit"):
            challenge(chain, vault, nonce=ready, limit=0)
        challenge(chain, vault, nonce=ready)
        env.mine(200)
        with env.reverts("vault: no exit under way"):
            exit_(env, "alice")


def test_an_unused_exit_expires_and_must_be_restarted(env: ContractEnv) -> None:
    fund(env, "alice", 500)
    env.call("Vault", "start_exit", 0, sender="alice")
    env.mine(401)
    with env.reverts("vault: exit expired"):
        exit_(env, "alice")
    env.call("Vault", "start_exit", 0, sender="alice")
    env.mine(400)
    exit_(env, "alice")


@pytest.mark.slow
def test_an_account_that_is_active_at_a_local_venue_cannot_exit(env: ContractEnv) -> None:
    fund(env, "alice", 5_000 * USD)
    give_credit(env, "alice", 1_000 * USD, expiry=env.now + 125)
    trade(env, "alice", E8)
    env.call("Vault", "start_exit", 0, sender="alice")
    env.mine(200)
    with env.reverts("vault: account active at a venue"):
        exit_(env, "alice")
    close(env, "alice", E8)
    exit_(env, "alice")


def test_an_unexpired_credit_alone_blocks_an_exit(env: ContractEnv) -> None:
    fund(env, "alice", 5_000 * USD)
    give_credit(env, "alice", 1_000 * USD, expiry=NEVER)
    env.call("Vault", "start_exit", 0, sender="alice")
    env.mine(200)
    with env.reverts("vault: account active at a venue"):
        exit_(env, "alice")


@pytest.mark.slow
def test_a_fee_on_transfer_token_is_refused_with_a_clear_error(env: ContractEnv) -> None:
    env.deploy_source("FeeToken", HOSTILE / "FeeToken.vy", 0)
    for fee, reason in ((1, "vault: token takes a fee"), (0, None)):
        env.call("FeeToken", "set_fee", fee)
        env.call("FeeToken", "mint", env.actor("alice"), 100)
        env.call("FeeToken", "approve", env.at["Vault"], 100, sender="alice")
        deposit = ("Vault", "deposit", 0, env.at["FeeToken"], 100)
        if reason is None:
            env.call(*deposit, sender="alice")
            continue
        with env.reverts(reason):
            env.call(*deposit, sender="alice")
    assert balance(env, "alice", "FeeToken") == 100


def arm(env: ContractEnv, function: str) -> None:
    """Deploy a token that calls the vault back, in a way that works outside a transfer."""
    token = env.deploy_source("ReentrantToken", HOSTILE / "ReentrantToken.vy")
    vault = env.at["Vault"]
    for who in (env.actor("alice"), token):
        env.call("ReentrantToken", "mint", who, 100)
    env.call("ReentrantToken", "approve", vault, 100, sender="alice")
    env.call("ReentrantToken", "approve_own", vault, 100)
    env.call("Vault", "deposit", 0, token, 50, sender="alice")
    if function == "deposit_for":
        data = encode_call("Vault", function, keccak(b"thief"), token, 5)
    else:
        fund(env, "alice", 2 * BIG)
        queued = release(env, request(env, "alice", BIG + 1))
        leaf = env.events(queued, "Vault", "Queued")[0]["leaf"]
        env.ripen(leaf)
        data = encode_call("Vault", function, leaf)
    env.call("ReentrantToken", "arm", vault, data)


@pytest.mark.slow
@pytest.mark.parametrize("function", ["deposit_for", "finish"])
def test_a_reentrant_token_cannot_reenter(env: ContractEnv, function: str) -> None:
    arm(env, function)
    env.call("Vault", "deposit", 0, env.at["ReentrantToken"], 50, sender="alice")
    assert env.call("ReentrantToken", "tries").value == 1
    assert env.call("ReentrantToken", "successes").value == 0
    assert balance(env, "alice", "ReentrantToken") == 100
    # The same call succeeds outside a transfer, so the reentrancy lock rejected it.
    env.call("ReentrantToken", "poke")
    assert env.call("ReentrantToken", "successes").value == 1


def test_an_account_can_be_registered_without_a_deposit(env: ContractEnv) -> None:
    receipt = env.call("Vault", "register", 2, sender="alice")
    (event,) = env.events(receipt, "Vault", "AccountOwner")
    assert event["account"] == account_id(env.actor("alice"), 2)
