"""Scenario: without a quorum nothing is sealed or executed, and work resumes when it returns.

a trader opens a long ─▶ quorum − 1 keepers are left ─▶ prices fall ─▶ no seal, no liquidation,
not ready with a reason ─▶ the others return ─▶ the trader is liquidated
"""

from collections.abc import Callable, Mapping
from typing import Any

import trio

from keeper.common.units import ChainId, symbol
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.launch import Announce
from keeper.devnet.results import ChainFacts, executions
from keeper.devnet.scenarios.liquidation import MARKET, Options, all_sealed, take_positions, until
from keeper.devnet.scenarios.report import unhealthy
from keeper.devnet.traders import HIGH_LEVERAGE_PPM, USD, TraderActions, make_trader
from p2p.consensus.quorum import quorum
from tests.support.scenarios.clusters import kill_all, start_all
from tests.support.scenarios.events import read_all_events

DEPOSIT, LEVERAGE_PPM, SHOCK_PPM = 5_000 * USD, max(HIGH_LEVERAGE_PPM), -120_000
"""One trader's long position, and the price fall that makes it liquidatable."""
SILENCE_S = 15.0
"""How long the outage is observed: three readiness timeouts, or thirty consensus time steps."""


async def run(cluster: Cluster, announce: Announce) -> dict[str, Any]:
    """Play the scenario on a running cluster and return its report."""
    async with publishing_prices(cluster) as (feeds, _):
        return await _play(cluster, feeds, announce)


async def _play(cluster: Cluster, feeds: Feeds, announce: Announce) -> dict[str, Any]:
    size = len(cluster.keepers)
    await cluster.wait("a sealed view", all_sealed, 60)
    trader = make_trader(cluster, 0, DEPOSIT, LEVERAGE_PPM, feeds.prices[MARKET])
    actions = TraderActions(cluster, [trader])
    await take_positions(cluster, actions, actions, Options(traders=1), announce)
    down = cluster.keepers[quorum(size) - 1 :]
    left = cluster.keepers[: quorum(size) - 1]
    announce(f"{len(down)} of {size} keepers are stopped; a quorum is {quorum(size)}")
    await kill_all(down)
    await trio.sleep(3.0)
    before = await cluster.wait("the rest to answer", bool, 20, left)
    # A slow keeper can still receive a seal that another one has.
    last_seal = max(page["sealed_view"] for page in before.values())
    await feeds.move(MARKET, SHOCK_PPM)
    await trio.sleep(SILENCE_S)
    after = await cluster.wait("the rest to answer", bool, 20, left)
    ready = [await keeper.ready() for keeper in left]
    during_outage = await read_all_events(cluster)
    prices = {symbol(name): price for name, price in feeds.prices.items()}
    announce("restarting the stopped keepers")
    await start_all(down)
    top = max(value["sealed_view"] for value in after.values())
    recovered = await cluster.wait("new seals", _sealed_beyond(top), 90)

    async def liquidated() -> bool:
        return _executed(await read_all_events(cluster)) > 0

    await until("the trader's liquidation", liquidated, 90)
    codes = sorted({reason["code"] for value in ready if value for reason in value["reasons"]})
    report: dict[str, Any] = {
        "keepers": size,
        "stopped": len(down),
        "sealed_without_quorum": sum(page["sealed_view"] > last_seal for page in after.values()),
        "ready_without_quorum": sum(bool(value and value["ready"]) for value in ready),
        "reasons": codes,
        "tasks_executed": _executed(during_outage),
        "liquidatable": len(unhealthy(cluster, during_outage, prices)),
        "tasks_executed_after": _executed(await read_all_events(cluster)),
        "sealed_view_after": min(value["sealed_view"] for value in recovered.values()),
    }
    checks = {
        "nothing was sealed without a quorum": report["sealed_without_quorum"] == 0,
        "no keeper was ready without a quorum": report["ready_without_quorum"] == 0,
        "the keepers reported a reason": bool(codes),
        "the trader was liquidatable during the outage": report["liquidatable"] == 1,
        "nothing was executed without a quorum": report["tasks_executed"] == 0,
    }
    failed = [assertion for assertion, holds in checks.items() if not holds]
    return {"ok": not failed, "failed": failed, **report}


def _executed(facts: Mapping[ChainId, ChainFacts]) -> int:
    return sum(len(executions(chain)) for chain in facts.values())


def _sealed_beyond(view: int) -> Callable[[Mapping[int, dict[str, Any]]], bool]:
    return lambda seen: all(value.get("sealed_view", 0) > view for value in seen.values())
