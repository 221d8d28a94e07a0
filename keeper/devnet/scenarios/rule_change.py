"""Take a running network to this release and its newest rules, as the upgrade guide describes."""

from collections.abc import Callable
from functools import partial
from typing import Any

from keeper.common.units import ChainId
from keeper.contracts.records import perps
from keeper.contracts.releases import defects
from keeper.devnet.cluster import Cluster, keeper_command
from keeper.devnet.results import read_events
from keeper.devnet.scenarios.liquidation import Announce, KeeperStatuses, wait_until_idle
from keeper.network.deploy.contract_calls import transaction
from keeper.network.verify.contracts import contract_versions
from keeper.settings.rules import RULE_SETS
from keeper.snapshot import governance

WATCHED_VIEWS = 10
"""The views that every keeper must seal after each step."""


async def change_release(
    cluster: Cluster, announce: Announce, on_changed: Callable[[], None] = lambda: None
) -> dict[str, Any]:
    """Upgrade the keepers one by one, then the rules, and report what became of the positions."""
    before = await _positions(cluster)
    outdated = [keeper for keeper in cluster.keepers if keeper.command != keeper_command()]
    for keeper in outdated:
        announce(f"keeper-{keeper.index} stops, and starts again with this release")
        await keeper.stop()
        keeper.command = keeper_command()
        await keeper.start()
        await _wait_for_views(cluster, cluster.spec.rule_set)
    rule_sets = [number for number in RULE_SETS if number >= cluster.spec.rule_set]
    breaker = cluster.spec.chain(cluster.spec.hub).contract("Breaker")
    for number in rule_sets[1:]:
        announce(f"the governor announces rule set {number}, and a new committee takes it up")
        proposal = governance.announcement(number, due=0)
        await cluster.wallets[cluster.spec.hub].send(
            transaction("Breaker", breaker, "propose_parameters", proposal)
        )
        await _wait_for_views(cluster, number)
    on_changed()
    await wait_until_idle(cluster, "the end of the new rules' first tasks", 60)
    after = await _positions(cluster)
    versions: dict[str, int] = {}
    for spec in cluster.contracts:  # the check of `keeper network verify`
        versions |= await contract_versions(cluster.chains[spec.id].rpc, cluster.spec, spec)
    return {
        "contract_version": min(versions.values()),
        "contract_defects": [f"{defect.contract}: {defect.text}" for defect in defects(versions)],
        "keepers_upgraded": len(outdated),
        "rule_sets": rule_sets,
        "positions_kept": len(before & after),
        "positions_changed": len(before - after),
    }


async def _wait_for_views(cluster: Cluster, rule_set: int) -> None:
    seen = await cluster.wait(f"rule set {rule_set}", partial(_has_sealed, rule_set, 1), 180)
    view = max(status["sealed_view"] for status in seen.values()) + WATCHED_VIEWS
    await cluster.wait(f"the seal of view {view}", partial(_has_sealed, rule_set, view), 90)


def _has_sealed(rule_set: int, view: int, seen: KeeperStatuses) -> bool:
    return all(
        status.get("rule_set") == rule_set and status.get("sealed_view", 0) >= view
        for status in seen.values()
    )


async def _positions(cluster: Cluster) -> set[tuple[ChainId, bytes, bytes, int]]:
    """Return the chain, account, market and size of every position, from the venues' logs."""
    found = set()
    for spec in cluster.contracts:
        facts = await read_events(cluster.chains[spec.id].rpc, spec)
        for account, legs in perps.legs(spec, facts.table).items():
            found |= {(spec.id, account, leg.market, leg.size) for leg in legs}
    return found
