"""Vault migration: members vote for a successor, anyone moves the balances, and none is lost."""

from collections.abc import Mapping
from random import Random

import pytest

from keeper.contracts import leaves
from tests.support.contracts import HAND_OVER, USD, Reverted, World, account_id

BIG = 100_000 * USD
OWNERS = ("alice", "bob", "carol", "insurance", "house")
QUORUM = 3


def deploy_successor(world: World, alias: str = "Next") -> bytes:
    """Deploy another vault of the same network."""
    delays = (50, 200, HAND_OVER)
    sizes = [(world.at["DevToken"], BIG)]
    return world.deploy("Vault", world.at["Snapshots"], *delays, sizes, [], alias=alias)


def vote(world: World, successor: bytes, voters: int = QUORUM) -> None:
    for seat in range(voters):
        world.call("Vault", "hand_over", successor, sender=f"operator {seat}")


def deposit(world: World, who: str, amount: int, vault: str = "Vault") -> None:
    world.call("DevToken", "mint", world.actor(who), amount)
    world.call("DevToken", "approve", world.at[vault], amount, sender=who)
    world.call(vault, "deposit", 0, world.at["DevToken"], amount, sender=who)


def held(world: World, vault: str) -> dict[str, int]:
    token = world.at["DevToken"]
    return {
        who: int(world.call(vault, "balance_of", account_id(world.actor(who)), token).value)
        for who in OWNERS
    }


def test_only_a_quorum_of_members_can_name_the_successor(world: World) -> None:
    deposit(world, "alice", 1_000)
    move = ("Vault", "move", account_id(world.actor("alice")), world.at["DevToken"])
    successor = deploy_successor(world)
    with world.reverts("succession: not a member"):
        world.call("Vault", "hand_over", successor, sender="thief")
    vote(world, successor, QUORUM - 1)
    with world.reverts("succession: voted already"):
        world.call("Vault", "hand_over", successor, sender="operator 0")
    with world.reverts("succession: nobody is named"):
        world.call(*move)
    world.call("Vault", "hand_over", successor, sender="operator 3")
    assert world.call("Vault", "successor").values == (
        "0x" + successor.hex(),
        world.now + HAND_OVER,
        HAND_OVER,
    )
    world.mine(1, HAND_OVER - 1)
    with world.reverts("succession: still waiting"):
        world.call(*move)
    world.mine()
    world.call(*move)
    assert (held(world, "Vault")["alice"], held(world, "Next")["alice"]) == (0, 1_000)
    with world.reverts("vault: nothing to move"):
        world.call(*move)
    with world.reverts("succession: it is final"):
        world.call("Vault", "hand_over", bytes(20), sender="operator 0")


def test_votes_for_another_successor_restart_the_delay(world: World) -> None:
    deposit(world, "alice", 1_000)
    first, second = deploy_successor(world, "First"), deploy_successor(world, "Second")
    vote(world, first)
    world.mine(1, HAND_OVER - 1)
    vote(world, second)
    world.mine()
    with world.reverts("succession: still waiting"):
        world.call("Vault", "move", account_id(world.actor("alice")), world.at["DevToken"])
    vote(world, bytes(20))  # members can also vote for no successor
    world.mine(1, HAND_OVER)
    with world.reverts("succession: nobody is named"):
        world.call("Vault", "move", account_id(world.actor("alice")), world.at["DevToken"])
    vote(world, first)  # earlier votes are discarded and can be cast again


def test_only_a_vault_of_the_same_network_can_be_named(world: World) -> None:
    for other in (world.at["Vault"], world.at["DevToken"], world.actor("thief")):
        with pytest.raises(Reverted):
            world.call("Vault", "hand_over", other, sender="operator 0")
    world.deploy("Committee", b"\x01" * 32, 10, 100, alias="Other committee")
    world.deploy("Snapshots", world.at["Other committee"], alias="Other snapshots")
    foreign = world.deploy(
        "Vault", world.at["Other snapshots"], 50, 200, HAND_OVER, [], [], alias="Foreign"
    )
    with world.reverts("vault: no vault of this network"):
        world.call("Vault", "hand_over", foreign, sender="operator 0")


