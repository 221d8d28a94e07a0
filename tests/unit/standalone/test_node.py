"""No other component of a standalone keeper keeps its guard from running."""

from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from msgspec.structs import replace

from keeper.chain.port import Fees
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.timing.clock import CLOCK
from keeper.guard.rescue import GuardedAccount, GuardSettings
from keeper.guard.wiring import open_store
from keeper.node.monitoring import gas_balance
from keeper.node.monitoring.conditions import alerts_of
from keeper.settings import config
from keeper.settings import home as home_folder
from keeper.standalone.node import StandaloneNode
from keeper.venues.deployments import section_of
from p2p.frost.keyfile import TEST_KDF_COST


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Return the settings of a home with a venue whose plug-in is missing, and its keys."""
    monkeypatch.setattr("keeper.node.policy_runtime.recorder.RecordFolder", Mock())
    keys = home_folder.create(
        tmp_path / "home", None, {1: ("http://127.0.0.1:1",)}, "secret", mode="shadow",
        p2p_port=None, http_port=9640, work=TEST_KDF_COST,
    )  # fmt: skip
    venues = {"broken": {"kind": "missing_plug_in", "chain": 1}}
    return replace(config.load(tmp_path / "home"), venues=venues), keys


async def test_a_broken_venue_stops_only_a_keeper_without_guarded_accounts(home):
    with pytest.raises(ConfigError):
        StandaloneNode(*home)
    with closing(open_store(home[0])) as store:
        store.save_account(GuardedAccount(bytes(20), "aave", GuardSettings(1, 2, 3)))
    node = StandaloneNode(*home)
    with closing(node.store), closing(node.guard):
        assert any("missing_plug_in" in text for _, text in node.health().reasons)


async def test_a_keeper_is_not_ready_before_its_liquidator_has_examined_a_block(home):
    settings, keys = home
    node = StandaloneNode(replace(settings, venues={"one": section_of("aave_v3@ethereum")}), keys)
    with closing(node.store), closing(node.guard):
        node.chains[1].latest.observe(1, CLOCK.unix_s())
        assert dict(node.health().reasons)["starting"].startswith("the liquidator of one has not")
        assert [alert.kind for alert in alerts_of(node.monitor.conditions())] == ["starting"]


async def test_a_live_liquidator_shows_why_its_fees_cannot_be_read(
    home, autojump_clock, monkeypatch
):
    async def balances(*_, **__):
        return SimpleNamespace(timestamp=0, base_fee=1, balances=(10**18,))

    async def fees():
        if is_failing:
            raise RemoteFault("node", Reason.RPC_ERROR, "eth_feeHistory is not allowed")
        return Fees(1, 1)

    settings, keys = home
    live = replace(settings.node, mode="live")
    venues = {"one": section_of("aave_v3@ethereum")}
    node, is_failing = StandaloneNode(replace(settings, node=live, venues=venues), keys), True
    monkeypatch.setattr(gas_balance, "read", balances)
    monkeypatch.setattr(node.chains[1], "fees", fees)
    node.chains[1].latest.observe(1, CLOCK.unix_s())
    with closing(node.store), closing(node.guard):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.gas.run)
            await trio.sleep(16)
            assert "eth_feeHistory" in dict(node.health().reasons)["chain"]
            assert any(
                "eth_feeHistory" in alert.cause for alert in alerts_of(node.monitor.conditions())
            )
            is_failing = False
            await trio.sleep(16)
            assert not node.gas.error(1)
            nursery.cancel_scope.cancel()
