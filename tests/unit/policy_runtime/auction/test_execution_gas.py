"""The bidder's gas estimate follows this keeper's receipts."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import trio

from keeper.chain.measured_gas import RECENT
from keeper.policy_runtime.auction.execution_gas import ASSUMED_GAS, ExecutionGas
from keeper.policy_runtime.recorder import CompetitionRecorder


def receipt(gas, *, succeeded=True):
    return SimpleNamespace(gas_used=gas, succeeded=succeeded)


def test_the_estimate_is_the_highest_recent_success_on_that_chain():
    gas = ExecutionGas()
    gas.note(1, receipt(30_000, succeeded=False))
    assert gas.units(1) == ASSUMED_GAS
    gas.note(1, receipt(170_000))
    assert (gas.units(1), gas.units(2)) == (170_000, ASSUMED_GAS)
    gas.note(1, receipt(600_000))
    for _ in range(RECENT):
        assert gas.units(1) == 600_000
        gas.note(1, receipt(310_000))
    assert gas.units(1) == 310_000


async def test_an_executed_award_is_measured_even_without_a_coin_price(tmp_path):
    chain = SimpleNamespace(receipt=AsyncMock(return_value=receipt(170_000)))
    recorder = CompetitionRecorder(tmp_path, {}, None, {1: chain}, Mock())
    award = SimpleNamespace(task=SimpleNamespace(target=SimpleNamespace(chain=1, subject=b"s")))
    await recorder.on_award_run(award, 0, SimpleNamespace(transaction=b"t"), 0)
    with trio.move_on_after(0):  # closes the record
        await recorder.run()
    assert recorder.execution_gas.units(1) == 170_000
