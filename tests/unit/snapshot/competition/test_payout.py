"""The pools are paid by participation and by promises kept, never more than they hold."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.payout import PayoutRule, _in_flight
from keeper.snapshot.decisions import Decision
from tests.support.clearing_model import NETWORK, USD, A, B, World, fields

COMMITTEE = system_account(NETWORK, SystemAccount.COMMITTEE)
CONSISTENCY = system_account(NETWORK, SystemAccount.CONSISTENCY)
PROTOCOL = system_account(NETWORK, SystemAccount.PROTOCOL)


def world_with_pools() -> World:
    world = World(rules=(TransferRule(), ReleaseRule(), AwardRule(), PayoutRule()))
    world.deposit(COMMITTEE, A, 40 * USD)
    world.deposit(CONSISTENCY, B, 10 * USD)
    return world


def pay(world: World) -> list[bytes]:
    """Advance to the next payout, deliver it, and return the paid accounts."""
    ticks = world.parameters.competition.reward_ticks
    snapshot = world.view(skip=ticks - world.number % ticks)
    for decision in snapshot.decisions:
        world.bring(decision)
    return [fields(decision)[1] for decision in snapshot.decisions]


def executed(
    world: World, number: int, keeper: bytes, *, rank: int = 0, spent: int = 0, bonus: int = USD
) -> None:
    """Let a keeper have carried out a task."""
    signature = "Executed(bytes32,bytes32,address,uint256,bytes32,uint256,uint256,uint256)"
    types = ["uint256", "bytes32", "uint256", "uint256", "uint256"]
    topics = [number.to_bytes(32, "big"), bytes(32), keeper.rjust(32, b"\0")]
    values = (rank, bytes(32), 1, bonus, spent)
    world.chains[B].log("Awards", signature, topics, types, *values)


def test_members_share_the_committee_pool_by_views() -> None:
    world = world_with_pools()
    for _ in range(5):
        world.view()
    paid = pay(world)
    assert sorted(paid) == sorted(NETWORK.account(member) for member in world.addresses)
    assert {world.balance(account, A) for account in paid} == {10 * USD}
    assert world.balance(COMMITTEE, A) == 0
    assert world.balance(CONSISTENCY, B) == 10 * USD


def test_nothing_is_paid_twice_while_it_is_in_flight() -> None:
    world = world_with_pools()
    ticks = world.parameters.competition.reward_ticks
    assert len(world.view(skip=ticks).decisions) == 4
    assert world.view(skip=ticks).decisions == ()


def test_a_payment_on_its_way_leaves_the_same_vault_of_another_chain_alone() -> None:
    """An identical deployment has the same address on every chain."""
    vault, token, pool = b"\1" * 20, b"\2" * 20, b"\3" * 32
    sent = Decision("Transfer", A, vault, b"", b"", (pool, bytes(32), token, 7, 1, 1))
    context: Any = SimpleNamespace(outstanding=(sent,))
    assert [_in_flight(context, (chain, vault, token), pool) for chain in (A, B)] == [7, 0]


def test_the_consistency_pool_pays_by_execution_record() -> None:
    world = world_with_pools()
    good, bad = b"\x07" * 20, b"\x08" * 20
    model = world.chains[B]
    for number, keeper in enumerate((good, good, bad)):
        executed(world, number, keeper)
    topics = [b"\1" * 32, bad.rjust(32, b"\0")]
    model.log("Awards", "NoShow(bytes32,address,uint256)", topics, ["uint256"], 5)
    pay(world)
    assert world.balance(NETWORK.account(good), B) == 8 * USD
    assert world.balance(NETWORK.account(bad), B) == 2 * USD


def refunds(held: int) -> tuple[World, bytes, bytes]:
    """Return a world whose protocol account holds something, and two winners: thrifty, lavish."""
    world = World(rules=(TransferRule(), ReleaseRule(), AwardRule(), PayoutRule()))
    rules = world.parameters.competition
    world.deposit(PROTOCOL, A, held)
    thrifty, lavish = b"\x07" * 20, b"\x08" * 20
    allowed = rules.gas_allowance * rules.bond_per_unit
    executed(world, 1, thrifty, spent=allowed // 2, bonus=9 * USD)
    executed(world, 2, lavish, spent=3 * allowed, bonus=9 * USD)
    return world, thrifty, lavish


def test_a_winner_keeps_half_of_the_gas_it_saved() -> None:
    world, thrifty, lavish = refunds(100 * USD)
    allowed = world.parameters.competition.gas_allowance
    executed(world, 3, b"\x09" * 20, rank=1, spent=1, bonus=9 * USD)
    pay(world)
    spent = allowed // 2
    assert world.balance(NETWORK.account(thrifty), A) - spent == (allowed - spent) // 2
    assert world.balance(NETWORK.account(lavish), A) == allowed
    assert world.balance(NETWORK.account(b"\x09" * 20), A) == 0
    pay(world)
    assert world.balance(PROTOCOL, A) == 100 * USD - allowed - spent - (allowed - spent) // 2


def test_a_refund_that_the_account_cannot_pay_is_paid_later() -> None:
    world, thrifty, lavish = refunds(USD)
    rules = world.parameters.competition
    pay(world)
    assert world.balance(PROTOCOL, A) <= 1
    world.deposit(PROTOCOL, A, 100 * USD)
    pay(world)
    assert world.balance(NETWORK.account(lavish), A) == rules.gas_allowance
    assert world.balance(NETWORK.account(thrifty), A) == rules.gas_allowance * 3 // 4


def test_a_refund_is_never_above_the_bonus() -> None:
    world, _, _ = refunds(100 * USD)
    poor = b"\x0a" * 20
    executed(world, 4, poor, spent=10**30, bonus=USD // 10)
    pay(world)
    assert world.balance(NETWORK.account(poor), A) == USD // 10


def priced(rule_set: int, **costs: int) -> World:
    base = Parameters.devnet([A, B])
    chains = tuple(replace(chain, **costs) for chain in base.margin.chains)
    parameters = replace(base, margin=replace(base.margin, chains=chains))
    return World(rules=(PayoutRule(),), parameters=parameters, rule_set=rule_set)


@pytest.mark.parametrize(("rule_set", "payments"), [(1, 4), (2, 0)])
def test_a_share_below_the_chains_minimum_stays_in_the_pool(rule_set: int, payments: int) -> None:
    world = priced(rule_set, transfer_minimum=11 * USD)
    world.deposit(COMMITTEE, A, 40 * USD)
    assert len(pay(world)) == payments
    world.deposit(COMMITTEE, A, 44 * USD)
    assert len(pay(world)) == 4


@pytest.mark.parametrize(("rule_set", "refunded"), [(1, 0), (2, 3)])
def test_members_are_refunded_for_decisions_that_arrived(rule_set: int, refunded: int) -> None:
    world = priced(rule_set, transaction_cost=USD)
    world.deposit(COMMITTEE, A, 40 * USD)
    world.deposit(PROTOCOL, A, 100 * USD)
    payments = world.view(skip=world.parameters.competition.reward_ticks).decisions
    for decision in payments[:3]:  # the fourth expires
        world.bring(decision)
    world.view()
    pay(world)
    assert world.balance(PROTOCOL, A) == (100 - refunded) * USD
