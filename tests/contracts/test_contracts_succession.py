"""Vault migration: members vote for a successor, anyone moves the balances, and none is lost."""

from collections.abc import Mapping
from random import Random

import pytest

from keeper.common.abi import word
from keeper.contracts import leaves
from keeper.contracts.records.vault import DEPOSITED_TOPIC
from tests.support.contracts import HAND_OVER, USD, ContractEnv, Reverted, account_id

BIG = 100_000 * USD
OWNERS = ("alice", "bob", "carol", "insurance", "house")
QUORUM = 3


def deploy_successor(env: ContractEnv, alias: str = "Next") -> bytes:
    """Deploy another vault of the same network."""
    delays = (50, 200, HAND_OVER)
    sizes = [(env.at["DevToken"], BIG)]
    return env.deploy(
        "Vault", env.at["Snapshots"], *delays, sizes, [], env.at["Vault"], alias=alias
    )


def vote(env: ContractEnv, successor: bytes, voters: int = QUORUM) -> None:
    for seat in range(voters):
        env.call("Vault", "hand_over", successor, sender=f"operator {seat}")


def deposit(env: ContractEnv, who: str, amount: int, vault: str = "Vault") -> None:
    env.call("DevToken", "mint", env.actor(who), amount)
    env.call("DevToken", "approve", env.at[vault], amount, sender=who)
    env.call(vault, "deposit", 0, env.at["DevToken"], amount, sender=who)


def vault_balances(env: ContractEnv, vault: str) -> dict[str, int]:
    token = env.at["DevToken"]
    return {
        who: int(env.call(vault, "balance_of", account_id(env.actor(who)), token).value)
        for who in OWNERS
    }


def test_only_a_quorum_of_members_can_name_the_successor(env: ContractEnv) -> None:
    deposit(env, "alice", 1_000)
    move = ("Vault", "move", account_id(env.actor("alice")), env.at["DevToken"])
    successor = deploy_successor(env)
    with env.reverts("succession: not a member"):
        env.call("Vault", "hand_over", successor, sender="thief")
    vote(env, successor, QUORUM - 1)
    with env.reverts("succession: voted already"):
        env.call("Vault", "hand_over", successor, sender="operator 0")
    with env.reverts("succession: no successor"):
        env.call(*move)
    env.call("Vault", "hand_over", successor, sender="operator 3")
    assert env.call("Vault", "successor").values == (
        "0x" + successor.hex(),
        env.now + HAND_OVER,
        HAND_OVER,
    )
    env.mine(1, HAND_OVER - 1)
    with env.reverts("succession: delay not over"):
        env.call(*move)
    env.mine()
    env.call(*move)
    assert (vault_balances(env, "Vault")["alice"], vault_balances(env, "Next")["alice"]) == (
        0,
        1_000,
    )
    with env.reverts("vault: nothing to move"):
        env.call(*move)
    with env.reverts("succession: already final"):
        env.call("Vault", "hand_over", bytes(20), sender="operator 0")


def test_votes_for_another_successor_restart_the_delay(env: ContractEnv) -> None:
    deposit(env, "alice", 1_000)
    first, second = deploy_successor(env, "First"), deploy_successor(env, "Second")
    vote(env, first)
    env.mine(1, HAND_OVER - 1)
    vote(env, second)
    env.mine()
    with env.reverts("succession: delay not over"):
        env.call("Vault", "move", account_id(env.actor("alice")), env.at["DevToken"])
    vote(env, bytes(20))  # members can also vote for no successor
    env.mine(1, HAND_OVER)
    with env.reverts("succession: no successor"):
        env.call("Vault", "move", account_id(env.actor("alice")), env.at["DevToken"])
    vote(env, first)  # earlier votes are discarded and can be cast again


def test_only_a_vault_of_the_same_network_can_be_named(env: ContractEnv) -> None:
    for other in (env.at["Vault"], env.at["DevToken"], env.actor("thief")):
        with pytest.raises(Reverted):
            env.call("Vault", "hand_over", other, sender="operator 0")
    env.deploy("Committee", b"\x01" * 32, 10, 100, alias="Other committee")
    env.deploy("Snapshots", env.at["Other committee"], alias="Other snapshots")
    foreign = env.deploy(
        "Vault", env.at["Other snapshots"], 50, 200, HAND_OVER, [], [], bytes(20), alias="Foreign"
    )
    with env.reverts("vault: invalid successor"):
        env.call("Vault", "hand_over", foreign, sender="operator 0")


