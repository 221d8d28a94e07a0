"""Readiness needs a view that the keeper has validated, and an index with the agreed root."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.chain.evm.client import EvmChain
from keeper.chain.index.watcher import Watcher
from keeper.common.condition import State
from keeper.network.status.index_checks import REMEMBERED_S, IndexConditions
from keeper.network.status.network_checks import NetworkConditions
from keeper.node.monitoring.conditions import alerts_of, readiness
from keeper.settings.network import ChainSpec
from keeper.snapshot.committee.rule_sets import MemberRuleSets
from tests.support.manual_clock import ManualClock
from tests.support.pages.dashboard import DashboardFixture


def problems(reporter):
    return [found for found in reporter.conditions() if found.state is State.BAD]


@pytest.mark.parametrize(
    ("validated_at", "fetching_since", "codes"),
    [
        (None, 70, ["not_validating"]),
        (70, 71, ["not_validating"]),
        (None, 100, ["starting"]),
        (10, 99, ["starting"]),
        (90, 91, []),
    ],
)
def test_final_views_from_peers_alone_are_not_enough(validated_at, fetching_since, codes):
    state = SimpleNamespace(
        outdated=None,
        application=SimpleNamespace(rule_sets=MemberRuleSets(4, 3)),
        final_at=100,
        validated_at=validated_at,
        fetching_since=fetching_since,
    )
    health = readiness(IndexConditions({}, lambda: state).conditions())
    assert [code for code, _ in health.reasons] == codes


async def test_the_first_fetch_of_a_table_is_no_urgent_alert(tmp_path):
    page = DashboardFixture(tmp_path)
    chain, watcher = next(iter(page.parts.watchers.items()))
    page.chain_errors[chain], watcher.is_fetching_table = "fetching its table from peers", True
    conditions = NetworkConditions(page.parts, page.epochs, page.status).conditions()
    assert {alert.kind for alert in alerts_of(conditions)} & {"chain", "starting"} == {"starting"}
    page.store.close()


async def test_a_differing_root_names_the_endpoint_and_is_remembered_after_the_repair():
    chain = EvmChain(7, ["http://127.0.0.1:1/v2/0123456789abcdef0123"])
    watcher, clock = Watcher(ChainSpec(7, (("Vault", bytes(20)),)), chain), ManualClock()
    reporter = IndexConditions({7: watcher}, lambda: None, clock)

    def index_block(number):
        watcher.index.append(number, bytes([number]) * 32, 0, ())
        return watcher.index.recent()[-1]

    watcher.on_final_cut(index_block(1))
    assert problems(reporter) == []
    watcher.table_at(replace(index_block(2), account_root=bytes(32)))
    (found,) = problems(reporter)
    assert "chain 7: the logs from " in found.cause
    assert "127.0.0.1:1" in found.cause
    assert "0123456789abcdef" not in found.cause
    await watcher.read_again()
    assert [found.tolerated for found in problems(reporter)] == [False]
    watcher.on_final_cut(index_block(2))
    assert [found.tolerated for found in problems(reporter)] == [True]
    clock.elapsed_s += REMEMBERED_S + 1
    assert problems(reporter) == []
