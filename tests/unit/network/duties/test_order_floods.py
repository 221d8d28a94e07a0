"""A crowd of small orders does not keep members from filling a larger one."""

import pytest
import trio

from keeper.network.duties.due_calls import schedule
from keeper.network.duties.due_calls.sender import POLL_S
from tests.support.due_calls import run_member
from tests.unit.network.duties.test_trigger_duty import FEE, Venue, account_id

CROWD = range(10_000, 11_000)
PRICED_AFTER_S = 32


async def last_fill_s(owners, dollars, crowd_dollars):
    """Return the time from the price until one member has sent the fills of all `owners`."""
    venue = Venue()
    for number in owners:
        venue.close(number, dollars)

    async def flood():
        await trio.sleep(20)
        for number in CROWD if crowd_dollars else ():
            venue.close(number, crowd_dollars)
        await trio.sleep(PRICED_AFTER_S - 20)
        venue.fees_of = {account_id(number): [FEE] for number in owners}
        venue.fees_of |= {account_id(number): [0] for number in CROWD}
        while True:
            venue.emit((bytes(32),))  # a new block
            await trio.sleep(POLL_S)

    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(flood)
        await run_member(venue.setting, venue, PRICED_AFTER_S + 60, venue.snapshot, size=1)
        nursery.cancel_scope.cancel()
    sent_at = {request.data[4:36]: at for at, request in reversed(venue.sent)}
    return max(sent_at.get(account_id(number), 1e9) for number in owners) - began - PRICED_AFTER_S


@pytest.mark.parametrize(
    ("owners", "dollars", "crowd_dollars"),
    [(1, 2_000_000, 1), (1, 2_000_000, 50), (1, 100, 1), (16, 2_000, 1)],
)
async def test_an_order_is_filled_as_soon_beside_smaller_ones(
    autojump_clock, monkeypatch, owners, dollars, crowd_dollars
):
    monkeypatch.setattr(schedule, "BATCH_SIZE", 8)
    alone = await last_fill_s(range(owners), dollars, 0)
    assert await last_fill_s(range(owners), dollars, crowd_dollars) <= alone + 2 * POLL_S
