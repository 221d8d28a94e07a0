"""How often the owners' wallets are read."""

from decimal import Decimal
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.guard.margin.wallets import WalletWatch
from tests.support.exchanges.hyperliquid import now


@pytest.mark.slow
@pytest.mark.parametrize(("age_s", "reads"), [(0, 60), (3_600, 1)])
async def test_a_wallet_is_read_often_only_during_the_grace_period(
    autojump_clock, monkeypatch, age_s, reads
):
    read = AsyncMock(return_value=Mock(age=Mock(stale=""), results=[], balances=[0]))
    monkeypatch.setattr("keeper.guard.margin.wallets.read", read)
    wallets = WalletWatch(Mock(cached_response=lambda _: None), {1: Mock()}, now)
    legs = (GroupLeg(b"l", "a", Decimal(1)),)
    group = HedgeGroup(b"g", "ETH", legs, 0, changed_s=int(now()) - age_s)
    for _ in range(595):
        wallets.watch([group], {b"l": bytes(20)}, {})
        await wallets.refresh()
        await trio.sleep(1)
    assert read.await_count == reads