class History:
    """A random sequence of deposits, transfers and releases, some of which are queued."""

    def __init__(self, env: ContractEnv, seed: int) -> None:
        self.env, self.random = env, Random(seed)
        self.waiting: list[tuple[bytes, str, str | None, int]] = []
        """(leaf, payer, credited account or None for a release, amount)."""
        self.nonce = 0

    def step(self) -> None:
        who, other = self.random.sample(OWNERS, 2)
        amount = self.random.choice([1, 7, 1_000 * USD, BIG + 1, 2 * BIG])
        owned = vault_balances(self.env, "Vault")[who]
        if self.random.random() < 0.5 or owned == 0:
            deposit(self.env, who, amount)
        elif self.random.random() < 0.5:
            self.transfer(who, other, min(amount, owned))
        else:
            self.release(who, min(amount, owned))

    def transfer(self, who: str, to: str, amount: int) -> None:
        self.nonce += 1
        fields = {
            "source": account_id(self.env.actor(who)),
            "to": account_id(self.env.actor(to)),
            "token": self.env.at["DevToken"],
            "amount": amount,
            "nonce": self.nonce,
            "expiry": 2**40,
        }
        self.bring("transfer", leaves.TRANSFER_LEAF, fields, who, to)

    def release(self, who: str, amount: int) -> None:
        token, payee = self.env.at["DevToken"], self.env.actor("payee")
        request = self.env.call("Vault", "request_withdraw", 0, token, amount, payee, sender=who)
        fields = {
            "account": account_id(self.env.actor(who)),
            "token": token,
            "amount": amount,
            "to": payee,
            "nonce": self.env.events(request, "Vault", "WithdrawRequested")[0]["nonce"],
            "expiry": 2**40,
        }
        self.bring("release", leaves.RELEASE_LEAF, fields, who, None)

    def bring(
        self,
        call: str,
        kind: leaves.LeafKind,
        fields: Mapping[str, object],
        who: str,
        to: str | None,
    ) -> None:
        leaf = kind.leaf(*self.env.place("Vault"), **fields)
        receipt = self.env.call("Vault", call, *self.env.proven(leaf), *fields.values())
        if self.env.events(receipt, "Vault", "Queued"):
            amount = fields["amount"]
            assert isinstance(amount, int)
            self.waiting.append((leaf, who, to, amount))

    def end_one(self) -> None:
        """Finish a queued decision, or let its owner cancel it."""
        leaf, who, to, _ = self.waiting.pop(self.random.randrange(len(self.waiting)))
        if to is None and self.random.random() < 0.5:
            self.env.call("Vault", "take_back", 0, leaf, sender=who)
        else:
            self.env.ripen(leaf)
            self.env.call("Vault", "finish", leaf)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(n, marks=pytest.mark.more_seeds) for n in range(3, 6))]
)
def test_migration_preserves_all_balances_after_any_history(env: ContractEnv, seed: int) -> None:
    history, token = History(env, seed), env.at["DevToken"]
    successor = deploy_successor(env)
    for _ in range(12):
        history.step()
    vote(env, successor)
    for _ in range(6):
        history.step()
    env.mine(50, HAND_OVER)
    paid = int(env.call("DevToken", "balanceOf", env.actor("payee")).value)
    before = vault_balances(env, "Vault")
    after = dict(before)  # the expected balances once the queue is empty
    total = sum(before.values()) + sum(amount for *_, amount in history.waiting)
    moved = 0
    while history.waiting or any(vault_balances(env, "Vault").values()):
        if history.waiting and history.random.random() < 0.4:
            now = vault_balances(env, "Vault")
            history.end_one()
            then = vault_balances(env, "Vault")
            after = {owner: after[owner] + then[owner] - now[owner] for owner in OWNERS}
            continue
        who = history.random.choice(OWNERS)
        account, owned = account_id(env.actor(who)), vault_balances(env, "Vault")[who]
        if owned:
            env.call("Vault", "move", account, token)
            moved += 1
        with env.reverts("vault: nothing to move"):
            env.call("Vault", "move", account, token)
    assert vault_balances(env, "Next") == after
    assert moved >= 2
    out = int(env.call("DevToken", "balanceOf", env.actor("payee")).value) - paid
    assert sum(after.values()) + out == total
    assert env.call("DevToken", "balanceOf", successor).value == sum(after.values())
    assert env.call("DevToken", "balanceOf", env.at["Vault"]).value == 0


def test_the_sum_of_deposits_leaves_out_a_migration(env: ContractEnv) -> None:
    deposit(env, "alice", 1_000)
    account, token = account_id(env.actor("alice")), env.at["DevToken"]
    vote(env, deploy_successor(env))
    env.mine(1, HAND_OVER)
    assert env.events(env.call("Vault", "move", account, token), "Next", "Deposited") == []
    deposit(env, "alice", 30, "Next")
    env.call("DevToken", "mint", env.actor("bob"), 4)
    env.call("DevToken", "approve", env.at["Next"], 4, sender="bob")
    receipt = env.call("Next", "deposit_for", account, token, 4, sender="bob")
    assert receipt.logs[-1][1:] == ((DEPOSITED_TOPIC, account, word(token)), (34).to_bytes(32))
