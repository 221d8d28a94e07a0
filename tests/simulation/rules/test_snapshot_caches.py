"""Data cached from the parent view equals a full recomputation, so a new node derives the same."""

from dataclasses import replace
from typing import Any

import pytest

from keeper.snapshot.derive import derive
from keeper.snapshot.types import NO_BOOK, MissingInputs
from tests.properties import clearing_histories
from tests.support.campaign import moves as campaign
from tests.support.campaign import network as campaign_network
from tests.support.models import clearing as clearing_model


def both_ways(setting: Any, tables: Any, parent: Any, *more: Any) -> Any:
    """Derive with the parent's caches and without them, as after state transfer, and compare."""
    cached = derive(setting, tables, parent, *more)
    bare = replace(parent, book=NO_BOOK, cache=None)
    anew = derive(setting, tables, bare, *more)
    assert not isinstance(cached, MissingInputs)
    assert not isinstance(anew, MissingInputs)
    assert cached[0].legs == anew[0].legs
    assert list(cached[0].margins.items()) == list(anew[0].margins.items())
    assert not cached[0].book.mismatch  # the line above has compared every account
    assert cached[0] == anew[0]
    return cached


@pytest.fixture(autouse=True)
def compared(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (clearing_model, campaign_network):
        monkeypatch.setattr(module, "derive", both_ways)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("still", [True, False])
def test_caches_match_recomputation_on_a_model_history(seed: int, still: bool) -> None:
    assert clearing_histories.run(seed, still, 80)


def test_caches_match_recomputation_on_a_contract_history() -> None:
    campaign.Campaign(3).play(40)


def test_dust_accounts_do_not_affect_other_accounts() -> None:
    views: list[Any] = []
    for dust in (0, 300):
        env = clearing_model.ClearingEnv()
        for number in range(1, 20):
            env.deposit(
                clearing_model.trader(number),
                clearing_histories.A,
                100 * clearing_histories.USD + number,
            )
        for number in range(1_000, 1_000 + dust):
            env.deposit(clearing_model.trader(number), clearing_histories.A, 1 + number % 3)
        env.view()
        env.prices[clearing_histories.ETH] += 10**8
        views.append(env.view())
    few, many = views
    assert many.header.totals.accounts == few.header.totals.accounts + 0
    assert {account: many.margins[account] for account in few.margins} == few.margins
