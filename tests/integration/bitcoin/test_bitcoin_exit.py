"""Without keepers, an owner withdraws from the Bitcoin vault with its key and any daemon."""

import json
import subprocess
import sys
import time
from pathlib import Path

import pytest
import trio

from keeper.chain.bitcoin.encoding import address
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.vault import vault_address
from keeper.devnet.nodes.litecoind import UNITS_PER_COIN, Litecoind, run_litecoind
from tests.support.bitcoin.vault import require_litecoind
from tests.support.shared_data import ROOT
from tests.support.signing.keys import deal

NETWORK = NETWORKS["litecoin-regtest"]
DAY = 86_400
MEDIAN_OF = 11


@pytest.fixture(autouse=True)
def _daemon() -> None:
    require_litecoind()


async def keeper(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    """Run a command as its user does."""
    command = [sys.executable, "-m", "keeper", "trade", "bitcoin", *arguments]
    return await trio.run_process(
        command,
        cwd=ROOT,
        stdin=b"a password\n",
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        start_new_session=True,  # without a terminal
    )


async def pass_days(daemon: Litecoind, until: int) -> None:
    """Let the ledger's own time, the median of eleven blocks, reach a moment."""
    await daemon.call("setmocktime", until)
    await daemon.mine(MEDIAN_OF)


async def test_the_owner_exits_without_keepers_after_90_days(tmp_path: Path) -> None:
    generated = await keeper("key", str(tmp_path / "owner.key"), "--json")
    public = bytes.fromhex(json.loads(generated.stdout)["public"].removeprefix("0x"))
    again = await keeper("key", str(tmp_path / "owner.key"))
    assert again.returncode != 0  # a key is never written over
    group, _ = deal(3, 4)  # its shares are lost
    own = vault_address(NETWORK, group.x_only, b"\xaa" * 32, public)
    async with run_litecoind(tmp_path / "litecoin") as daemon:
        now = int(time.time())
        for value in (2 * UNITS_PER_COIN, UNITS_PER_COIN):
            await daemon.pay(address(NETWORK, own.locking), value)
        await daemon.mine()
        payee = await daemon.call("getnewaddress", "", "bech32")
        leave = ("exit", own.descriptor, payee, "--key", str(tmp_path / "owner.key"))
        leave = (*leave, "--daemon", daemon.url, "--json")
        await pass_days(daemon, now + 89 * DAY)
        early = await keeper(*leave)
        assert early.returncode != 0
        assert b"moved within the last 90 days; repeat this after" in early.stderr
        await pass_days(daemon, now + 91 * DAY)
        late = await keeper(*leave)
        assert late.returncode == 0, late.stderr
        shown = json.loads(late.stdout)
        assert shown["coins"] == 2
        await daemon.mine()
        assert await daemon.received(payee) == shown["units"] > 3 * UNITS_PER_COIN - 10_000
        gone = await keeper(*leave)
        assert b"has no unspent outputs" in gone.stderr
