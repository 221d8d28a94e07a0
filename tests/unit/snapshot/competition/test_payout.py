"""Reward pools pay by participation and reliability, and never more than they hold."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from keeper.common.storage.codec import Codec
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.payout import PayoutRule
from keeper.snapshot.competition.payout_state import PayoutState, decode_payouts, refunds_owed
from keeper.snapshot.competition.track_records import add_executions
from keeper.snapshot.forgery import Forgery, SealEffect
from tests.support.models.clearing import NETWORK, USD, A, B, ClearingEnv, fields
from tests.support.models.standby import StandbyEnv

COMMITTEE = system_account(NETWORK, SystemAccount.COMMITTEE)
CONSISTENCY = system_account(NETWORK, SystemAccount.CONSISTENCY)
PROTOCOL = system_account(NETWORK, SystemAccount.PROTOCOL)


def env_with_pools() -> ClearingEnv:
    env = ClearingEnv(rules=(TransferRule(), ReleaseRule(), AwardRule(), PayoutRule()))
    env.deposit(COMMITTEE, A, 40 * USD)
    env.deposit(CONSISTENCY, B, 10 * USD)
    return env


def pay(env: ClearingEnv) -> list[bytes]:
    """Advance to the next payout, deliver it, and return the paid accounts."""
    ticks = env.parameters.competition.reward_ticks
    snapshot = env.view(skip=ticks - env.number % ticks)
    for decision in snapshot.decisions:
        env.bring(decision)
    return [fields(decision)[1] for decision in snapshot.decisions]


def executed(
    env: ClearingEnv, number: int, keeper: bytes, *, rank: int = 0, spent: int = 0, bonus: int = USD
) -> None:
    """Log that a keeper executed a task."""
    signature = "Executed(bytes32,bytes32,address,uint256,bytes32,uint256,uint256,uint256)"
    types = ["uint256", "bytes32", "uint256", "uint256", "uint256"]
    topics = [number.to_bytes(32, "big"), bytes(32), keeper.rjust(32, b"\0")]
    values = (rank, bytes(32), 1, bonus, spent)
    env.chains[B].log("Awards", signature, topics, types, *values)


def test_members_share_the_committee_pool_by_views() -> None:
    env = env_with_pools()
    env.pass_views(5)
    paid = pay(env)
    assert sorted(paid) == sorted(NETWORK.account(member) for member in env.addresses)
    assert {env.balance(account, A) for account in paid} == {10 * USD}
    assert env.balance(COMMITTEE, A) == 0
    assert env.balance(CONSISTENCY, B) == 10 * USD


def test_nothing_is_paid_twice_while_it_is_in_flight() -> None:
    env = env_with_pools()
    ticks = env.parameters.competition.reward_ticks
    assert len(env.view(skip=ticks).decisions) == 4
    assert env.view(skip=ticks).decisions == ()


def test_the_consistency_pool_pays_by_execution_record() -> None:
    env = env_with_pools()
    good, bad = b"\x07" * 20, b"\x08" * 20
    model = env.chains[B]
    for number, keeper in enumerate((good, good, bad)):
        executed(env, number, keeper)
    executed(env, 3, good, rank=1)
    topics = [(3).to_bytes(32), bad.rjust(32, b"\0")]
    model.log("Awards", "NoShow(bytes32,address,uint256)", topics, ["uint256"], 5)
    pay(env)
    assert env.balance(NETWORK.account(good), B) == 8 * USD
    assert env.balance(NETWORK.account(bad), B) == 2 * USD


def test_small_liquidations_earn_a_small_share() -> None:
    env, small, large = priced(), b"\x07" * 20, b"\x08" * 20
    env.deposit(CONSISTENCY, B, 10 * USD)
    for number in range(9):
        executed(env, number, small)
    executed(env, 9, large, bonus=891 * USD)
    pay(env)
    assert env.balance(NETWORK.account(small), B) == USD // 10


def refunds(protocol_balance: int) -> tuple[ClearingEnv, bytes, bytes]:
    """Return a model with a funded protocol account, and a thrifty and a lavish winner."""
    env = ClearingEnv(rules=(TransferRule(), ReleaseRule(), AwardRule(), PayoutRule()))
    rules = env.parameters.competition
    env.deposit(PROTOCOL, A, protocol_balance)
    thrifty, lavish = b"\x07" * 20, b"\x08" * 20
    allowed = rules.gas_allowance * rules.bond_per_unit
    executed(env, 1, thrifty, spent=allowed // 2, bonus=9 * USD)
    executed(env, 2, lavish, spent=3 * allowed, bonus=9 * USD)
    return env, thrifty, lavish


def test_a_winner_keeps_half_of_the_gas_it_saved() -> None:
    env, thrifty, lavish = refunds(100 * USD)
    allowed = env.parameters.competition.gas_allowance
    executed(env, 3, b"\x09" * 20, rank=1, spent=1, bonus=9 * USD)
    pay(env)
    spent = allowed // 2
    assert env.balance(NETWORK.account(thrifty), A) - spent == (allowed - spent) // 2
    assert env.balance(NETWORK.account(lavish), A) == allowed
    assert env.balance(NETWORK.account(b"\x09" * 20), A) == 0
    pay(env)
    assert env.balance(NETWORK.account(lavish), A) == allowed


def test_a_refund_that_the_account_cannot_pay_is_paid_later() -> None:
    env, thrifty, lavish = refunds(USD)
    rules = env.parameters.competition
    pay(env)
    assert env.balance(PROTOCOL, A) <= 1
    env.deposit(PROTOCOL, A, 100 * USD)
    pay(env)
    assert env.balance(NETWORK.account(lavish), A) == rules.gas_allowance
    assert env.balance(NETWORK.account(thrifty), A) == rules.gas_allowance * 3 // 4


def test_a_refund_is_never_above_the_bonus() -> None:
    env, _, _ = refunds(100 * USD)
    poor = b"\x0a" * 20
    executed(env, 4, poor, spent=10**30, bonus=USD // 10)
    pay(env)
    assert env.balance(NETWORK.account(poor), A) == USD // 10


def priced(**costs: int) -> ClearingEnv:
    base = Parameters.devnet([A, B])
    chains = tuple(replace(chain, **costs) for chain in base.margin.chains)
    parameters = replace(base, margin=replace(base.margin, chains=chains))
    return ClearingEnv(rules=(PayoutRule(),), parameters=parameters)


def test_a_share_below_the_chains_minimum_stays_in_the_pool() -> None:
    env = priced(transfer_minimum=11 * USD)
    env.deposit(COMMITTEE, A, 40 * USD)
    assert len(pay(env)) == 0
    env.deposit(COMMITTEE, A, 44 * USD)
    assert len(pay(env)) == 4


def test_members_are_refunded_for_decisions_that_arrived() -> None:
    env = priced(transaction_cost=USD)
    env.deposit(COMMITTEE, A, 40 * USD)
    env.deposit(PROTOCOL, A, 100 * USD)
    payments = env.view(skip=env.parameters.competition.reward_ticks).decisions
    for decision in payments[:3]:  # the fourth expires
        env.bring(decision)
    env.view()
    state = env.snapshot.state.rules["payout"]
    assert sum(refunds_owed(decode_payouts(state), member) for member in env.addresses) == 3 * USD


def test_a_standby_claim_is_refunded_no_more_than_a_fill_costs_on_the_cheapest_chain() -> None:
    base, costs = Parameters.devnet([A, B]), {A: USD, B: USD // 50}
    chains = tuple(replace(at, transaction_cost=costs[at.chain]) for at in base.margin.chains)
    env = StandbyEnv(parameters=replace(base, margin=replace(base.margin, chains=chains)))
    order = env.lock()
    env.request(order)
    env.rescue(order, bytes([1]) * 20)
    env.view()
    env.relay()
    env.view()
    state = Codec[PayoutState](PayoutState).decode(env.snapshot.state.rules["payout"])
    assert [record.gas for record in state.track_records.values()] == [costs[B]]


def test_a_forged_award_earns_no_reward() -> None:
    env, spec = ClearingEnv(), NETWORK.chain(B)
    executed(env, 1, b"\x07" * 20)
    effect = SealEffect(B, spec.contract("Awards") or b"", b"", b"", 1, b"", b"", 0)
    context: Any = SimpleNamespace(
        parameters=env.parameters,
        forgery=Forgery((effect,)),
        chains_at_cut=lambda: [(spec, env.chains[B].table)],
    )
    assert len(add_executions(context, {}, pruning_chains=spec.folds)) == 0
