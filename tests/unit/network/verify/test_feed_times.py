"""`verify` fails for a feed whose last rounds all lack a time of observation."""

from unittest.mock import Mock

import pytest
from eth_abi.abi import encode

from keeper.common.units import symbol
from keeper.contracts import artifact
from keeper.network.deploy.block_timing import ROUND_TYPES, BlockTiming
from keeper.network.verify import risks
from tests.support.releases.released_contracts import sample_code

FEED, PHASE = b"\2" * 20, 3 << 64


@pytest.mark.slow
@pytest.mark.parametrize(
    ("delays_s", "is_local", "fails"),
    [
        ([12, 0, 0, 0], False, True),
        ([0, 12, 0, 0], False, False),
        ([0, 0], False, False),
        ([0, 0, 0], True, False),
    ],
)
async def test_three_untimed_rounds_fail(delays_s, is_local, fails, monkeypatch):
    async def call(method, params=()):
        if method != "eth_call":
            has_code = is_local and method == "eth_getCode"
            return "0x" + (sample_code(artifact("DevFeed").bytecode).hex() if has_code else "01")
        argument = params[0]["data"][10:]
        number = max(0, int(argument, 16) - PHASE) if argument else len(delays_s)
        times = (100 - delays_s[number - 1], 100) if number else (0, 0)
        return "0x" + encode(ROUND_TYPES, (PHASE + number, 10**8 if number else 0, *times, 0)).hex()

    session = Mock(rpc=lambda _chain: Mock(call=call))
    plan = Mock(
        chains=[
            Mock(
                id=1,
                markets=[
                    Mock(symbol=symbol("ETH-USD"), feed=FEED, heartbeat_s=60, threshold_ppm=1)
                ],
            )
        ]
    )
    timing = BlockTiming(2_000, 60, untimed_feeds=frozenset({FEED}))
    monkeypatch.setattr(risks, "stated_risks", lambda *_: ())
    found = await risks.plan_risks(session, plan, {1: timing}, None)
    assert ["ETH-USD on chain 1 have no time" in risk for risk in found] == [True] * fails
