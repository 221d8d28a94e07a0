"""Dust accounts add almost no cost to a view, however many there are."""

from dataclasses import replace
from typing import Any

import pytest

from keeper.contracts.records.positions import pool_account
from keeper.margin.engine import Engine
from keeper.settings.parameters import Parameters
from keeper.snapshot.registry import build_tree
from tests.support.models.clearing import (
    ETH,
    NETWORK,
    UNIT,
    USD,
    WETH,
    A,
    B,
    ClearingEnv,
    fields,
    trader,
)

DUST = 500


def test_dust_is_not_evaluated_when_a_price_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    env, alice = ClearingEnv(), trader(1)
    env.deposit(pool_account(NETWORK, B), A, 100_000 * USD)
    env.deposit(alice, A, 1_000 * USD)
    env.request_credit(alice, 400 * USD)
    env.run(2)
    env.increase(alice, UNIT)
    for number in range(DUST):
        env.deposit(trader(1_000 + number), A, 1)
    env.view()
    evaluated, real_margin = list[int](), Engine.margin

    def counted(self: Engine, rows: Any) -> Any:
        evaluated.append(len(rows))
        return real_margin(self, rows)

    monkeypatch.setattr(Engine, "margin", counted)
    before = env.snapshot.margins[alice].equity
    env.prices[ETH] = env.prices[ETH] * 99 // 100
    env.view()
    assert env.snapshot.margins[alice].equity < before, "an account with a position is evaluated"
    assert 0 < len(evaluated) < DUST // 5


def test_dust_and_emptied_accounts_leave_the_agreed_state(env) -> None:
    for number in range(9):
        env.deposit(trader(number), A, USD if number < 6 else USD - 1)
    env.view()
    for number in range(3):
        env.deposit(trader(number), A, -USD)
    registry = env.view().state.registry
    assert sorted(entry.index for entry in registry.values()) == list(range(3))
    assert env.snapshot.header.state_root == build_tree(registry).tree.root


def test_the_dust_threshold_follows_the_price_in_steps(env) -> None:
    env.deposit(trader(1), A, 10**18 // 2_500, WETH)  # 80 cents
    for dollars, counts in ((2_000, False), (3_900, False), (4_100, True), (2_100, True)):
        env.prices[WETH] = dollars * 10**8
        assert (trader(1) in env.view().legs) is counts


def test_a_unit_of_an_unpriced_token_does_not_hide_an_account(env) -> None:
    del env.prices[WETH]
    env.deposit(trader(1), A, 100 * USD)
    env.deposit(trader(1), A, 1, WETH)
    assert trader(1) in env.view().margins


@pytest.mark.parametrize(("amount", "released"), [(USD - 1, False), (USD, True)])
def test_a_dust_account_gets_no_release(env, amount, released) -> None:
    env.deposit(trader(1), A, amount)
    env.request_withdraw(trader(1), A, amount)
    assert [decision.kind for decision in env.view().decisions] == ["Release"] * released


def test_a_profit_that_no_vault_pays_is_dust_until_it_has_grown() -> None:
    base, payee = Parameters.devnet([A, B]), trader(1)
    chains = tuple(replace(chain, transfer_minimum=USD) for chain in base.margin.chains)
    parameters = replace(base, margin=replace(base.margin, chains=chains))
    env = ClearingEnv(parameters=parameters)
    env.deposit(pool_account(NETWORK, B), A, 1_000 * USD)
    env.chains[B].set_position(trader(2), ETH, 0, 0)  # the venue has a market
    env.chains[B].add_realised(payee, USD - 1)
    for _ in range(parameters.clearing.netting_ticks):
        assert payee not in env.view().state.registry
    assert not [decision for decision in env.sealed if decision.kind == "Transfer"]
    env.chains[B].add_realised(payee, 1)
    for _ in range(2 * parameters.clearing.netting_ticks):
        assert payee in env.view().state.registry
    (paid,) = [fields(decision) for decision in env.sealed if decision.kind == "Transfer"]
    assert (paid[1], paid[3]) == (payee, USD)
