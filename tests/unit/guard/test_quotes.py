"""When the cached quote of an unwind order is renewed."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.guard.quotes import OrderQuotes
from tests.unit.guard.test_planner import loan


@pytest.mark.parametrize(
    ("reason", "health", "seconds", "renewed"),
    [
        ("", 1_300_000, 3_000, False),
        ("", 1_140_000, 60, True),
        ("too expensive", 1_400_000, 60, False),
        ("too expensive", 1_300_000, 0, True),  # the oracle has caught up with the pool
    ],
)
async def test_an_order_is_quoted_again_when_it_matters(reason, health, seconds, renewed):
    asked, now = [], [0]

    async def quote(*arguments):
        asked.append(arguments)
        return SimpleNamespace(reason=reason)

    quotes, market = OrderQuotes(b"", lambda: now[0], quote), SimpleNamespace(chain=1, dex=None)
    for now[0], position in ((0, loan(1_400_000)), (seconds, loan(health))):
        quotes.get(b"key", "order", market, position)
        await quotes.refresh()
    assert len(asked) == 1 + renewed


async def test_a_quote_is_dropped_if_the_collateral_changed_during_the_request():
    market, dusted = SimpleNamespace(chain=1, dex=None), replace(loan(1_400_000), first_out=("D",))

    async def quote(*_):
        quotes.get(b"key", "order", market, dusted)
        return SimpleNamespace(reason="")

    quotes = OrderQuotes(b"", lambda: 0, quote)
    quotes.get(b"key", "order", market, loan(1_400_000))
    await quotes.refresh()
    assert quotes.get(b"key", "order", market, dusted) is None
    await quotes.refresh()
    assert quotes.get(b"key", "order", market, dusted) is not None
