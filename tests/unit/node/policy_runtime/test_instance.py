"""A policy's state is stored, and a full disk does not stop its decisions."""

from contextlib import closing

from keeper.common.errors import StoreBlockedError
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.node.policy_runtime.instance import PolicyInstance
from policies.api import MarketView
from policies.sandbox.host import Outcome, PolicySpec

SPEC = PolicySpec("hedging", "policies.hedging:Hedging", {})


async def test_a_state_that_cannot_be_stored_is_stored_at_the_next_decision(tmp_path, monkeypatch):
    def disk_full():
        raise StoreBlockedError("database or disk is full")

    async def outcome(view):
        return Outcome(1, (), b"new", "", "", 0)

    def start():
        return PolicyInstance("hedging", "", SPEC, tmp_path, store, lambda _: None, Metrics())

    with closing(Store(":memory:")) as store:
        policy = start()
        policy.host.outcome = outcome
        with monkeypatch.context() as patch:
            patch.setattr(store, "cached", disk_full)
            assert (await policy.decide(MarketView(1, 0, 0))).state == b"new"
        assert start().host.state == b""
        await policy.decide(MarketView(2, 0, 0))
        assert start().host.state == b"new"
