"""RPC calls are booked at the configured price."""

from types import SimpleNamespace

from keeper.common.storage.store import Store
from keeper.network.status.rpc_costs import RpcCosts
from keeper.node.income.ledger import IncomeLedger
from tests.support.manual_clock import ManualClock


def test_rpc_calls_are_booked_every_hour():
    income, clock = IncomeLedger(Store(":memory:")), ManualClock()
    watcher = SimpleNamespace(chain=SimpleNamespace(calls_a_day=48_000))
    parts = SimpleNamespace(watchers={1: watcher}, random_bytes=bytes)
    config = SimpleNamespace(chains={1: SimpleNamespace(usd_per_million_calls=10)})
    costs = RpcCosts(parts, config, income, clock)
    for now in (0, 3_599, 3_600):
        clock.elapsed_s = now
        costs.poll()
    assert [(entry.kind, entry.uusd) for entry in income.own_entries()] == [("rpc_calls", -20_000)]
    assert "48,000 RPC calls a day, about $14.40 a month" in costs.rpc_text()
