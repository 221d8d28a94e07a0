"""When the cached quote of an unwind order is renewed."""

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
