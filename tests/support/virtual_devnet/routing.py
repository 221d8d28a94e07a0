"""Run a member that moves its funds, on chains whose final block has no state any more.

The arguments are the seconds to finality and a folder.
"""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import sys
from pathlib import Path

import trio

from keeper.chain.rpc import RpcError
from keeper.chain.simulated import PRUNED_STATE
from keeper.common.abi import calldata
from keeper.devnet import playground
from keeper.devnet.cluster import Cluster, keeper_command
from keeper.devnet.feeds import publishing_prices
from keeper.network.deploy.contract_calls import view
from keeper.network.status.risk import REPORT_INTERVAL_S
from keeper.network.status.vault_balances import READ_S
from tests.support.scenarios.clusters import devnet
from tests.support.virtual_devnet.rig import virtual_keepers
from tests.support.virtual_devnet.routing_policy import refill_policy

LATENCY_S = 24
"""Two samples of the chain's head, and two views."""


async def take_from_vault(cluster: Cluster) -> None:
    """Move all of a token out of the hub's vault, without any event of the vault."""
    hub = cluster.spec.chain(cluster.spec.hub)
    rpc = cluster.hub.rpc
    token = hub.tokens[0].address
    vault = "0x" + hub.vault.hex()
    held = await view(rpc, "DevToken", token, "balanceOf", hub.vault)
    data = calldata("transfer(address,uint256)", b"\x66" * 20, held)
    await rpc.call("anvil_impersonateAccount", [vault])
    await rpc.call("anvil_setBalance", [vault, hex(10**18)])
    transfer = {"from": vault, "to": "0x" + token.hex(), "data": "0x" + data.hex()}
    await rpc.call("eth_sendTransaction", [transfer])


async def play(cluster: Cluster, finality_s: int) -> None:
    (member,) = cluster.keepers
    await playground.fund(cluster)
    (answer,) = await cluster.hub.rpc.batch([("eth_getBalance", ["0x" + "00" * 20, "finalized"])])
    assert isinstance(answer, RpcError)
    assert answer.message == PRUNED_STATE
    await trio.sleep(finality_s + 30)
    health = await member.ready()
    assert health is not None
    assert (health["reasons"], health["notes"]) == ([], []), health

    await take_from_vault(cluster)
    # The member reads the final block 16 times in the time to finality. The next reading of the
    # vault, the request for its header and the comparison each wait for a report.
    slowest_s = READ_S + finality_s / 16 + 3 * REPORT_INTERVAL_S + LATENCY_S
    await trio.sleep(finality_s + (150 if finality_s <= 140 else slowest_s))
    status = await member.status() or {}
    shipments = status["routing"]["shipments"]
    assert [row["state"] for row in shipments] == ["arrived"], shipments
    assert "the vault holds 0 of" in str(status["health"]["reasons"]), status["health"]
    lanes = await trio.run_process(
        [*keeper_command(), "route", "lanes", "--home", str(member.home)]
    )
    assert lanes.returncode == 0, lanes.stderr


async def main(finality_s: int, folder: Path) -> None:
    running = devnet(
        folder,
        1,
        tick_ms=4_000,
        playground=True,
        policies={"routing": refill_policy(folder, 110_000)},
        finality_s=finality_s,
    )
    async with running as cluster, publishing_prices(cluster):
        await play(cluster, finality_s)


if __name__ == "__main__":
    with virtual_keepers() as virtual:
        trio.run(main, int(sys.argv[1]), Path(sys.argv[2]), clock=virtual)
