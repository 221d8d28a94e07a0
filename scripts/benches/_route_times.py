"""Time deliveries and withdrawals on a devnet with 16 minutes to finality, on virtual time.

The devnet has one complete member and its CCTP stand-in, which takes 20 s for an attestation, as
Circle does at most. Each transfer has a trader of its own, and is timed from before its plan.
"""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import tempfile
from functools import partial
from pathlib import Path
from unittest.mock import patch

import trio

from keeper.common.hashing import keccak
from keeper.devnet import playground
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.services import cctp_attester
from keeper.trader import Client
from tests.support.faults.blocking import in_loop, run_blocking
from tests.support.figures import at_most, figure
from tests.support.in_process import run_client
from tests.support.resource_usage import progress
from tests.support.scenarios.clusters import devnet
from tests.support.virtual_devnet.rig import virtual_keepers

FINALITY_S, BLOCK_S, TICK_MS = 960, 2, 2_000
GOAL_MINUTES = {"withdrawal": 17, "delivery": 1}


async def _transfer(cluster: Cluster, kind: str, via: str, within: str) -> None:
    name, (origin, destination) = f"{kind}, --via {via} --within {within}", cluster.chains
    urls = {int(chain): anvil.url for chain, anvil in cluster.chains.items()}
    client = Client(cluster.folder, keccak(name.encode()), rpc=urls, state_dir=cluster.folder)
    by_name = {str(chain): url for chain, url in urls.items()}
    await playground.faucet(cluster.contracts, by_name, client.connection.owner, 20_000)
    await run_blocking(partial(client.deposit, 10_000, chain=origin))
    plan = client.plan_delivery if kind == "delivery" else client.plan_withdrawal
    began = trio.current_time()
    intent = await run_blocking(
        lambda: client.execute(plan(2_000, chain=destination, via=via, within=within))
    )
    minutes = (trio.current_time() - began) / 60
    progress(str(intent))
    if within == "1m" and intent.state == "completed":
        at_most(name, minutes, "minutes", GOAL_MINUTES[kind])
    else:
        figure(name, minutes, "minutes", ok=intent.state == "completed")


async def _transfers(cluster: Cluster) -> None:
    async with trio.open_nursery() as nursery:
        for via, within in (("best", "1m"), ("keepers", "1h"), ("best", "1h")):
            for kind in GOAL_MINUTES:
                nursery.start_soon(_transfer, cluster, kind, via, within)
                await trio.sleep(30)  # the stand-in attests one batch of burns at a time


async def _measure(folder: Path) -> None:
    async with devnet(
        folder,
        1,
        announce=progress,
        accounts=30,
        playground=True,
        finality_s=FINALITY_S,
        tick_ms=TICK_MS,
    ) as cluster:
        keys = cluster.keepers[0].keys
        assert keys is not None
        for chain in cluster.contracts:
            payer = cluster.wallets[chain.id]
            await payer.send(
                *playground.keeper_calls(cluster.spec, chain, payer.address, keys.operator)
            )
        async with publishing_prices(cluster):
            await run_client(partial(in_loop, _transfers, cluster))


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as directory,
        virtual_keepers() as virtual,
        patch("keeper.devnet.sizing.DevnetSize.block_s", BLOCK_S),
        patch.multiple(cctp_attester, ATTESTATION_DELAY_S=20, POLL_S=1),
    ):
        trio.run(_measure, Path(directory), clock=virtual)
