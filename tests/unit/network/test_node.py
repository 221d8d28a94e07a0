"""The readiness of a network node, and the prices of its fee caps."""

import json
from contextlib import closing
from dataclasses import replace

import pytest
import trio
import trio.testing

from keeper.common.units import symbol
from keeper.guard.rescue import GuardedAccount, GuardSettings
from keeper.guard.wiring import open_store
from keeper.network.node import Node, native_price
from keeper.settings import config, home, network
from keeper.settings.parameters import Parameters
from keeper.standalone.services import register_when_used
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.blocks import in_background
from tests.support.models.clearing import NETWORK, A, B

PLAIN = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())


async def test_the_first_account_starts_the_guard_and_fails_the_readiness_while_unread(tmp_path):
    file = tmp_path / "network.json"
    file.write_text(json.dumps(PLAIN.to_json()))
    urls = {chain.id: ("http://127.0.0.1:9",) for chain in PLAIN.chains}
    keys = home.create(
        tmp_path / "home", file, urls, "pw",
        mode="live", p2p_port=4001, http_port=9640, work=TEST_KDF_COST,
    )  # fmt: skip
    settings = config.load(tmp_path / "home")
    spec = network.load(settings.network_file)
    open_store(settings).close()  # earlier releases left every member an empty guard.db
    node = Node(settings, spec, keys, TEST_KDF_COST, register_services=register_when_used)
    with closing(node.store), closing(node.services), trio.fail_after(60):
        async with in_background(
            node.recorder.run, node.services.run
        ):  # the recorder closes its file when it ends
            await trio.testing.wait_all_tasks_blocked()
            assert "guard" not in dict(node.status.health().reasons)
            assert not node.services.status
            with closing(open_store(settings)) as store:  # as `keeper guard add` does
                limits = GuardSettings(10**6, 0, 10**6)
                store.save_account(GuardedAccount(bytes(20), "removed", limits))
            while not node.services.rows("guards"):  # noqa: ASYNC110 the node polls
                await trio.sleep(0.05)
            assert "guard" in dict(node.status.health().reasons)
            sections = node.overview.sections(0)
            assert sections["positions"]["title"] == "My positions"
            assert "guard" in sections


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
