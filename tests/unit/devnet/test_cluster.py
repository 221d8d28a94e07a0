"""The keepers of a large devnet leave the CPU to its chains."""

import os
import sys

import pytest

from keeper.devnet.cluster import KeeperProcess
from keeper.devnet.sizing import MAX_TRADERS, ORDINARY_TRADERS, DevnetSize


@pytest.mark.parametrize(("traders", "added"), [(ORDINARY_TRADERS, 0), (MAX_TRADERS, 8)])
async def test_only_a_large_devnet_lowers_its_keepers_priority(tmp_path, traders, added):
    keeper = KeeperProcess(0, tmp_path, 0, 0, niceness=DevnetSize(traders).keeper_niceness)
    keeper.command = [sys.executable, "-c", "import signal; signal.pause()"]
    await keeper.start()
    try:
        assert os.getpriority(os.PRIO_PROCESS, keeper.process.pid) == min(19, os.nice(0) + added)
    finally:
        await keeper.stop()
