"""Run a complete member on virtual time, while eight traders open and close positions.

It is the only member, so it fills every order and relays every decision. The process also holds the
traders, but not the chains. The argument is the number of views, and the output is the private
memory at half of them, its maximum afterwards, and the filled orders.
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import os
import sys
import tempfile
import time
from pathlib import Path

import trio

from keeper.devnet.feeds import FIRST_PRICES, publishing_prices
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios.liquidation import Options, all_sealed, take_positions
from keeper.devnet.traders import TraderActions, make_trader
from scripts.benches._resource_usage import private_mb, progress
from tests.support.anvil import CACHE
from tests.support.faults.inline_policy import instant_policies
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.keepers import keepers_as_tasks
from tests.support.virtual_devnet.socket_clock import SocketClock

TRADERS, DEPOSIT_UUSD, LEVERAGE_PPM = 8, 10_000 * 10**6, 500_000
PAUSE_S = 30
"""The pause between two trades of a trader: about 20,000 orders a day in all."""


async def _trade(folder: Path, views: int) -> None:
    async with (
        run_cluster(folder, CACHE, keepers=1, chains=2, announce=progress, accounts=30) as cluster,
        publishing_prices(cluster),
    ):
        await cluster.wait("a sealed view", all_sealed, 60)
        terms = DEPOSIT_UUSD, LEVERAGE_PPM, FIRST_PRICES["ETH-USD"]
        traders = [make_trader(cluster, number, *terms) for number in range(TRADERS)]
        actions, options = TraderActions(cluster, traders), Options(traders=TRADERS)
        await take_positions(cluster, actions, actions, options, progress)
        view, fills, second_half = 0, TRADERS, []
        while view < views:
            await trio.sleep(PAUSE_S)
            await actions.close(traders)
            await actions.request_credit()
            await trio.sleep(PAUSE_S)
            if await actions.credited() < TRADERS:
                raise SystemExit(f"the member grants no credit after view {view}")
            await actions.open()
            status, memory_mb = await cluster.keepers[0].status() or {}, private_mb(os.getpid())
            view, fills = status["final_view"], fills + 2 * TRADERS
            progress(f"view {view}: {memory_mb:.1f} MB, {time.process_time():.0f} s of CPU time")
            if 2 * view >= views:
                second_half.append(memory_mb)
    sys.stdout.write(f"{second_half[0]} {max(second_half)} {fills}\n")


if __name__ == "__main__":
    virtual = clock.go_virtual(clock.now(), SocketClock())
    with (
        tempfile.TemporaryDirectory() as name,
        virtual_anvils(),
        keepers_as_tasks(),
        instant_policies(),
    ):
        trio.run(_trade, Path(name), int(sys.argv[1]), clock=virtual)
