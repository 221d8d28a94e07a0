"""Follow docs/how-to/deploy-a-network.md on the three testnets, then trade and withdraw.

One member stands for four, which saves CPU time.
"""

import json
import re
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio

from keeper.chain.evm.codec import to_hex
from keeper.common.abi import calldata
from keeper.common.units import ChainId
from keeper.contracts.records.perps import FILLED_TOPIC
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import KeeperProcess
from keeper.settings import network
from keeper.settings.keys import address_of
from tests.support.testnets.chains import ARBITRUM, BASE, SEPOLIA, Testnet
from tests.support.testnets.world import KEYS, World, address

DEPLOY = "network deploy net.toml --key founder.key"
COST_TOLERANCE = 0.2


async def fund_founder(chain: Testnet, ether: float) -> None:
    """Send the founder ether, and wait until it has arrived."""
    chain.send(address_of(KEYS["founder"]), value=int(ether * 10**18))
    await trio.sleep(2 * chain.block_s)


async def deploy(world: World) -> dict[ChainId, tuple[float, float]]:
    """Deploy with the ether that a first refusal advises. Return each printed and paid cost."""
    await world.write_plan()
    for rollup in (world.base, world.arbitrum):
        await fund_founder(rollup, 0.01)
    refusal = await world.keeper(DEPLOY, status=1)
    assert not any(chain.accepted for chain in world.chains.values()), "it has begun without funds"
    assert not await trio.Path("net.begun").exists()
    (advised,) = re.findall(rf"send it ([\d.]+) ETH on chain {SEPOLIA}", refusal)
    await fund_founder(world.hub, float(advised))
    printed = dict(re.findall(r"chain (\d+): costs about ([\d.]+) ETH", await world.keeper(DEPLOY)))
    return {
        chain.id: (float(printed[str(chain.id)]), chain.fees_paid() / 10**18)
        for chain in world.chains.values()
    }


async def found(world: World) -> None:
    """Start the member, and register its key."""
    descriptor = trio.Path("net.json")
    described = json.loads(await descriptor.read_text())
    await descriptor.write_text(json.dumps(described | {"committee_size": 1}))
    member = world.member = KeeperProcess(0, Path.cwd() / "member", free_port(), free_port())
    await world.keeper(
        f"init member --network net.json {world.rpc} --mode live --operator-key operator.key"
        f" --quick-keys --p2p-port {member.p2p_port} --http-port {member.http_port}"
    )
    with patch("keeper.cli.network.join.run"), patch("keeper.cli.network.join._check_can_start"):
        options = f"--bond 0.1 --admin {address('founder')} --gas 0.05"
        await world.keeper(f"network join net.json --home member {options}")
    await world.wait_for_finality()
    record = trio.Path("member/keys/recovery-1.bin")
    with trio.fail_after(300):
        while not await record.exists():  # noqa: ASYNC110 the member writes it
            await trio.sleep(5)
    await world.keeper(f"network found net.toml --key founder.key --record {record} --yes")


def fills(chain: Testnet) -> list[Any]:
    return list(chain.call("eth_getLogs", {"fromBlock": "0x0", "topics": [to_hex(FILLED_TOPIC)]}))


def pool_credit(chain: Testnet) -> int:
    """Return the micro-dollars of credit that keepers have given a venue's pool."""
    venue = network.load(Path("net.json")).chain(chain.id).contract("Perps") or b""

    def read(data: bytes) -> bytes:
        message = {"to": to_hex(venue), "data": to_hex(data)}
        return bytes.fromhex(chain.call("eth_call", message, "latest")[2:66])

    return int.from_bytes(read(calldata("credit(bytes32)", read(calldata("house()")))))


def traders_usdc(world: World) -> int:
    """Return the micro-dollars in the trader's wallet on the hub."""
    data = calldata("balanceOf(address)", address("trader"))
    message = {"to": to_hex(world.contracts[SEPOLIA]["USDC"]), "data": to_hex(data)}
    return int(world.hub.call("eth_call", message, "latest"), 16)


async def first_day(world: World) -> None:
    """Play the day. On Arbitrum, the price of data twice rises fortyfold after an estimate."""

    async def trade(name: str, line: str) -> str:
        return await world.keeper(f"trade {line} --network net.json {world.rpc} --key {name}.key")

    def spike() -> None:
        arbitrum.byte_gas = arbitrum.CALM_BYTE_GAS
        arbitrum.spiked_byte_gas, arbitrum.refused = 40 * arbitrum.CALM_BYTE_GAS, 0

    arbitrum, venues = world.arbitrum, (world.base, world.arbitrum)
    for chain, (printed, paid) in (await deploy(world)).items():
        assert abs(paid / printed - 1) <= COST_TOLERANCE, (chain, printed, paid)
    world.hub.held_fee = 0
    await world.keeper("network verify net.toml")
    await found(world)

    spike()
    for venue in (ARBITRUM, BASE):
        await trade("lender", f"account deposit 100000 --chain {venue}")
        await trade("lender", f"pool lend 90000 --chain {venue} --no-wait")
    assert arbitrum.refused, "a command has met the spike"
    arbitrum.byte_gas = arbitrum.CALM_BYTE_GAS
    await trade("trader", f"account deposit 20000 --chain {SEPOLIA}")
    # The pools share the limit on open interest. So the one whose loan is priced later gets its
    # part only when the other's lower credit is final.
    for _ in range(5):
        await world.wait_for_finality()
        if min(map(pool_credit, venues)) >= 15_000 * 10**6:
            break

    for venue in (BASE, ARBITRUM):
        await trade("trader", f"account order ETH-USD 5 --chain {venue} --stop 2950")
    assert [len(fills(venue)) for venue in venues] == [1, 1]
    spike()
    for world.price in (2_985, 2_970, 2_955, 2_945):
        await trio.sleep(12)
        for testnet in world.chains.values():
            world.publish(testnet)
    await trio.sleep(130)
    assert arbitrum.refused, "the member has met the spike"
    assert arbitrum.short_of_gas() == []
    assert [len(fills(venue)) for venue in venues] == [2, 2], "both stops are filled"

    for _ in range(2):
        await world.wait_for_finality()
    before = traders_usdc(world)
    await trade("trader", f"account withdraw 10000 --chain {SEPOLIA} --no-wait")
    await world.wait_for_finality()
    await trio.sleep(30)
    assert traders_usdc(world) - before == 10_000 * 10**6
    assert world.member is not None
    readiness = await world.member.ready()
    assert readiness is not None
    assert readiness["ready"], readiness
