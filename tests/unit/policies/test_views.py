"""The fields, the schedule and the past prices of views."""

import pytest
from msgspec.structs import replace

from keeper.common.storage.store import Store
from keeper.node.policy_runtime.instance import PriceStore
from policies.api import Kind, MarketView, Ready
from policies.closer import Closer, CloserConfig
from policies.filling import Filling
from policies.liquidation import Liquidation
from policies.records.folder import RecordFolder
from policies.records.format import Viewed, entries_in, views_of
from policies.testing import crash_views, make_view
from policies.views import DEFINITIONS, ViewFeed


def ready(kind=Kind.LIQUIDATION, history=3, step_s=10):
    return Ready("1", kind, 50, 256, history=history, history_step_s=step_s)


def at(second):
    return make_view({"ETH": 1_000 + second}, second=second)


def past(view):
    return [price // 10**8 - 1_000 for price in view.history[0].prices]


@pytest.mark.parametrize("kind", list(Kind))
def test_a_view_holds_only_the_fields_of_its_kind(kind):
    view, empty = ViewFeed(ready(kind)).next(crash_views(kind)[-2]), MarketView(0, 0, 0)
    filled = {
        name for name in view.__struct_fields__ if getattr(view, name) != getattr(empty, name)
    }
    assert {"prices", "history"} <= filled <= DEFINITIONS[kind].fields


def test_the_history_has_the_first_price_of_each_step_and_survives_a_restart():
    feed, store = ViewFeed(ready()), Store(":memory:")
    shown = [feed.next(at(second)) for second in (0, 4, 11, 19, 45, 52)]
    assert [past(view) for view in shown[1::2]] == [[0], [0, 11], [11, 45, 52]]
    prices = PriceStore(store, "it")
    for sample in feed.samples:
        prices.add(sample, oldest_ms=feed.samples[1][0])
    assert ViewFeed(ready(), prices.load()).next(at(53)) == feed.next(at(53))
    assert past(ViewFeed(ready(step_s=20), prices.load()).next(at(53))) == [11, 45]
    store.close()


def test_a_record_stores_a_history_only_when_it_changes(tmp_path):
    feed, folder = ViewFeed(ready()), RecordFolder(tmp_path, {})
    feed.next(at(-50))
    shown = [feed.next(at(second)) for second in range(25)]
    for view in shown:
        folder.append(Viewed(view, state=b""))
    folder.close()
    stored = [entry.view for entry in entries_in(tmp_path)]
    assert sum(bool(view.history) for view in stored) == 3
    assert list(views_of(tmp_path)) == list(map(ViewFeed(ready()).next, stored)) == shown


def test_a_routing_policy_is_not_called_more_often_than_on_a_node():
    feed = ViewFeed(ready(Kind.ROUTING))
    views = (feed.next(at(second)) for second in range(12) if feed.is_due(at(second).now_ms))
    assert [view.seed for view in views] == [0, 5, 10]


@pytest.mark.parametrize("policy", [Liquidation(), Closer(CloserConfig()), Filling()])
def test_a_built_in_policy_does_nothing_without_work_so_a_node_may_skip_the_call(policy):
    state = b""
    for view in crash_views(Kind.LIQUIDATION):
        state = policy.decide(view, state)[1]
        decisions, after = policy.decide(replace(view, tasks=(), orders=()), state)
        assert (list(decisions), after) == ([], state)


def test_a_sample_dated_in_the_future_is_dropped_and_one_old_view_drops_nothing():
    feed, store = ViewFeed(ready()), Store(":memory:")
    prices = PriceStore(store, "it")
    for second in (100, 110, 0, 120, 9_000):
        shown = feed.next(at(second))
        prices.add(feed.samples[-1], feed.samples[0][0])
    assert past(shown) == [110, 120, 9_000]
    feed = ViewFeed(ready(), prices.load())
    assert [past(feed.next(at(second))) for second in (130, 140)][-1] == [110, 120, 140]
    prices.add(feed.samples[-1], feed.samples[0][0])
    assert prices.load() == list(feed.samples)
    store.close()
