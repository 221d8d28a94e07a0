"""Run four whole keepers that bid for given orders on virtual time, and read their profits."""

import os
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

import trio

from keeper.common.abi import word
from keeper.common.units import ChainId
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.devnet import playground
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.launch import run_cluster
from keeper.devnet.services import cctp_attester
from keeper.network.deploy.contract_calls import transaction, view
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from policies.data.orders import PastOrder
from tests.support.anvil import CACHE
from tests.support.faults import clock
from tests.support.faults.anvil_client import AnvilClient
from tests.support.faults.inline_policy import instant_policies
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.keepers import keepers_as_tasks
from tests.support.virtual_devnet.socket_clock import SocketClock

KEEPERS, FINALITY_S, TICK_MS = 4, 40, 4_000
ETHER_UUSD = 3_000 * 10**6
USER = b"\x71" * 20


@dataclass(frozen=True, slots=True)
class Rivalry:
    """Each keeper's µUSD after gas, the chains' last gas price, and the first keeper's settings."""

    profits: tuple[int, ...]
    gas_wei: int
    settings: str


def play(orders: Sequence[PastOrder], sections: str) -> Rivalry:
    """Play orders that are sorted by time. Only the first keeper has these further settings."""

    async def main(folder: Path) -> Rivalry:
        async with (
            run_cluster(
                folder, CACHE, keepers=KEEPERS, chains=2, tick_ms=TICK_MS, announce=lambda _: None,
                playground=True, sections=sections, finality_s=FINALITY_S,
            ) as cluster,
            publishing_prices(cluster),
        ):  # fmt: skip
            await playground.fund(cluster)
            before, began = await _worth(cluster), clock.now() - orders[0].at_ms / 1000
            for order in orders:
                await trio.sleep(max(0, began + order.at_ms / 1000 - clock.now()))
                _open(cluster, order)
            await trio.sleep(began + orders[-1].deadline_ms / 1000 + 3 * FINALITY_S - clock.now())
            profits = (new - old for old, new in zip(before, await _worth(cluster), strict=True))
            gas_wei = AnvilClient(cluster.chains[cluster.spec.hub].port).call("eth_gasPrice")
            settings = await trio.Path(cluster.keepers[0].home / "keeper.toml").read_text()
            return Rivalry(tuple(profits), int(gas_wei, 16), settings)

    with (
        tempfile.TemporaryDirectory() as folder,
        patch.dict(os.environ, XDG_STATE_HOME=folder),
        patch.object(cctp_attester, "POLL_S", 2),
        virtual_anvils(),
        keepers_as_tasks(),
        instant_policies(),
    ):
        return trio.run(main, Path(folder), clock=clock.go_virtual(clock.now(), SocketClock()))


async def _worth(cluster: Cluster) -> list[int]:
    """Return the µUSD of each keeper's settlement account, in USDC and ether."""
    worth = [0] * KEEPERS
    for at, keeper in enumerate(cluster.keepers):
        assert keeper.keys is not None
        account = role_address(keeper.keys.operator, SenderRole.SETTLEMENT)
        for chain in cluster.spec.chains:
            anvil, token = cluster.chains[chain.id], chain.tokens[0].address
            wei = AnvilClient(anvil.port).call("eth_getBalance", "0x" + account.hex(), "latest")
            worth[at] += int(await view(anvil.rpc, "DevToken", token, "balanceOf", account))
            worth[at] += int(wei, 16) * ETHER_UUSD // 10**18
    return worth


def _open(cluster: Cluster, order: PastOrder) -> None:
    origin, destination = (
        cluster.spec.chain(ChainId(at)) for at in (order.origin, order.destination)
    )
    node, sender = AnvilClient(cluster.chains[origin.id].port), "0x" + USER.hex()
    settler, token = origin.contract("Intents") or b"", origin.tokens[0].address
    terms = OrderTerms(
        token, order.amount + order.fee, word(destination.tokens[0].address), order.amount,
        word(USER), bytes(32), destination.id, word(destination.contract("Intents") or b""),
    )  # fmt: skip
    now_s = int(node.call("eth_getBlockByNumber", "latest", False)["timestamp"], 16)
    opened = OnchainOrder(now_s + (order.deadline_ms - order.at_ms) // 1000, terms.encode())
    fields = opened.fill_deadline, opened.order_data_type, opened.order_data
    node.call("anvil_impersonateAccount", sender)
    node.call("anvil_setBalance", sender, hex(10**18))
    for call in (
        transaction("DevToken", token, "mint", USER, terms.input_amount),
        transaction("DevToken", token, "approve", settler, terms.input_amount),
        transaction("Intents", settler, "open", fields),
    ):
        fields_of_call = {"to": "0x" + (call.to or b"").hex(), "data": "0x" + call.data.hex()}
        node.call("eth_sendTransaction", {"from": sender, "gas": hex(10**6), **fields_of_call})
