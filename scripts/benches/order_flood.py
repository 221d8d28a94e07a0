"""Time the default scenario's price fall on a devnet, without and with 20,000 open orders.

Each order has the smallest input that the settler accepts, and asks for more than it gives, so no
keeper fills it. The time runs from the price fall until no keeper has open work, and
includes the restart of the keeper that the scenario kills.
"""

import sys
import tempfile
from pathlib import Path

import trio

from keeper.cli.devnet.app import CACHE
from keeper.common.abi import word
from keeper.contracts import encode_call
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios import liquidation
from keeper.devnet.traders import USD, TraderActions, make_traders
from keeper.network.deploy.contract_calls import view
from keeper.transactions.calls import BatchCall
from scripts.benches._figure import at_least, at_most, figure

ORDERS, PER_CALL, CALLS_PER_BATCH = 20_000, 50, 20
OPENER = b"\x0f" * 20


def _repeater(settler: bytes) -> str:
    """Return runtime code that passes its call data to the settler `PER_CALL` times."""
    return "0x365f5f37" + f"5f5f365f5f73{settler.hex()}5af150" * PER_CALL


async def _open_orders(cluster: Cluster) -> int:
    """Open the orders on the hub, and return the block of the last."""
    origin, destination = cluster.contracts[:2]
    rpc, wallet = cluster.hub.rpc, cluster.wallets[origin.id]
    settler, token = origin.contract("Intents") or b"", origin.tokens[0].address
    await rpc.call("anvil_setCode", ["0x" + OPENER.hex(), _repeater(token)])
    await wallet.send(
        BatchCall(token, encode_call("DevToken", "mint", OPENER, ORDERS * USD)),
        BatchCall(OPENER, encode_call("DevToken", "approve", settler, ORDERS * USD), gas=10**6),
    )
    await rpc.call("anvil_setCode", ["0x" + OPENER.hex(), _repeater(settler)])
    head = await rpc.call("eth_getBlockByNumber", ["latest", False])
    await rpc.call("evm_setBlockGasLimit", [hex(15_000_000 * CALLS_PER_BATCH)])
    output = (word(destination.tokens[0].address), 2 * USD, word(OPENER), bytes(32))
    terms = OrderTerms(
        token, USD, *output, destination.id, word(destination.contract("Intents") or b"")
    )
    order = OnchainOrder(int(head["timestamp"], 16) + 86_400, terms.encode())
    data = encode_call(
        "Intents", "open", (order.fill_deadline, order.order_data_type, order.order_data)
    )
    mined = []
    for _ in range(ORDERS // PER_CALL // CALLS_PER_BATCH):
        mined += await wallet.send(*[BatchCall(OPENER, data, gas=14_000_000)] * CALLS_PER_BATCH)
    await rpc.call("evm_setBlockGasLimit", [head["gasLimit"]])
    opened = await view(rpc, "Intents", settler, "nonces", OPENER)
    at_least("order_flood.open", opened, "orders", ORDERS)
    return mined[-1].block


def _peak_mb(keeper: KeeperProcess) -> float:
    assert keeper.process is not None, "the keeper was never started"
    status = Path(f"/proc/{keeper.process.pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 10**6


async def _play(*, flooded: bool) -> tuple[float, float]:
    """Return the seconds to settle the fall, and the largest memory of a keeper in MB."""
    options, name = liquidation.Options(), "flooded" if flooded else "usual"
    times: dict[str, float] = {}

    def announce(text: str) -> None:
        times[text] = trio.current_time()
        sys.stderr.write(f"{name}, {times[text] - min(times.values()):.0f} s: {text}\n")

    def time_of(words: str) -> float:
        return next(time for text, time in times.items() if words in text)

    with tempfile.TemporaryDirectory(prefix="flowkeeper-") as folder:
        async with (
            run_cluster(Path(folder), CACHE, keepers=4, chains=2, announce=announce) as cluster,
            publishing_prices(cluster) as (feeds, _),
        ):
            await cluster.wait("a sealed view", liquidation.all_sealed, 60)
            if flooded:
                for keeper in cluster.keepers:  # anvil cannot mine these blocks and serve keepers
                    await keeper.stop()
                last = await _open_orders(cluster)
                announce("the orders are open")
                for keeper in cluster.keepers:
                    await keeper.start()
                passed = liquidation.cut_passed(cluster.spec.hub, last)
                await cluster.wait("a cut with the orders", passed, 120)
            price = feeds.prices[liquidation.MARKET]
            traders = make_traders(cluster, options.seed, options.traders, price)
            actions = TraderActions(cluster, traders)
            await liquidation.take_positions(cluster, actions, actions, options, announce)
            report = await liquidation.fall_and_clear(cluster, actions, feeds, options, announce)
            memory = max(map(_peak_mb, cluster.keepers))
    seconds = time_of("close and withdraw") - time_of("moves by")
    figure(f"order_flood.{name}.fall", seconds, "s", "the scenario passes", report["ok"])
    figure(f"order_flood.{name}.memory", memory, "MB")
    return seconds, memory


async def main() -> None:
    """Play both runs, one after the other."""
    flooded, usual = await _play(flooded=True), await _play(flooded=False)
    for name, with_orders, without in zip(("fall", "memory"), flooded, usual, strict=True):
        at_most(f"order_flood.{name}", with_orders / without, "times", 2)


if __name__ == "__main__":
    trio.run(main)
