"""Gas estimates follow complete sets of successful receipts."""

from types import SimpleNamespace

import pytest
import trio

from keeper.chain.measured_gas import MeasuredGas
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason


def receipt(gas_used, succeeded=True):
    return SimpleNamespace(gas_used=gas_used, succeeded=succeeded)


@pytest.mark.parametrize(
    ("second", "units"),
    [(receipt(900), 1_000), (receipt(900, False), 7), (None, 7), ("fault", 7), ("silence", 7)],
)
async def test_only_complete_measurements_count(second, units, autojump_clock):
    async def receipts(_):
        if second == "fault":
            raise RemoteFault("endpoint", Reason.ENDPOINT_DOWN, "down")
        if second == "silence":
            await trio.sleep_forever()
        return receipt(100), second

    gas = MeasuredGas(7)
    await gas.measure("one lane", SimpleNamespace(receipts=receipts), [b"a", b"b"])
    assert (gas.units("one lane"), gas.units("another lane")) == (units, 7)
