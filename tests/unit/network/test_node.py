"""The readiness of a network node, and the prices of its fee caps."""

import json
from contextlib import closing
from dataclasses import replace

import pytest
import trio
import trio.testing

from keeper.common.units import symbol
from keeper.guard.rescue import GuardedAccount, GuardSettings
from keeper.network.node import Node, native_price
from keeper.settings import config, home, network
from keeper.settings.parameters import Parameters
from keeper.standalone.services import register_services
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.models.clearing import NETWORK, A, B

PLAIN = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())


async def test_a_guarded_account_that_cannot_be_read_fails_the_readiness(tmp_path):
    file = tmp_path / "network.json"
    file.write_text(json.dumps(PLAIN.to_json()))
    urls = {chain.id: ("http://127.0.0.1:9",) for chain in PLAIN.chains}
    keys = home.create(
        tmp_path / "home", file, urls, "pw",
        mode="live", p2p_port=4001, http_port=9640, work=TEST_KDF_COST,
    )  # fmt: skip
    settings = config.load(tmp_path / "home")
    registered = []
    node = Node(
        settings,
        network.load(settings.network_file),
        keys,
        TEST_KDF_COST,
        register_services=lambda *node_parts: registered.extend(register_services(*node_parts)),
    )
    with closing(node.store), closing(node.services):
        assert "guard" not in dict(node.status.health().reasons)
        account = GuardedAccount(bytes(20), "removed", GuardSettings(10**6, 0, 10**6))
        registered[0].guard.watch([account])
        assert "guard" in dict(node.status.health().reasons)
        async with trio.open_nursery() as nursery:  # the recorder closes its file when it ends
            nursery.start_soon(node.recorder.run)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()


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
