"""Collect the overdue work that whole members report in a crash, and print it as JSON.

The scenario `trader` replays a crash day from its worst fall until finality has passed twice.
Meanwhile a saver withdraws, and every member moves funds over a bridge. Nothing fails, so every
alert is false. Run this module as its own process: it replaces the clocks.
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import json
import sys
import tempfile
from collections import defaultdict
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio

from keeper.common.condition import Condition, State
from keeper.common.units import PPM
from keeper.devnet import playground
from keeper.devnet.cluster import Cluster
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios import liquidation, trader
from keeper.devnet.scenarios.trader_prices import price_steps, read_minutes, worst_fall
from keeper.devnet.sizing import SPARE_ACCOUNTS, DevnetSize
from keeper.devnet.traders import USD, Trader, TraderActions, make_trader
from keeper.node.monitoring.overdue import OverdueWork
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from scripts.benches._resource_usage import progress
from tests.support.anvil import CACHE
from tests.support.faults.inline_policy import instant_policies
from tests.support.shared_data import shared_path
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.competition import FINALITY_S, STATUS_POLL_S
from tests.support.virtual_devnet.keepers import keepers_as_tasks, running_home
from tests.support.virtual_devnet.routing_policy import refill_policy
from tests.support.virtual_devnet.socket_clock import SocketClock

DAY = "data/coinbase_ETH_USD_2024-08-05.jsonl.xz"
FALL_MINUTES = 6
MINUTES = FALL_MINUTES + 2 * FINALITY_S // 60
MEMBERS, TRADERS = 3, 12
BLOCK_S, TICK_MS = 4, 4_000
SAVINGS_USD, ROUTED_USD = 10_000, 10_000

_shares = defaultdict[str, float](float)
"""Each kind of work → the largest part of its expected time for which it was pending."""
_alerts: dict[tuple[Path | None, str], str] = {}
"""A member's home and the subject of an alert → its last text."""
_judge = OverdueWork._judge


def _judge_and_measure(self: OverdueWork, entries: Any) -> list[Condition]:
    for entry in entries:
        share = (self._clock.now() - entry.since) / max(entry.work.expected_s, 1)
        _shares[entry.work.name] = max(_shares[entry.work.name], share)
    conditions = list(_judge(self, entries))
    for condition in conditions:
        if condition.state is State.BAD:
            _alerts[running_home(), condition.subject] = condition.cause
    return conditions


async def _move_funds(cluster: Cluster, saver: Trader, began: trio.Event) -> None:
    """When the crash begins, let the saver withdraw, and give each member funds to route."""
    await began.wait()
    await TraderActions(cluster, [saver]).request_withdrawals([saver], PPM // 2)
    hub = cluster.spec.chain(cluster.spec.hub)
    for keys in filter(None, (member.keys for member in cluster.keepers)):
        account = role_address(keys.operator, SenderRole.SETTLEMENT)
        await playground.faucet([hub], {str(hub.id): cluster.hub.url}, account, 5 * ROUTED_USD)


async def _play(cluster: Cluster, prices: tuple[int, ...]) -> dict[str, Any]:
    saver = make_trader(cluster, TRADERS, SAVINGS_USD * USD, PPM, prices[0])
    actions = TraderActions(cluster, [saver])
    await actions.fund()
    await actions.deposit()
    began = trio.Event()

    def announce(text: str) -> None:
        progress(text)
        if text.startswith("replaying"):
            began.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(_move_funds, cluster, saver, began)
        options = liquidation.Options(traders=TRADERS, prices=prices)
        report = await trader.run(cluster, options, announce)
        nursery.cancel_scope.cancel()
    statuses = [await member.status() or {} for member in cluster.keepers]
    shipments = [row for status in statuses for row in status["routing"]["shipments"]]
    return {
        "alerts": list(_alerts.values()),
        "shares": _shares,
        "liquidated": report["passive_liquidated"],
        "withdrawn_usd": sum(await actions.tokens_of([saver])) / USD,
        "transfers": sum(row["state"] == "arrived" for row in shipments),
    }


async def main(folder: Path) -> dict[str, Any]:
    """Found the network, and play the crash."""
    candles = read_minutes(shared_path(DAY))
    _, start = worst_fall(candles, FALL_MINUTES)
    async with run_cluster(
        folder,
        CACHE,
        keepers=MEMBERS,
        chains=2,
        announce=progress,
        tick_ms=TICK_MS,
        accounts=TRADERS + 1 + SPARE_ACCOUNTS,
        finality_s=FINALITY_S,
        adjust=trader.parameters,
        playground=True,
        policies={"routing": refill_policy(folder, ROUTED_USD)},
    ) as cluster:
        return await _play(cluster, price_steps(candles[start : start + 1 + MINUTES]))


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as homes,
        virtual_anvils(),
        keepers_as_tasks(),
        instant_policies(),
        patch("keeper.devnet.cluster.POLL_S", STATUS_POLL_S),
        patch.object(DevnetSize, "block_s", BLOCK_S),
        patch.object(OverdueWork, "_judge", _judge_and_measure),
    ):
        virtual = clock.go_virtual(clock.now(), SocketClock())
        result = trio.run(main, Path(homes), clock=virtual)
    sys.stdout.write(json.dumps(result) + "\n")
