"""The devnet's miner tolerates a second miner, and mines no block with a future timestamp."""

import time

import pytest

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.devnet.nodes.litecoind import mine_blocks, run_litecoind
from tests.support.bitcoin.vault import require_litecoind


class Daemon:
    """Rejects the first request, after another miner has added `foreign` blocks."""

    def __init__(self, foreign):
        self.height, self.foreign, self.requests = 100, foreign, []

    async def call(self, method, params=()):
        if method == "getblockcount":
            return self.height
        self.requests.append(params[0])
        if len(self.requests) == 1:
            self.height += self.foreign
            raise RemoteFault("daemon", Reason.RPC_ERROR, "ProcessNewBlock, block not accepted")
        self.height += params[0]
        return []


async def test_blocks_of_another_miner_count_toward_the_target():
    daemon = Daemon(foreign=3)
    assert await mine_blocks(daemon, 10, "address") == 110
    assert daemon.requests == [10, 7]


async def test_a_rejected_block_is_an_error_if_the_chain_did_not_grow():
    with pytest.raises(RemoteFault, match="not accepted"):
        await mine_blocks(Daemon(foreign=0), 1, "address")


@pytest.mark.slow
async def test_a_history_has_past_timestamps_and_reaches_the_second_daemon(tmp_path):
    require_litecoind()
    async with (
        run_litecoind(tmp_path / "0", history=120) as first,
        run_litecoind(tmp_path / "1", beside=first) as second,
    ):
        assert await second.call("getblockcount") == 442 + 120
        tip = await second.call("getblockheader", await second.call("getbestblockhash"))
    assert tip["time"] <= time.time()
    assert tip["mediantime"] < time.time() - 3 * 3600
