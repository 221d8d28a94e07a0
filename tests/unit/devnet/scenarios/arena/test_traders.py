"""The arena's traders wait for keepers that are behind."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest
import trio

from keeper.devnet.scenarios.arena.market import PriceReplay
from keeper.devnet.scenarios.arena.traders import MAX_AWARDS, ArenaTraders


@pytest.mark.parametrize("awards", [MAX_AWARDS, MAX_AWARDS + 1])
async def test_the_load_is_that_of_the_first_keeper_with_a_derived_view(awards, autojump_clock):
    restarted = {"final_view": 200, "sealed_view": 0}
    statuses = [None, restarted, {"final_view": 201, "sealed_view": 201, "awards": awards}]
    cluster = MagicMock(keepers=[Mock(status=AsyncMock(return_value=one)) for one in statuses])
    cluster.spec.chains = [Mock()]
    traders = ArenaTraders(cluster, Mock(), PriceReplay([]), 1, print)
    with trio.move_on_after(1):
        await traders.watch_load()
    assert traders.is_overloaded == (awards > MAX_AWARDS)
