"""A member notices wrong figures of its vectorised engine, and derives the right bytes."""

from dataclasses import replace

import pytest

from keeper.margin import numpy_engine
from keeper.margin.columns import DIRECTION, EQUITY, HEALTH, LEG_VALUE
from keeper.network.epoch.member import rules
from keeper.snapshot.types import NO_BOOK
from tests.support.models.clearing import ETH, USD, A, B, ClearingEnv, trader

TRADERS = 20


def network():
    env = ClearingEnv(rules=rules())
    for number in range(TRADERS):
        env.deposit(trader(number), A, (500 + number) * USD)
        env.chains[B].set_position(trader(number), ETH, 10**8, -2_000 * USD)
    env.view()
    return env


def falling(env):
    env.prices[ETH] -= 10**8
    return env.view()


def break_engine(monkeypatch, damage):
    """Let the vectorised engine damage its results, and return the list of its calls."""
    evaluate, calls = numpy_engine.margins, []

    def damaged(*arguments):
        columns, outside = evaluate(*arguments)
        calls.append(damage(columns))
        return columns, outside

    monkeypatch.setattr(numpy_engine, "margins", damaged)
    return calls


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        lambda columns: columns.values[EQUITY].__iadd__(1),
        lambda columns: columns.values[DIRECTION].fill(0),
        lambda columns: columns.legs[LEG_VALUE].__isub__(1),
        lambda columns: columns.local.fill(False),
    ],
    ids=["equity", "direction", "value of a leg", "local requirement"],
)
def test_a_mismatch_is_reported_and_the_reference_engine_takes_over(monkeypatch, damage):
    healthy, faulty = network(), network()
    expected = [falling(healthy) for _ in range(3)]
    calls = break_engine(monkeypatch, damage)
    derived = [falling(faulty) for _ in range(3)]
    assert derived == expected
    assert all("the reference engine" in snapshot.book.mismatch for snapshot in derived)
    assert len(calls) == 1
    assert not expected[-1].book.mismatch


@pytest.mark.slow
@pytest.mark.parametrize("index", range(0, TRADERS, 5))
def test_an_account_that_only_the_columns_call_unhealthy_gets_no_task(monkeypatch, index):
    healthy, faulty = network(), network()
    expected = falling(healthy)
    break_engine(monkeypatch, lambda columns: columns.values[HEALTH].put(index, 5))
    assert falling(faulty) == expected


@pytest.mark.slow
def test_the_sample_reaches_every_account(monkeypatch):
    env = network()
    break_engine(monkeypatch, lambda columns: columns.values[EQUITY].put(7, 5))
    assert any(falling(env).book.mismatch for _ in range(60))


@pytest.mark.slow
@pytest.mark.parametrize("event", ["fetched state", "new epoch"])
def test_a_member_does_not_return_to_an_engine_that_has_failed(monkeypatch, event):
    env = network()
    calls = break_engine(monkeypatch, lambda columns: columns.values[EQUITY].fill(5))
    falling(env)
    if event == "fetched state":
        env.snapshot = replace(env.snapshot, book=NO_BOOK, cache=None)
    else:
        env.setting = replace(network().setting, epoch=2)
    calls.clear()
    assert falling(env).book.mismatch == env.setting.audit.mismatch != ""
    assert not calls
