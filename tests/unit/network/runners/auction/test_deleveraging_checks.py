"""A keeper bids for a deleveraging only at a current feed, and after the first side of a hedge."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from keeper.chain.index.observation import SeenPrice
from keeper.chain.port import Log
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.contracts.records.awards import EXECUTED_TOPIC
from keeper.network.runners.auction.deleveraging_checks import DeleveragingChecks
from keeper.settings.contract_versions import CONTRACTS_6, CONTRACTS_7
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from keeper.snapshot.decisions import AgreedPrice

TARGET = Target(2, b"a" * 32, b"v" * 20, b"m" * 32)
FIRST = LiquidationTask(b"1" * 32, TARGET, 5, 1_000, 1, 1, 1, 1, pool=2)
OTHER = replace(FIRST, id=b"2" * 32, target=replace(TARGET, chain=3), awaits=(FIRST.id,))
STATE = AwardState(tasks=(OTHER,), awards=(OpenAward(FIRST, b"", (), 0, 0, 0, 0, 0, 0, 0),))


def executed(size):
    data = b"".join(word.to_bytes(32) for word in (0, 0, size, 7, 7))
    return 100, (Log(Mock(), 0, b"", b"", (EXECUTED_TOPIC, FIRST.id), data),)


@pytest.mark.parametrize(
    ("answer", "is_confirmed"),
    [
        (executed(1_000), True),
        (executed(990), True),
        (executed(989), False),
        ((100, ()), False),
        (RemoteFault("chain 2", Reason.ENDPOINT_DOWN, ""), False),
    ],
)
async def test_an_execution_confirms_the_other_side(answer, is_confirmed, nursery, autojump_clock):
    watcher = Mock(head=Mock(number=100), chain=Mock(span=AsyncMock(side_effect=[answer])))
    checks = DeleveragingChecks(Mock(), {2: watcher})
    nursery.start_soon(checks.run)
    checks.on_state(STATE)
    assert not checks.confirms(OTHER, Mock())
    await trio.sleep(1)
    assert checks.confirms(OTHER, Mock()) == is_confirmed


@pytest.mark.parametrize(("feed", "is_confirmed"), [(990, True), (989, False), (1_011, False)])
def test_a_pools_close_needs_a_feed_near_the_agreed_price(feed, is_confirmed):
    prices = SeenPrice(b"other", 1_000, 0), SeenPrice(TARGET.market, feed, 0)
    network = Mock(**{"contracts_on.return_value": CONTRACTS_6})
    checks = DeleveragingChecks(network, {2: Mock(prices=prices)})
    snapshot = Mock(**{"book.is_unhealthy.return_value": False})
    snapshot.state.prices = {TARGET.market: AgreedPrice(TARGET.market, 1_000, stale=False)}
    assert checks.confirms(FIRST, snapshot) == is_confirmed
    assert checks.confirms(replace(FIRST, pool=0), snapshot)
    snapshot.book.is_unhealthy.return_value = True
    assert checks.confirms(FIRST, snapshot)
    snapshot.book.is_unhealthy.return_value = False
    network.contracts_on.return_value = CONTRACTS_7  # its award names the price
    assert checks.confirms(FIRST, snapshot)
