"""The first tutorial leads to a win, and its devnet survives a suspension and a restart."""

import json
import os
import re
import signal
from contextlib import suppress

import pytest
import trio

from keeper.chain.http import HttpRpc
from keeper.common.abi import word
from keeper.devnet.results import EXECUTED_TOPIC, logged_failures, read_events
from keeper.devnet.scenarios.liquidation import until
from keeper.settings import network
from tests.support.manual import commands_of, found_in
from tests.support.resource_usage import family
from tests.support.shell import Shell

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p, pytest.mark.long]

SUSPENDED_S = 35
"""Longer than the time for which a sender waits for a receipt."""


def signal_all(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


async def wins(folder, address):
    """Return the number of liquidations that a keeper has executed."""
    venue = network.load(folder / "network.json").chains[1]
    rpc = HttpRpc(json.loads((folder / "devnet.json").read_text())["chains"][str(venue.id)])
    try:
        logs = (await read_events(rpc, venue)).events("Awards", EXECUTED_TOPIC)
    finally:
        await rpc.aclose()
    return sum(log.topics[3] == word(bytes.fromhex(address[2:])) for log in logs)


async def wait_for_a_win(folder, address, moment):
    before = await wins(folder, address)

    async def has_won():
        await trio.sleep(1)
        return await wins(folder, address) > before

    await until(f"a win {moment}", has_won, 240)


async def test_a_new_policy_wins_and_goes_on_winning(tmp_path, anvil_binary):
    start, new, join = commands_of("tutorials/first-devnet.md")
    (again,) = found_in("tutorials/first-devnet.md", r"`(keeper devnet up .*?)`")
    shell, net = Shell(tmp_path), tmp_path / "net"
    async with shell.terminal(start, "join it") as (devnet, _):
        await shell.types(new)
        async with shell.terminal(join, "of joiner: http") as (joiner, output):
            (address,) = re.findall(r"(0x\w{40}) is bonded", output)
            await wait_for_a_win(net, address, "after joining")
            assert "joiner" in await shell.types("keeper devnet status net")

            processes = family(devnet.pid) + family(joiner.pid)
            signal_all(processes, signal.SIGSTOP)
            try:
                await trio.sleep(SUSPENDED_S)
            finally:
                signal_all(processes, signal.SIGCONT)
            await wait_for_a_win(net, address, "after a suspension")

            before = await wins(net, address)
            devnet.send_signal(signal.SIGINT)
            assert await devnet.wait() == 0
            async with shell.terminal(again, "running in"):
                assert await wins(net, address) >= before
                await wait_for_a_win(net, address, "after the continuation")
    assert logged_failures(net) == []
