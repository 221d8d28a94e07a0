"""A leaving keeper reads the end of unbonding once, and shows it."""

from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import trio
from eth_abi import encode
from trio.testing import wait_all_tasks_blocked

from keeper.common.crypto.encrypted_file import PRODUCTION_KDF_COST
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.schedule import BACKGROUND
from keeper.contracts import decode_result
from keeper.contracts.records.bonds import BondStatus
from keeper.network.epoch.manager import EpochManager
from keeper.network.epoch.unbonding import UnbondingEnd
from keeper.network.epoch.waits import unbonding
from keeper.node.monitoring.restarts import Restarter

END = 1_800_000_000


class Hub:
    """A watcher and its chain, which answers each call with the next of `ends`."""

    def __init__(self, *ends):
        self.ends, self.status, self.moved = list(ends), BondStatus.ACTIVE, trio.Event()
        self.chain, self.spec = self, SimpleNamespace(contract=lambda _: bytes(20))

    async def head(self):
        return SimpleNamespace(ref=None)

    async def call(self, *_):
        if (end := self.ends.pop(0)) is None:
            raise RemoteFault("endpoints", Reason.NO_QUORUM, "down")
        return encode(["uint256"] * 5, [4, 0, end, 0, BondStatus.LEAVING])

    async def move(self, status):
        self.status, moved, self.moved = status, self.moved, trio.Event()
        moved.set()
        await wait_all_tasks_blocked()


async def test_the_end_is_read_once_for_each_leave_and_again_after_a_fault(nursery, mock_clock):
    hub = Hub(None, END, END + 5)
    end = UnbondingEnd(hub, bytes(20), lambda: hub.status)
    nursery.start_soon(end.run)
    await hub.move(BondStatus.ACTIVE)
    assert len(hub.ends) == 3
    await hub.move(BondStatus.LEAVING)
    assert (end.until, len(hub.ends)) == (None, 2)
    mock_clock.jump(BACKGROUND.first_s)
    for _ in range(3):
        await hub.move(BondStatus.LEAVING)
    assert (end.until, len(hub.ends)) == (END, 1)
    await hub.move(BondStatus.NONE)
    assert end.until is None
    await hub.move(BondStatus.LEAVING)
    assert end.until == END + 5


def test_the_unbonding_date_is_shown_until_it_has_passed():
    assert unbonding(END, END - 1).text.endswith("unbonding until 2027-01-15 08:00:00 UTC")
    assert unbonding(END, END).text.endswith("keeper network bond withdraw")
    assert unbonding(None, END).until is None


async def test_an_undecodable_reply_is_reported_and_does_not_end_the_epoch(
    autojump_clock, monkeypatch, tmp_path
):
    async def undecodable(_):
        decode_result("Bonds", "stake", b"")

    monkeypatch.setattr(UnbondingEnd, "run", undecodable)
    monkeypatch.setattr("keeper.network.epoch.manager.candidates", lambda *_: None)
    epochs = EpochManager(
        MagicMock(restarter=Restarter()), Mock(keys=tmp_path), PRODUCTION_KDF_COST
    )
    epochs.registry, epochs.keygen = Mock(newest=lambda: None), Mock(run=trio.sleep_forever)
    with trio.move_on_after(1) as running:
        await epochs.run()
    assert running.cancelled_caught
    assert list(epochs.parts.restarter.failures()) == ["unbonding reader"]
