"""The repeat of an interrupted order sends nothing twice, and swallows no order that is new."""

import errno
import time
from unittest.mock import patch

import pytest

from keeper.common.errors import LocalError
from keeper.trader import StillPendingError
from keeper.trader.connection import session
from tests.integration.trader.venue_steps import net, sizes
from tests.support.chains.trader_chains import VENUE
from tests.support.chains.trader_venues import folder

__all__ = ["folder", "net"]
pytestmark = pytest.mark.anvil


class Trader:
    def __init__(self, client, keeper):
        self.client, self.keeper = client, keeper

    def order(self, **options):
        return self.client.order("ETH-USD", 1, chain=VENUE, **options)

    def interrupt(self, **options):
        with (
            patch.object(self.keeper, "work", side_effect=KeyboardInterrupt),
            pytest.raises(KeyboardInterrupt),
        ):
            self.order(**options)

    def ether(self):
        self.keeper.work()
        return sizes(self.client).get(VENUE, 0) / 10**8


@pytest.fixture
def trader(net, monkeypatch):
    client, keeper = net
    monkeypatch.setattr(session.time, "sleep", lambda _: keeper.work())
    client.credit(1_000, chain=VENUE)
    return Trader(client, keeper)


@pytest.mark.parametrize("wait", [True, False])
def test_a_repeat_continues_the_order_and_the_next_call_is_new(trader, wait):
    trader.interrupt()
    for ether in (1, 2):
        trader.order(wait=wait)
        assert trader.ether() == ether


def test_a_repeat_after_a_timeout_continues_the_order(trader):
    link = trader.client.connection
    with (
        patch.object(link, "timeout_s", 0.3),
        patch.object(trader.keeper, "work", lambda: time.sleep(0.1)),
        pytest.raises(StillPendingError),
    ):
        trader.order()
    trader.order()
    assert trader.ether() == 1


def test_the_same_close_of_a_position_that_was_opened_again_is_new(trader):
    trader.order()
    trader.interrupt(close=True)
    assert trader.ether() == 0
    trader.order()
    trader.order(close=True)
    assert trader.ether() == 0


def test_a_repeat_in_another_spelling_continues_the_order(trader):
    trader.interrupt(worst=3_100)
    trader.client.order("eth-usd", "1.0", chain=str(VENUE), worst="$3,100.00")
    assert trader.ether() == 1


@pytest.mark.parametrize("write", ["replace_file", "lock_file"])
def test_a_full_disk_refuses_an_opening_and_a_withdrawal_and_warns_of_a_close(trader, write):
    trader.order()
    full = OSError(errno.ENOSPC, "No space left on device")
    with patch(f"keeper.trader.intents.intent.{write}", side_effect=full):
        for call in (trader.order, lambda: trader.client.withdraw(1, chain=VENUE)):
            with pytest.raises(LocalError, match="No space left"):
                call()
        assert trader.ether() == 1
        with pytest.warns(UserWarning, match="a repeat of it is sent again") as warnings:
            trader.order(close=True)
    assert len(warnings) == 1
    assert trader.ether() == 0
