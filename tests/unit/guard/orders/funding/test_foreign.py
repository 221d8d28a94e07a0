"""Another keeper's transfer is found without logs, and otherwise awaited while that is safe."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from keeper.bridges.port import Crossing
from keeper.chain.port import BlockRef, Log
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.guard.loans.balances import ChainFunds
from keeper.guard.loans.trigger import VOLATILE_RULE
from keeper.guard.orders.calls import contract_address
from keeper.guard.orders.funding.foreign import SEARCH_S, Departures
from keeper.guard.orders.funding.watched import OrderView
from keeper.guard.orders.reads import BRIDGED, LastTransfer
from keeper.guard.rescue import AUTO, GuardSettings, Rescue, RescueMethod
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


def loan_at(health_ppm):
    return SimpleNamespace(
        account=SimpleNamespace(settings=GuardSettings(0, AUTO, 0)),
        position=SimpleNamespace(health_ppm=health_ppm, rule=VOLATILE_RULE),
    )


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

    def find(
        self, health_ppm=1_100_000, held=AMOUNT, repaid=0, rescue=TRANSFER, other_ppm=2_000_000
    ):
        receiver = SimpleNamespace(
            view=OrderView("", held=held, total_left=9 * AMOUNT - repaid),
            asset=SimpleNamespace(value_of=int),
            watched=SimpleNamespace(digest=b"receiver"),
        )
        view = OrderView("", last_transfer=LastTransfer(1, SENT_S, AMOUNT, ORDER))
        loans = {rescue.account: loan_at(health_ppm), b"other": loan_at(other_ppm)}
        return self.departures.find(rescue, SimpleNamespace(view=view, receiver=receiver), loans)


@pytest.mark.parametrize("logs", [REFUSAL, []])
@pytest.mark.parametrize("offset", range(BLOCKS_PER_S))
async def test_the_receipts_show_a_transfer_in_any_block_of_its_second(logs, offset):
    origin = Origin(SENT_S * BLOCKS_PER_S + offset)
    origin.history.side_effect = [logs]
    await origin.departures.search()
    assert origin.find() == TRANSACTION


@pytest.mark.parametrize(
    ("state", "is_awaited"),
    [
        pytest.param({}, True, id="nothing has changed"),
        pytest.param({"held": 0, "repaid": AMOUNT}, True, id="older funds were repaid"),
        pytest.param({"health_ppm": 1_080_000}, True, id="the loan can still wait"),
        pytest.param({"health_ppm": 1_079_999}, False, id="the loan cannot wait"),
        pytest.param({"other_ppm": 1_079_999}, False, id="another loan needs the route"),
        pytest.param({"health_ppm": 1_220_000}, False, id="the loan is at its target"),
        pytest.param({"held": 2 * AMOUNT}, False, id="it has arrived"),
        pytest.param({"repaid": AMOUNT}, False, id="it has arrived and was repaid"),
        pytest.param({"rescue": TRANSFER.changed(partial=False)}, False, id="it is an old one"),
    ],
)
async def test_a_transfer_that_is_not_found_is_awaited_while_that_is_safe(state, is_awaited):
    origin = Origin()
    with pytest.raises(RemoteFault):
        await origin.departures.search()
    assert "no logs here" in origin.departures.failure(TRANSFER)
    assert origin.find(**state) == b""
    origin.clock.elapsed_s += SEARCH_S + 1
    assert origin.find(**state) == (b"" if is_awaited else None)
