"""Fill one order on geth through a reorg, a tenfold base fee and a restart of the node.

The argument is a folder.
"""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import itertools
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from keeper.chain.rpc import RpcError
from keeper.common.units import Wei
from keeper.contracts.records.events import signed
from keeper.contracts.records.perps import FILLED_TOPIC
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.gas_faucet import FAUCET_KEYS
from keeper.devnet.nodes import geth
from keeper.devnet.nodes.clients import ChainClient
from keeper.devnet.nodes.geth_chain import GethChain
from keeper.devnet.results import logged_failures
from keeper.devnet.scenarios.liquidation import MARKET, Options, all_sealed, take_positions, until
from keeper.devnet.sizing import SPARE_ACCOUNTS
from keeper.devnet.traders import TraderActions, make_traders
from keeper.transactions.calls import BatchCall
from keeper.transactions.fees import FeeOffer
from tests.support.chains.geth import FINALITY_S
from tests.support.scenarios.clusters import devnet
from tests.support.virtual_devnet.rig import virtual_keepers

BURN = BatchCall(None, b"\xfe", gas=geth.GAS_LIMIT // 4)
"""An invalid instruction uses all of its gas. Four of these raise the base fee by an eighth."""
BURN_OFFER = FeeOffer(tip=Wei(10**6), max_fee=Wei(10**10))
CALM_FEE = 5 * 10**7
"""In empty blocks, the base fee would fall to 7 wei, and the tip would be the whole price."""
DOWN_S = 20


async def base_fee(chain: GethChain, block: str = "latest") -> int:
    header = await chain.rpc.call("eth_getBlockByNumber", [block, False])
    return int(header["baseFeePerGas"], 16)


async def burns(chain: GethChain, key: bytes, count: int) -> list[str]:
    """Return transactions that each fill a quarter of the next block."""
    burner = BatchSender(chain.rpc, chain.chain, key)
    nonce = await chain.rpc.call("eth_getTransactionCount", ["0x" + burner.address.hex(), "latest"])
    return burner.sign_from(int(nonce, 16), [BURN] * count, BURN_OFFER)


@asynccontextmanager
async def holding_fee(chain: GethChain, fee: int) -> AsyncIterator[None]:
    """Mine inside the context. Three of four blocks are full while the base fee is lower."""

    async def mine() -> None:
        for block in itertools.count():
            await trio.sleep(1)
            with trio.CancelScope(shield=True):
                if block % 4 and await base_fee(chain) < fee:
                    await chain.mine_only(await burns(chain, FAUCET_KEYS[0], 4))
                else:
                    await chain.mine()

    chain.is_paused = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mine)
        yield
        nursery.cancel_scope.cancel()


async def closes(chain: GethChain) -> list[dict[str, Any]]:
    """Return the fills after the one that opened the position."""
    query = {"fromBlock": "0x0", "topics": ["0x" + FILLED_TOPIC.hex()]}
    return list(await chain.rpc.call("eth_getLogs", [query]))[1:]


async def play(cluster: Cluster, chain: GethChain) -> None:
    async with holding_fee(chain, CALM_FEE), publishing_prices(cluster) as (feeds, _):
        await cluster.wait("a sealed view", all_sealed, 60)
        actions = TraderActions(cluster, make_traders(cluster, 1, 1, feeds.prices[MARKET]))
        await take_positions(cluster, actions, actions, Options(traders=1), print)
        while await base_fee(chain) < CALM_FEE:  # noqa: ASYNC110  # the chain is polled
            await trio.sleep(1)
        await actions.close(actions.traders)
    (final,) = await chain.rpc.batch([("eth_getBalance", ["0x" + "00" * 20, "finalized"])])
    assert isinstance(final, RpcError), "the final block has no state"

    (removed,) = await closes(chain)
    high_fee = 10 * await base_fee(chain, removed["blockNumber"])
    await chain.remove_blocks(int(removed["blockNumber"], 16))
    while await base_fee(chain) < 2 * high_fee:
        await chain.mine_only(await burns(chain, FAUCET_KEYS[1], 4))
    await chain.stop()
    await trio.sleep(DOWN_S)
    await chain.restart()
    assert await closes(chain) == []

    async with holding_fee(chain, 2 * high_fee), publishing_prices(cluster):
        await until("the fill", lambda: closes(chain), 180)
        await trio.sleep(FINALITY_S + 30)
    (filled,) = await closes(chain)
    assert signed(bytes.fromhex(filled["data"][2:]), 2) == -actions.traders[0].size
    assert await base_fee(chain, filled["blockNumber"]) >= high_fee
    await cluster.wait("readiness", lambda seen: all(map(_is_ready, seen.values())), 30)


def _is_ready(status: dict[str, Any]) -> bool:
    return bool(status["health"]["ready"])


async def main(folder: Path) -> None:
    running = devnet(
        folder,
        4,
        tick_ms=4_000,
        announce=print,
        accounts=1 + SPARE_ACCOUNTS,
        finality_s=FINALITY_S,
        client=ChainClient.GETH,
    )
    async with running as cluster:
        venue = cluster.chains[max(cluster.chains)]
        assert isinstance(venue, GethChain)
        await play(cluster, venue)
    errors = geth.node_report(folder)["unexpected_rpc_errors"]
    assert errors == {"eth_getBalance: historical state … is not available": 1}, errors
    assert logged_failures(folder) == []


if __name__ == "__main__":
    with virtual_keepers(has_geth=True) as virtual:
        trio.run(main, Path(sys.argv[1]), clock=virtual)
