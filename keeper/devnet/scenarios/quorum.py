"""Scenario: without a quorum nothing is sealed or executed, and work resumes when it returns.

quorum − 1 keepers left ─▶ no new seal, not ready with a reason ─▶ the rest return ─▶ work resumes
"""

from collections.abc import Callable, Mapping
from typing import Any

import trio

from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.results import executions, read_chains
from keeper.devnet.scenarios.liquidation import MARKET, all_sealed
from p2p.consensus.quorum import quorum

SILENCE_S = 15.0
"""How long the outage is observed: three readiness timeouts, or thirty consensus time steps."""

Announce = Callable[[str], None]


async def run(cluster: Cluster, announce: Announce) -> dict[str, Any]:
    """Play the scenario on a running cluster and return its report."""
    async with publishing_prices(cluster) as (feeds, _):
        return await _play(cluster, feeds, announce)


async def _play(cluster: Cluster, feeds: Feeds, announce: Announce) -> dict[str, Any]:
    size = len(cluster.keepers)
    await cluster.wait("a sealed view", all_sealed, 60)
    down = cluster.keepers[quorum(size) - 1 :]
    left = cluster.keepers[: quorum(size) - 1]
    announce(f"{len(down)} of {size} keepers are stopped; a quorum is {quorum(size)}")
    for keeper in down:
        keeper.kill()
        if keeper.process is not None:
            await keeper.process.wait()
            keeper.process = None
    await trio.sleep(3.0)
    before = await cluster.wait("the rest to answer", bool, 20, left)
    await feeds.move(MARKET, -120_000)
    await trio.sleep(SILENCE_S)
    after = await cluster.wait("the rest to answer", bool, 20, left)
    ready = [await keeper.ready() for keeper in left]
    announce("nothing was sealed; restarting the stopped keepers")
    for keeper in down:
        await keeper.start()
    top = max(value["sealed_view"] for value in after.values())
    recovered = await cluster.wait("new seals", _sealed_beyond(top), 90)
    facts = await read_chains(cluster)
    codes = sorted({reason["code"] for value in ready if value for reason in value["reasons"]})
    report = {
        "ok": False,
        "keepers": size,
        "stopped": len(down),
        "sealed_without_quorum": sum(
            after[at]["sealed_view"] > before[at]["sealed_view"] for at in after
        ),
        "ready_without_quorum": sum(bool(value and value["ready"]) for value in ready),
        "reasons": codes,
        "tasks_executed": sum(len(executions(chain)) for chain in facts.values()),
        "sealed_view_after": min(value["sealed_view"] for value in recovered.values()),
    }
    report["ok"] = (
        report["sealed_without_quorum"] == 0
        and report["ready_without_quorum"] == 0
        and bool(codes)
        and report["tasks_executed"] == 0
    )
    return report


def _sealed_beyond(view: int) -> Callable[[Mapping[int, dict[str, Any]]], bool]:
    return lambda seen: all(value.get("sealed_view", 0) > view for value in seen.values())
