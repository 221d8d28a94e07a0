"""A keeper process rebalances its funds over a real warp route, and is killed meanwhile.

three keepers carry messages        the fourth carries too, and its routing policy moves its funds
SIGKILL after its transfer is sent, before it is mined ─▶ started again ─▶ arrived, once
"""

import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from sqlite3 import OperationalError

import pytest
import trio

from keeper.bridges.hyperlane.lane import DISPATCH_TOPIC
from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import Shipment, ShipmentState
from keeper.common.errors import StoreError
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber
from keeper.settings.network import load
from keeper.settings.promotion import promote_home
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import SenderRole
from keeper.transactions.request import TaskState as Task
from keeper.transactions.signing.key_derivation import role_address
from policies.records.format import Decided, RecordReader
from tests.support.anvil import anvil_binary
from tests.support.bridges.hyperlane import CHAINS, KEYS, Bridged, bridged
from tests.support.bridges.node import fund, home_of, keeper
from tests.support.commands import invoke_in_thread
from tests.support.peers.ports import free_ports
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.libp2p]
__all__ = ["anvil_binary"]
ROOT = Path(__file__).resolve().parents[3]
HOME, AWAY = CHAINS
USD = 10**6
FLOOR = 300 * USD
ME = role_address(KEYS[0], SenderRole.SETTLEMENT)
LIMITS = """
[policy.routing]
floor = 300000000
max_cost_ppm = 500000
[routing]
transfer_usd = 400
cost_ppm = 500000
coin_wei = 1000000000000000000
"""


@asynccontextmanager
async def process(home: Path, ports: list[int]) -> AsyncIterator[trio.Process]:
    """Run the fourth keeper, and kill it with SIGKILL at the end."""
    arguments = ["-m", "tests.support.bridges.route_node", str(home), "0", *map(str, ports)]
    start = partial(trio.run_process, [sys.executable, *arguments], cwd=ROOT, check=False)
    async with trio.open_nursery() as nursery:
        running = await nursery.start(start)
        try:
            yield running
        finally:
            running.kill()


def on_disk(home: Path) -> tuple[list[Shipment], list[Task | None]]:
    """Return the shipments and the states of their tasks, as the process left them."""
    with (
        suppress(StoreError, OperationalError),
        closing(Store(home / "keeper.db", read_only=True)) as store,
    ):
        shipments, ledger = ShipmentStore(store).all(), TransactionLedger(store)
        tasks = [ledger.task(shipment.main_key) for shipment in shipments]
        return shipments, [None if task is None else task.state for task in tasks]
    return [], []  # it has not begun


async def dispatched(env: Bridged) -> int:
    chain = env.sites[HOME].chain
    head = await chain.head()
    box = env.route.deployment(HOME).mailbox
    return len(await chain.history([box], BlockNumber(0), head.ref, [DISPATCH_TOPIC]))


async def mining(env: Bridged) -> None:
    while True:
        for site in env.sites.values():
            await site.harness.anvil.mine()
        await trio.sleep(0.05)


async def test_a_routing_policy_transfers_once_across_a_kill(
    anvil_binary: Path, tmp_path: Path
) -> None:
    async with bridged(anvil_binary) as env, AsyncExitStack() as stack:
        nursery = await stack.enter_async_context(trio.open_nursery())
        stack.callback(nursery.cancel_scope.cancel)
        home_of(env, tmp_path)
        for mode in ("shadow", "dry", "live"):
            promote_home(tmp_path, "routing", "routing", mode, lambda: "")
        toml = tmp_path / "keeper.toml"
        toml.write_text(toml.read_text() + LIMITS)
        ports = free_ports(len(KEYS))
        for other in range(1, len(KEYS)):
            await keeper(env, other, ports, nursery)
        await fund(env, ME)
        await env.token.tx("mint", 1_000 * USD)
        checked = env.sites[HOME].harness.web3.to_checksum_address("0x" + ME.hex())
        await env.token.tx("transfer", checked, 1_000 * USD)
        anvil = env.sites[HOME].harness.anvil
        for site in env.sites.values():
            await site.harness.anvil.mine(2)
        await anvil.rpc.call("evm_setAutomine", [False])
        with fail_after(60):
            async with process(tmp_path, ports):
                while True:
                    shipments, tasks = on_disk(tmp_path)
                    if tasks == [Task.SENT]:
                        break
                    if shipments:
                        pending = await anvil.rpc.call("txpool_status", [])
                        if int(pending["pending"], 16) and tasks == [None]:
                            await anvil.mine()  # the approval
                    await trio.sleep(0.02)
            (shipment,) = shipments
            assert (shipment.state, shipment.amount) == (ShipmentState.WANTED, FLOOR)
            assert await dispatched(env) == 0, "killed before it was mined"
            await anvil.rpc.call("evm_setAutomine", [True])
            nursery.start_soon(mining, env)
            async with process(tmp_path, ports):
                while True:
                    shipments, _ = on_disk(tmp_path)
                    if not shipments[0].open:
                        break
                    await trio.sleep(0.1)
        assert [(row.id, row.state) for row in shipments] == [(shipment.id, ShipmentState.ARRIVED)]
        assert await dispatched(env) == 1, "sent once"
        assert await env.token.call("balanceOf", checked) == 1_000 * USD - FLOOR
        assert await env.synthetic.call("balanceOf", checked) == FLOOR
        count = await anvil.rpc.call("eth_getTransactionCount", ["0x" + ME.hex(), "latest"])
        assert int(count, 16) == 2, "an approval and a transfer"
        await check_explanation(tmp_path, shipment)


async def check_explanation(home: Path, shipment: Shipment) -> None:
    """The record says why it was moved, as for other policies."""
    (record,) = (home / "records").glob("*.fkrec")
    acts = [row for row in RecordReader(record) if isinstance(row, Decided)]
    assert acts[0].desk == "funds"
    done = await invoke_in_thread("policy", "explain", shipment.task.hex(), str(record))
    assert done.exit_code == 0, done.output
    assert "is 300000000 short" in done.output.replace("\n", " ")
    assert load(home / "network.json").chain(HOME).tokens
