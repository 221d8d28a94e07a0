"""Let a whole keeper fill orders before they are final, on virtual time. A failed check raises.

python -m tests.support.virtual_devnet.early_fills FINALITY_S FOLDER [RIVALS]
"""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import sys
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio

from keeper.common.abi import word
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.devnet import launch, playground
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.traders import USD
from keeper.network.deploy.contract_calls import transaction, view
from keeper.network.runners.filling import deliveries
from keeper.node.income.ledger import IncomeLedger
from keeper.web.client import get_json
from policies.records.income import IncomeKind
from tests.support.faults.anvil_client import AnvilClient
from tests.support.scenarios.clusters import devnet
from tests.support.virtual_devnet.incidents import revert
from tests.support.virtual_devnet.rig import virtual_keepers

SETTINGS = "\n[filling]\nearly_exposure_usd = 2500\n[policy.filling]\nearly_risk_ppm = 50\n"
USER, FEE, LIFE_S, WAIT_S = b"\x71" * 20, 10 * USD, 30, 8
FAULT = RemoteFault("the endpoint", Reason.ENDPOINT_DOWN)


async def balance(cluster: Cluster, index: int, owner: bytes) -> int:
    spec = cluster.spec.chains[index]
    rpc = cluster.chains[spec.id].rpc
    return int(await view(rpc, "DevToken", spec.tokens[0].address, "balanceOf", owner))


async def exposure(cluster: Cluster) -> int:
    return int((await cluster.keepers[0].status() or {})["filling"]["early"]["exposure_uusd"])


async def is_delivered(
    cluster: Cluster, dollars: int, life_s: int = LIFE_S, fee: int = FEE
) -> bool:
    """Order a delivery to the hub, and return whether it arrives within `WAIT_S`."""
    hub, origin = cluster.spec.chains
    node, before = AnvilClient(cluster.chains[origin.id].port), await balance(cluster, 0, USER)
    settler, token = origin.contract("Intents") or b"", origin.tokens[0].address
    terms = OrderTerms(
        token, dollars * USD + fee, word(hub.tokens[0].address), dollars * USD, word(USER),
        bytes(32), hub.id, word(hub.contract("Intents") or b""),
    )  # fmt: skip
    now_s = int(node.call("eth_getBlockByNumber", "latest", False)["timestamp"], 16)
    order, sender = OnchainOrder(now_s + life_s, terms.encode()), "0x" + USER.hex()
    fields = order.fill_deadline, order.order_data_type, order.order_data
    node.call("anvil_impersonateAccount", sender)
    node.call("anvil_setBalance", sender, hex(10**18))
    for call in (
        transaction("DevToken", token, "mint", USER, terms.input_amount),
        transaction("DevToken", token, "approve", settler, terms.input_amount),
        transaction("Intents", settler, "open", fields),
    ):
        target = {"to": "0x" + (call.to or b"").hex(), "data": "0x" + call.data.hex()}
        node.call("eth_sendTransaction", {"from": sender, "gas": hex(10**6), **target})
    await trio.sleep(WAIT_S)
    return await balance(cluster, 0, USER) == before + dollars * USD


async def play(cluster: Cluster, finality_s: int) -> None:
    keeper, origin = cluster.keepers[0], cluster.spec.chains[1]
    async with publishing_prices(cluster):
        await playground.fund(cluster)
    await trio.sleep(WAIT_S)
    filler = bytes.fromhex((await keeper.status() or {})["filling"]["account"][2:])
    funds, node = await balance(cluster, 1, filler), AnvilClient(cluster.chains[origin.id].port)
    assert not await is_delivered(cluster, 300, fee=1), "the fee is below the policy's price"
    with patch.object(deliveries, "is_filled", side_effect=[FAULT, False]):
        assert await is_delivered(cluster, 1_000), "a failed request is repeated"
    with patch.object(deliveries, "is_filled", return_value=True):
        assert not await is_delivered(cluster, 500), "a rival was faster"
    mark, fork = node.call("evm_snapshot"), int(node.call("eth_blockNumber"), 16)
    assert not await is_delivered(cluster, 200, life_s=2 * finality_s), "it will be auctioned"
    assert await is_delivered(cluster, 1_200)
    revert(node, mark, fork)
    await keeper.stop()
    await keeper.start()
    await trio.sleep(WAIT_S)
    assert not await is_delivered(cluster, 400), "the exposure outlasts a restart"
    assert await exposure(cluster) == 2_200 * USD
    async with publishing_prices(cluster):
        await trio.sleep(finality_s + LIFE_S + WAIT_S)
        assert await balance(cluster, 1, filler) == funds + 1_000 * USD + FEE
        with trio.fail_after(finality_s / 16):  # the interval between two reads of the final block
            while await exposure(cluster):  # noqa: ASYNC110  # it polls the keeper's status
                await trio.sleep(1)
        assert await is_delivered(cluster, 2_000)
        await trio.sleep(finality_s)  # until the first fill's payment is final
        page = await get_json("127.0.0.1", keeper.http_port, "/network/state")
        (score,) = page["ranking"]["keepers"]
        assert (score["direct_fills"], score["earned_uusd"], score["lost_races"]) == (1, FEE, 1)
    await keeper.stop()
    store = Store(keeper.home / "keeper.db")
    booked = [entry.uusd for entry in IncomeLedger(store).own_entries(IncomeKind.DELIVERIES)]
    store.close()
    assert booked == [FEE, -1_200 * USD, FEE], booked


async def race(cluster: Cluster, orders: int) -> int:
    """Place orders of $1,000 for rival fillers, and return how many are delivered."""
    async with publishing_prices(cluster):
        await playground.fund(cluster)
        await trio.sleep(2 * WAIT_S)
        return sum([await is_delivered(cluster, 1_000) for _ in range(orders)])


async def main(finality_s: int, folder: Path, rivals: int) -> None:
    make_home = launch.make_home

    def make_filler(cluster: Cluster, keeper: Any, *arguments: Any, **options: Any) -> Any:
        made = make_home(cluster, keeper, *arguments, **options)
        with (keeper.home / "keeper.toml").open("a") as file:
            file.write(SETTINGS)
        return made

    with patch.object(launch, "make_home", make_filler):
        async with devnet(folder, rivals or 1, playground=True, finality_s=finality_s) as cluster:
            if rivals:
                print(await race(cluster, 2 * rivals + 1))
            else:
                await play(cluster, finality_s)


if __name__ == "__main__":
    with virtual_keepers() as virtual:
        rivals = int(sys.argv[3]) if sys.argv[3:] else 0
        trio.run(main, int(sys.argv[1]), Path(sys.argv[2]), rivals, clock=virtual)
