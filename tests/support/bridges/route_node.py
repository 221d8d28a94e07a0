"""A keeper process that relays bridge messages and moves its own funds until it is killed.

    HOME MEMBER PORTS          HOME as `keeper init` leaves it, with bridges and a routing policy

It has a member's components except consensus, and uses the genesis view with prices.
"""

import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import structlog
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.port import Chain
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId, symbol
from keeper.network.duties.bridges import BridgeRelayers
from keeper.network.runners.auction.market_view import ExecutionCosts
from keeper.network.runners.routing.runner import build_routing_runner
from keeper.settings import config, network
from keeper.settings.keys import Keys
from keeper.settings.parameters import Parameters
from keeper.snapshot.decisions import AgreedPrice
from keeper.snapshot.derive import genesis
from keeper.snapshot.types import EpochSetting
from policies.records.folder import RecordFolder
from tests.support.bridges.hyperlane import KEYS
from tests.support.bridges.node import executor_of, network_of, serve

PRICES = {symbol("USDC"): 10**8, symbol("ETH-USD"): 2_000 * 10**8}


async def run(home: Path, me: int, ports: list[int]) -> None:
    settings, spec = config.load(home), network.load(home / "network.json")
    chains: dict[ChainId, Chain] = {
        chain: EvmChain(chain, urls, DepthFinality(1)) for chain, urls in settings.endpoints.items()
    }
    store, peers = Store(settings.store_file), network_of(me, ports)
    record = RecordFolder(home / "records", {})
    executor = executor_of(store, chains, KEYS[me])
    parts = SimpleNamespace(
        home=home, network=spec, keys=Keys(KEYS[me], b""), store=store, p2p=peers,
        watchers={chain: SimpleNamespace(chain=port) for chain, port in chains.items()},
        executor=executor, metrics=Metrics(), recorder=SimpleNamespace(put=record.append),
    )  # fmt: skip
    parameters = Parameters.devnet(list(chains))
    setting = EpochSetting(spec, parameters, spec.digest(), 1, bytes(32), (), 0, 1, ())
    start = genesis(setting)
    prices = {market: AgreedPrice(market, price, False) for market, price in PRICES.items()}
    snapshot = replace(start, state=replace(start.state, prices=prices))
    costs = ExecutionCosts(spec, chains, settings.native_token_markets, (), parts.executor.gas)
    bridge_relayers = BridgeRelayers(cast(Any, parts), settings)
    work = build_routing_runner(cast(Any, parts), settings, setting, costs, bridge_relayers.traffic)
    assert work is not None
    work._pause_s = 0.1
    async with trio.open_nursery() as nursery:
        await nursery.start(peers.run)
        for service in (executor.run, bridge_relayers.run, costs.run, work.run):
            nursery.start_soon(service)
        nursery.start_soon(serve, peers, bridge_relayers)
        view = 0
        while True:
            view += 1
            header = replace(snapshot.header, view=view, tick=view)
            work.on_final(replace(snapshot, header=header))
            await trio.sleep(0.1)


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    trio.run(run, Path(sys.argv[1]), int(sys.argv[2]), [int(port) for port in sys.argv[3:]])
