"""Measurements tell whether contracts can read final blocks' hashes, and how feeds time rounds."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from keeper.chain import trio_web3
from keeper.network.deploy.block_timing import _read_feeds, _reports_block_hashes
from tests.support.chains.block_history import HISTORY

ARB_SYS, HASH, FEED = f"0x{100:040x}", b"\7" * 32, b"\2" * 20


@pytest.mark.parametrize(
    ("contracts", "depth", "accepted"),
    [((HISTORY, ARB_SYS), 4_000, True), ((ARB_SYS,), 1, False), ((), 255, True), ((), 256, False)],
)
async def test_contracts_must_reach_the_final_blocks_hash(contracts, depth, accepted):
    async def call(method, params):
        if method == "eth_call":
            return "0x" + HASH.hex()
        return "0xfe" if params[0].lower() in contracts else "0x"

    chain = SimpleNamespace(endpoints=SimpleNamespace(call=call))
    assert await _reports_block_hashes(chain, 1, HASH, depth) == accepted


@pytest.mark.parametrize(("started", "warns"), [(100, True), (88, False)])
async def test_a_market_feed_without_observation_times_is_named(monkeypatch, started, warns):
    async def call_getter(_w3, _feed, name, *_types):
        return (1, 10**8, started, 100, 1) if name == "latestRoundData" else None

    monkeypatch.setattr(trio_web3, "plain_web3", Mock())
    monkeypatch.setattr(trio_web3, "call_getter", call_getter)
    *_, untimed, _ = await _read_feeds(Mock(), [FEED])
    assert (FEED in untimed) == warns