class History:
    """A random sequence of deposits, transfers and releases, some of which are queued."""

    def __init__(self, world: World, seed: int) -> None:
        self.world, self.random = world, Random(seed)
        self.waiting: list[tuple[bytes, str, str | None, int]] = []
        """(leaf, payer, credited account or None for a release, amount)."""
        self.nonce = 0

    def step(self) -> None:
        who, other = self.random.sample(OWNERS, 2)
        amount = self.random.choice([1, 7, 1_000 * USD, BIG + 1, 2 * BIG])
        owned = held(self.world, "Vault")[who]
        if self.random.random() < 0.5 or owned == 0:
            deposit(self.world, who, amount)
        elif self.random.random() < 0.5:
            self.transfer(who, other, min(amount, owned))
        else:
            self.release(who, min(amount, owned))

    def transfer(self, who: str, to: str, amount: int) -> None:
        self.nonce += 1
        fields = {
            "source": account_id(self.world.actor(who)),
            "to": account_id(self.world.actor(to)),
            "token": self.world.at["DevToken"],
            "amount": amount,
            "nonce": self.nonce,
            "expiry": 2**40,
        }
        self.bring("transfer", leaves.TRANSFER, fields, who, to)

    def release(self, who: str, amount: int) -> None:
        token, payee = self.world.at["DevToken"], self.world.actor("payee")
        asked = self.world.call("Vault", "request_withdraw", 0, token, amount, payee, sender=who)
        fields = {
            "account": account_id(self.world.actor(who)),
            "token": token,
            "amount": amount,
            "to": payee,
            "nonce": self.world.events(asked, "Vault", "WithdrawRequested")[0]["nonce"],
            "expiry": 2**40,
        }
        self.bring("release", leaves.RELEASE, fields, who, None)

    def bring(
        self,
        call: str,
        kind: leaves.LeafKind,
        fields: Mapping[str, object],
        who: str,
        to: str | None,
    ) -> None:
        leaf = kind.leaf(*self.world.place("Vault"), **fields)
        sealed = self.world.seal(leaf)
        done = self.world.call("Vault", call, sealed.seal, sealed.proof(leaf), *fields.values())
        if self.world.events(done, "Vault", "Queued"):
            amount = fields["amount"]
            assert isinstance(amount, int)
            self.waiting.append((leaf, who, to, amount))

    def end_one(self) -> None:
        """Finish a queued decision, or let its owner cancel it."""
        leaf, who, to, _ = self.waiting.pop(self.random.randrange(len(self.waiting)))
        if to is None and self.random.random() < 0.5:
            self.world.call("Vault", "take_back", 0, leaf, sender=who)
        else:
            self.world.ripen(leaf)
            self.world.call("Vault", "finish", leaf)


@pytest.mark.parametrize("seed", range(6))
def test_migration_preserves_all_balances_after_any_history(world: World, seed: int) -> None:
    history, token = History(world, seed), world.at["DevToken"]
    successor = deploy_successor(world)
    for _ in range(12):
        history.step()
    vote(world, successor)
    for _ in range(6):
        history.step()
    world.mine(50, HAND_OVER)
    paid = int(world.call("DevToken", "balanceOf", world.actor("payee")).value)
    before = held(world, "Vault")
    after = dict(before)  # the expected balances once the queue is empty
    everything = sum(before.values()) + sum(amount for *_, amount in history.waiting)
    moved = 0
    while history.waiting or any(held(world, "Vault").values()):
        if history.waiting and history.random.random() < 0.4:
            now = held(world, "Vault")
            history.end_one()
            then = held(world, "Vault")
            after = {one: after[one] + then[one] - now[one] for one in OWNERS}
            continue
        who = history.random.choice(OWNERS)
        account, owned = account_id(world.actor(who)), held(world, "Vault")[who]
        if owned:
            world.call("Vault", "move", account, token)
            moved += 1
        with world.reverts("vault: nothing to move"):
            world.call("Vault", "move", account, token)
    assert held(world, "Next") == after
    assert moved >= 2
    out = int(world.call("DevToken", "balanceOf", world.actor("payee")).value) - paid
    assert sum(after.values()) + out == everything
    assert world.call("DevToken", "balanceOf", successor).value == sum(after.values())
    assert world.call("DevToken", "balanceOf", world.at["Vault"]).value == 0
