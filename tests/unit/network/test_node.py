"""The readiness of a network node, and the prices of its fee caps."""

import json
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from functools import partial

import pytest
import trio
import trio.testing

from keeper.common.errors import ConfigError, StoreError
from keeper.common.units import symbol
from keeper.guard.rescue import GuardedAccount, GuardSettings
from keeper.guard.wiring import open_store
from keeper.network.node import Node, native_price
from keeper.settings import config, home, network
from keeper.settings.parameters import Parameters
from keeper.standalone.services import register_when_used
from keeper.venues.deployments import section_of
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.blocks import in_background
from tests.support.models.clearing import NETWORK, A, B

PLAIN = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())


@pytest.fixture
def member(tmp_path):
    """Return a member's settings, and a function that builds its node."""
    file = tmp_path / "network.json"
    file.write_text(json.dumps(PLAIN.to_json()))
    urls = {chain.id: ("http://127.0.0.1:9",) for chain in PLAIN.chains}
    keys = home.create(
        tmp_path / "home", file, urls, "pw",
        mode="live", p2p_port=4001, http_port=9640, work=TEST_KDF_COST,
    )  # fmt: skip
    settings = config.load(tmp_path / "home")
    spec = network.load(settings.network_file)
    return settings, partial(
        Node, settings, spec, keys, TEST_KDF_COST, register_services=register_when_used
    )


@asynccontextmanager
async def services_running(node):
    with closing(node.store), closing(node.services), trio.fail_after(60):
        # The recorder closes its file when it ends.
        async with in_background(node.recorder.run, node.services.run):
            await trio.testing.wait_all_tasks_blocked()
            yield node


def add_account(settings):
    with closing(open_store(settings)) as store:  # as `keeper guard add` does
        store.save_account(GuardedAccount(bytes(20), "removed", GuardSettings(10**6, 0, 10**6)))


async def test_the_first_account_starts_the_guard_and_fails_the_readiness_while_unread(member):
    settings, new_node = member
    open_store(settings).close()  # earlier releases left every member an empty guard.db
    async with services_running(new_node()) as node:
        assert "guard" not in dict(node.status.health().reasons)
        assert not node.services.status
        add_account(settings)
        while not node.services.rows("guards"):  # noqa: ASYNC110 the node polls
            await trio.sleep(0.05)
        assert "guard" in dict(node.status.health().reasons)
        sections = node.overview.sections(0)
        assert sections["positions"]["title"] == "My positions"
        assert "guard" in sections


@pytest.mark.slow
@pytest.mark.parametrize("when", ["before the start", "without a guard", "under the guard"])
async def test_a_damaged_database_of_the_guard_raises_an_alert_and_ends_no_member(member, when):
    settings, new_node = member

    def damage():
        for suffix in ("", "-wal", "-shm") if when == "under the guard" else ("",):
            file = settings.home / f"guard.db{suffix}"
            with file.open("r+b" if file.exists() else "wb") as opened:
                opened.write(b"x" * max(file.stat().st_size, 4096))

    if when == "before the start":
        damage()
    if when == "under the guard":
        add_account(settings)
    async with services_running(new_node()) as node:
        damage()
        while "unwritten" not in dict(node.status.health().reasons):  # noqa: ASYNC110 it polls
            await trio.sleep(0.05)
        assert "guard.db" in dict(node.status.health().reasons)["unwritten"]
        assert node.overview.sections(0)


@pytest.mark.slow
async def test_a_damaged_record_ends_no_member_but_a_newer_release_fails_its_start(member):
    settings, new_node = member
    add_account(settings)
    with closing(open_store(settings)) as store, store.database.durable() as rows:
        rows.execute("UPDATE guard_ward SET body = substr(body, 1, 9)")
    async with services_running(new_node()) as node:
        while "unwritten" not in dict(node.status.health().reasons):  # noqa: ASYNC110 it polls
            await trio.sleep(0.05)
        assert "a record is damaged" in dict(node.status.health().reasons)["unwritten"]
    with closing(open_store(settings)) as store, store.database.durable() as rows:
        rows.execute("UPDATE schema SET version = 99")
    with pytest.raises(StoreError, match="a newer release"):
        new_node()


@pytest.mark.parametrize("liquidate", [False, True])
async def test_a_venue_outside_the_networks_chains_fails_the_start(member, liquidate):
    settings, new_node = member
    settings.venues["aave"] = section_of("aave_v3@base") | {"liquidate": liquidate}
    with pytest.raises(ConfigError, match="has no chain 8453"):
        new_node()


@pytest.mark.parametrize(
    ("chain", "coin", "dollars"),
    [
        (8453, "ETH-USD", 2_000),
        (A, "ETH-USD", 2_000),
        (43114, "ETH-USD", 20),
        (137, "ETH-USD", 1),
        (137, "WPOL", 2),
    ],
)
def test_a_fee_cap_is_converted_at_the_price_of_the_chains_own_token(chain, coin, dollars):
    feeds = {"ETH-USD": 2_000, "AVAX-USD": 20, "WPOL": 2}
    prices = [(symbol(name), feeds[name] * 10**8) for name in feeds]
    assert native_price(chain, symbol(coin), prices) == dollars * 10**8
