"""Accounts that hold next to nothing cost a view next to nothing, however many there are."""

from typing import Any

import pytest

from keeper.contracts.records.positions import house_account
from keeper.margin.engine import Engine
from tests.support.clearing_model import ETH, NETWORK, UNIT, USD, A, B, World, trader

DUST = 500


def test_dust_is_not_evaluated_when_a_price_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    world, alice = World(), trader(1)
    world.deposit(house_account(NETWORK, B), A, 100_000 * USD)
    world.deposit(alice, A, 1_000 * USD)
    world.request_credit(alice, 400 * USD)
    for _ in range(2):
        for decision in world.view().decisions:
            world.bring(decision)
    world.increase(alice, UNIT)
    for number in range(DUST):
        world.deposit(trader(1_000 + number), A, 1)
    world.view()
    evaluated, whole = list[int](), Engine.margin

    def counted(self: Engine, rows: Any) -> Any:
        evaluated.append(len(rows))
        return whole(self, rows)

    monkeypatch.setattr(Engine, "margin", counted)
    before = world.snapshot.margins[alice].equity
    world.prices[ETH] = world.prices[ETH] * 99 // 100
    world.view()
    assert world.snapshot.margins[alice].equity < before, "who has a position is"
    assert 0 < len(evaluated) < DUST // 5
