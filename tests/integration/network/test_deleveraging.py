"""Running keepers with the shipped policy deleverage a hedge, after they have warned its owner."""

import json
import secrets
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.contracts.records.positions import pool_account
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.launch import run_cluster
from keeper.devnet.playground import deposit_calls, faucet
from keeper.network.deploy.contract_calls import view
from keeper.trader import Client
from keeper.web.client import get_json
from tests.support.anvil import anvil_binary
from tests.support.timeouts import fail_after

__all__ = ["anvil_binary"]
pytestmark = [pytest.mark.anvil, pytest.mark.libp2p, pytest.mark.long]
USD = 10**6


def trusting(parameters):
    """Return parameters under which a jump is not disputed, which would last five minutes."""
    return replace(parameters, breakers=replace(parameters.breakers, divergence_ppm=900_000))


async def until(read, holds):
    with fail_after(40):
        while not holds(value := await read()):  # noqa: ASYNC110  # keepers are polled
            await trio.sleep(1)
    return value


async def test_keepers_close_both_sides_of_a_hedge_at_the_pools_expense(anvil_binary, tmp_path):
    cache, blocking = Path.home() / ".cache" / "flowkeeper", trio.to_thread.run_sync
    async with (
        run_cluster(
            tmp_path, cache, keepers=4, chains=3, announce=print, adjust=trusting
        ) as cluster,
        publishing_prices(cluster) as (feeds, _),
    ):
        (hub, small, large), keeper = cluster.contracts, cluster.keepers[0]
        for chain, funds in ((small, 100_000), (large, 1_000_000)):
            wallet, pool = cluster.wallets[chain.id], pool_account(cluster.spec, chain.id)
            await wallet.send(*deposit_calls(chain, wallet.address, pool, funds))
            rpc, venue = cluster.chains[chain.id].rpc, chain.contract("Perps")
            await until(partial(view, rpc, "Perps", venue, "credit", pool), lambda at: at[0])
        client = Client(tmp_path, secrets.token_bytes(32), state_dir=tmp_path / "trader")
        urls = {str(chain): endpoints[0] for chain, endpoints in cluster.endpoints.items()}
        await faucet(cluster.contracts, urls, client.connection.owner, 40_000)
        price = feeds.prices["ETH-USD"]
        size = 170_000 * 10**8 // price

        def open_hedge():
            client.deposit(40_000, chain=hub.id)
            client.order("ETH-USD", size, chain=large.id, short=True)
            client.order("ETH-USD", size, chain=small.id)

        def show(*options):
            arguments = ["trade", "account", "show", client.address, *map(str, options)]
            return " ".join(CliRunner().invoke(app, arguments).stdout.split())

        async def account():
            return await get_json("127.0.0.1", keeper.http_port, f"/account?id={client.account}")

        await blocking(open_hedge)
        await feeds.set("ETH-USD", price + 80_000 * 10**8 // size)
        before = await until(account, lambda at: at and at["warnings"] and len(at["pools"]) == 2)
        await until(keeper.ready, lambda ready: "pool_cover" in json.dumps(ready))
        for options in (("--network", tmp_path), ("--home", keeper.home)):
            assert "position is number 1 of 1 to be closed" in await blocking(show, *options)
        await feeds.set("ETH-USD", price + 90_000 * 10**8 // size)

        def is_reduced(answer):
            sizes = [leg["size"] for leg in answer["legs"] if leg["kind"] == "perp"]
            return sum(sizes) == 0 and max(sizes) < size * 10**8 and all(sizes)

        after = await until(account, is_reduced)
        assert after["pools"][0]["cover_ppm"] == pytest.approx(1_500_000, rel=0.03)
        assert after["equity_uusd"] == pytest.approx(before["equity_uusd"], abs=10 * USD)
