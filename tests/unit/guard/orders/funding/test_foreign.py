"""Another keeper's transfer is found although one kind of request fails."""

from contextlib import suppress
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from keeper.bridges.port import Crossing
from keeper.chain.port import BlockRef, Log
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.guard.history import DAY_S
from keeper.guard.orders.calls import contract_address
from keeper.guard.orders.funding.foreign import SEARCH_S, Departures
from keeper.guard.orders.funding.service import OrderFunding
from keeper.guard.orders.reads import BRIDGED, LastTransfer
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.venues.loans.balances import ChainFunds
from tests.support.manual_clock import ManualClock

AMOUNT = 1_000
BLOCKS_PER_S = 4
SENT_S = 200
ORDER = b"o" * 32
TRANSACTION = b"t" * 32
REFUSAL = RemoteFault("node", Reason.RPC_ERROR, "no logs here")
TRANSFER = Rescue(
    b"id", b"account", RescueMethod.TRANSFER, AMOUNT, 0, "", 0, 30,
    crossing=Crossing(1, 2, b"USDC"), order=ORDER, number=1, foreign=True, partial=True,
)  # fmt: skip


class Origin:
    """A chain that refuses log queries, and a guard that has noticed a transfer on it."""

    def __init__(self, block=None):
        self.block = block
        self.history = AsyncMock(side_effect=REFUSAL)
        self.clock = ManualClock()
        self.chains = {1: self}
        self.funds = {1: ChainFunds(1_000, 1_000 // BLOCKS_PER_S)}
        self.departures = Departures(self)
        self.find()

    async def by_number(self, numbers):
        return [
            SimpleNamespace(ref=BlockRef(1, number, bytes(32)), timestamp=number // BLOCKS_PER_S)
            for number in numbers
        ]

    async def receipt_logs(self, at):
        topics = BRIDGED, bytes(32), ORDER, bytes(32)
        log = Log(at, 0, TRANSACTION, contract_address(), topics, 4 * (1).to_bytes(32))
        return [log] if at.number == self.block else []

    def find(self):
        return self.departures.find(TRANSFER, LastTransfer(1, SENT_S, AMOUNT, ORDER))


@pytest.mark.parametrize("logs", [REFUSAL, []])
@pytest.mark.parametrize("offset", range(BLOCKS_PER_S))
async def test_the_receipts_show_a_transfer_in_any_block_of_its_second(logs, offset):
    origin = Origin(SENT_S * BLOCKS_PER_S + offset)
    origin.history.side_effect = [logs]
    await origin.departures.search()
    assert origin.find() == TRANSACTION


async def test_a_recent_transfer_is_found_without_old_headers():
    origin = Origin(SENT_S * BLOCKS_PER_S)
    (sent, head) = await origin.by_number([origin.block, 1_000])
    origin.by_number = AsyncMock(side_effect=REFUSAL)
    origin.head = AsyncMock(return_value=head)
    origin.history.side_effect = [await origin.receipt_logs(sent.ref)]
    await origin.departures.search()
    _, first, last, _ = origin.history.call_args.args
    assert first <= origin.block <= last.number
    assert origin.find() == TRANSACTION


async def test_a_transfer_that_is_not_found_is_given_up_with_the_cause():
    origin = Origin()
    with pytest.raises(RemoteFault):
        await origin.departures.search()
    assert origin.find() == b""
    origin.clock.elapsed_s += SEARCH_S + 1
    assert origin.find() is None
    assert "no logs here" in origin.departures.failure(TRANSFER)


def test_a_transfer_that_was_given_up_is_reported_for_a_day_also_after_a_restart():
    given_up = TRANSFER.ended(RescueState.FAILED, SEARCH_S, "no logs here")
    unfound = OrderFunding(None, [given_up]).unfound
    (condition,) = unfound.conditions(DAY_S)
    assert condition.state == "bad"
    assert "no logs here" in condition.cause
    assert [one.state for one in unfound.conditions(SEARCH_S + DAY_S)] == ["ok"]
    others = [TRANSFER, given_up.changed(foreign=False), given_up.changed(departure=TRANSACTION)]
    assert not list(OrderFunding(None, others).unfound.conditions(DAY_S))


def test_the_alert_ends_when_the_transfer_is_found():
    unfound = OrderFunding(None, [TRANSFER.ended(RescueState.FAILED, SEARCH_S, "")]).unfound
    assert [one.state for one in unfound.conditions(SEARCH_S)] == ["bad"]
    del unfound.by_id[TRANSFER.id]
    assert [one.state for one in unfound.conditions(SEARCH_S)] == ["ok"]


async def test_a_late_transfer_is_searched_at_growing_intervals_from_its_stored_time():
    origin, stored = Origin(), TRANSFER.changed(sent_s=SENT_S)
    origin.departures = Departures(origin)
    for origin.clock.elapsed_s in range(0, DAY_S + 900, 10):
        assert not origin.departures.find(stored, None)
        origin.block = SENT_S * BLOCKS_PER_S if origin.clock.elapsed_s >= DAY_S else None
        with suppress(RemoteFault):
            await origin.departures.search()
        if origin.departures.find(stored, None):
            break
    assert origin.departures.find(stored, None) == TRANSACTION
    assert origin.history.call_count < 150
