"""Take a running network to this release, one keeper at a time, as the upgrade guide describes."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import trio

from keeper.common.units import ChainId
from keeper.contracts.records import perps
from keeper.devnet.cluster import Cluster, KeeperProcess, keeper_command
from keeper.devnet.launch import Announce
from keeper.devnet.results import read_events
from keeper.devnet.scenarios.liquidation import KeeperStatuses, until, wait_until_idle
from keeper.web.client import get_json
from p2p.consensus.quorum import quorum

WATCHED_VIEWS = 10
"""The views that must be sealed after each step at which one release has a quorum."""
SPLIT_S = 20.0
"""How long the committee is left without a quorum for either release."""


async def change_release(
    cluster: Cluster, announce: Announce, on_changed: Callable[[], None]
) -> dict[str, Any]:
    """Upgrade the keepers, and report on the halt and on what became of the positions."""
    before = await _positions(cluster)
    old = [keeper for keeper in cluster.keepers if keeper.command != keeper_command()]
    needed, first = quorum(len(cluster.keepers)), cluster.keepers[0]
    report: dict[str, Any] = {"keepers_upgraded": len(old)}
    for upgraded, keeper in enumerate(cluster.keepers, start=1):
        announce(f"keeper-{keeper.index} stops, and starts again with this release")
        await keeper.stop()
        sealed = await _newest_seal(cluster)
        keeper.command, started_at = keeper_command(), trio.current_time()
        await keeper.start()
        is_split = bool(old) and upgraded < needed and len(old) - upgraded < needed
        if is_split:
            await until("the alert rules_differ", partial(_names, first, old[upgraded:]), 120)
            announce("neither release has a quorum, so the committee waits")
            report["split_views_per_s"] = await _views_per_s(cluster)
            continue
        if old and upgraded == needed:
            await cluster.wait("the first seal of this release", partial(_any_sealed, sealed), 120)
            report["seal_after_quorum_s"] = round(trio.current_time() - started_at, 1)
        view = await _newest_seal(cluster) + WATCHED_VIEWS
        await cluster.wait(f"the seal of view {view}", partial(_all_sealed, view), 120)
    on_changed()
    await wait_until_idle(cluster, "the end of the new rules' first tasks", 60)
    after = await _positions(cluster)
    return report | {
        "rule_sets": sorted({cluster.spec.rule_set, (await first.status() or {})["rule_set"]}),
        "positions_kept": len(before & after),
        "positions_changed": len(before - after),
    }


async def _names(keeper: KeeperProcess, members: Sequence[KeeperProcess]) -> bool:
    """Return whether a keeper's readiness names exactly as many members of an earlier release."""
    answer = await get_json("127.0.0.1", keeper.http_port, "/readyz")
    return str(answer).count("runs an earlier release") == len(members)


async def _highest(cluster: Cluster, key: str) -> int:
    statuses = [await keeper.status() or {} for keeper in cluster.keepers]
    return max(int(status.get(key, 0)) for status in statuses)


async def _newest_seal(cluster: Cluster) -> int:
    return await _highest(cluster, "sealed_view")


async def _views_per_s(cluster: Cluster) -> float:
    first, began_at = await _highest(cluster, "view"), trio.current_time()
    await trio.sleep(SPLIT_S)
    views = await _highest(cluster, "view") - first
    return round(views / (trio.current_time() - began_at), 2)


def _any_sealed(after: int, seen: KeeperStatuses) -> bool:
    return any(status.get("sealed_view", 0) > after for status in seen.values())


def _all_sealed(view: int, seen: KeeperStatuses) -> bool:
    return all(status.get("sealed_view", 0) >= view for status in seen.values())


async def _positions(cluster: Cluster) -> set[tuple[ChainId, bytes, bytes, int]]:
    """Return the chain, account, market and size of every position, from the venues' logs."""
    found = set()
    for spec in cluster.contracts:
        facts = await read_events(cluster.chains[spec.id].rpc, spec)
        for account, legs in perps.legs(spec, facts.table).items():
            found |= {(spec.id, account, leg.market, leg.size) for leg in legs}
    return found
