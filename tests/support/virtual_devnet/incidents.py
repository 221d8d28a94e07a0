"""Put four whole members through an incident on virtual time. A failed check raises.

python -m tests.support.virtual_devnet.incidents NAME FOLDER
"""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import json
import shutil
import sqlite3
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio

from keeper.common.units import symbol
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.cluster import Cluster, KeeperProcess, keeper_command
from keeper.devnet.feeds import first_prices, publishing_prices
from keeper.devnet.launch import PASSWORD
from keeper.devnet.scenarios import liquidation
from keeper.devnet.traders import USD, TraderActions, make_trader, venue_chain
from keeper.margin.breaker import RestrictedAction
from keeper.network.deploy.contract_calls import transaction, view
from keeper.network.epoch.resume_request import OPTION
from keeper.node import backup
from p2p.consensus.quorum import quorum
from tests.support.faults.anvil_client import AnvilClient, NodeError
from tests.support.scenarios.clusters import devnet, kill_all, start_all
from tests.support.virtual_devnet.rig import virtual_keepers


async def until(cluster: Cluster, name: str, holds: Callable[[], Awaitable[Any]]) -> None:
    for seconds in range(0, 150, 2):
        if await holds():
            sys.stdout.write(f"{name}: after {seconds} s\n")
            return
        await trio.sleep(2)
    raise AssertionError(f"never: {name}: {[await member.ready() for member in cluster.keepers]}")


async def all_are_ready(cluster: Cluster) -> bool:
    return all([(await member.ready() or {}).get("ready") for member in cluster.keepers])


async def all_say(cluster: Cluster, *texts: str) -> bool:
    pages = [json.dumps(await member.status()) for member in cluster.keepers]
    return all(text in page for page in pages for text in texts)


async def resume(member: KeeperProcess, *options: str) -> tuple[int, str]:
    words = "network", "committee", "resume", "--yes", "--home", str(member.home), *options
    with patch("keeper.cli.common.keeper_api.is_running"):  # these nodes do not lock their homes
        done = await trio.run_process([*keeper_command(), *words])
    return done.returncode, " ".join((done.stdout + done.stderr).decode().split())


async def two_restores(cluster: Cluster) -> None:
    """Two members restore backups. All four report the halt, and the command ends it."""
    status, text = await resume(cluster.keepers[2])
    assert (status != 0, "has not halted" in text) == (True, True), text
    await halt_and_resume(cluster)
    await trade(cluster, 0)


def back_up(members: list[KeeperProcess]) -> None:
    for member in members:
        member.home.with_suffix(".tar.gz").unlink(missing_ok=True)
        backup.save(member.home, member.home.with_suffix(".tar.gz"))


async def restore(members: list[KeeperProcess], *, has_state: bool = True) -> None:
    await kill_all(members)
    for member in members:
        shutil.rmtree(member.home)
        backup.restore(member.home.with_suffix(".tar.gz"), member.home, lambda: PASSWORD)
        if not has_state:  # as from a backup of release 0.5.0
            with closing(sqlite3.connect(member.home / "keeper.db")) as database, database:
                database.execute("DROP TABLE backup_state")
                database.execute("DELETE FROM schema WHERE name = 'backup_state'")
    await start_all(members)


async def halt_and_resume(cluster: Cluster) -> None:
    back_up(restored := cluster.keepers[2:])
    await restore(restored)
    addresses = [member.keys.address.hex() for member in restored if member.keys]
    causes = [f"{address}) does not vote: it lost its vote log" for address in addresses]
    await until(cluster, "halted", partial(all_say, cluster, "has halted", *causes))
    for member in restored:
        status, text = await resume(member)
        assert (status, "Risk:" in text) == (0, True), text
    await until(cluster, "ready again", partial(all_are_ready, cluster))


async def open_auctions(cluster: Cluster) -> None:
    """View numbers jump as far as in a year-old network, while accounts await liquidation."""

    async def interrupt() -> None:
        await cluster.wait("a task", lambda seen: any(page["tasks"] for page in seen.values()), 150)
        await halt_and_resume(cluster)

    with patch("p2p.consensus.recovery.SLOT_VIEWS", 10**11):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(interrupt)
            options = liquidation.Options(traders=12, kill=False)
            report = await liquidation.run(cluster, options, print)
    assert (report["failed"], report["liquidated"]) == ([], 3), report
    assert (await cluster.keepers[0].status() or {})["sealed_view"] > 10**11


async def all_restored(cluster: Cluster) -> None:
    """All members restore backups, and continue from the newest, whoever runs the command first."""
    first, *others = members = cluster.keepers
    back_up([first])
    await trade(cluster, 0)
    await trio.sleep(10)  # until the state has seen its credit executed
    for member in members:
        await member.stop()
    back_up(others)
    await restore(members)
    await until(cluster, "halted", partial(all_say, cluster, "has halted"))
    assert await all_say(cluster, '"final_view": 0'), "a backup was adopted without the command"
    status, text = await resume(first)
    assert (status, "adopts that state from member" in text) == (0, True), text
    assert "no decision that this state lacks" in text, text
    await resume_all(cluster, others)
    await until(cluster, "ready again", partial(all_are_ready, cluster))
    await trade(cluster, 1)


async def resume_all(cluster: Cluster, members: list[KeeperProcess], *options: str) -> None:
    for member in members:
        status, text = await resume(member, *options)
        assert status == 0 or "has not halted" in text, text  # a quorum is enough


async def stateless_backups(cluster: Cluster) -> None:
    """No member has an agreed state, so the command refuses to continue from an empty one."""
    back_up(cluster.keepers)
    await restore(cluster.keepers, has_state=False)
    await until(cluster, "halted", partial(all_say, cluster, "has halted"))
    status, text = await resume(cluster.keepers[0])
    assert (status != 0, "no agreed state" in text) == (True, True), text


async def outdated_backups(cluster: Cluster) -> None:
    """The backups lack a credit, so the key is replaced. Later ones predate that replacement."""
    members = cluster.keepers
    back_up(members)
    await trade(cluster, 0)
    await restore(members)
    await until(cluster, "halted", partial(all_say, cluster, "has halted"))
    status, text = await resume(members[0])
    assert status != 0, text
    assert all(words in text for words in (OPTION, "a credit for", "seven days")), text
    assert await all_say(cluster, '"final_view": 0'), "a refused backup was adopted"
    await resume_all(cluster, members, OPTION)
    await until(cluster, "the alert", partial(all_say, cluster, '"stolen"'))

    async def have_next_key() -> bool:
        return all((member.home / "keys" / "share-2.key").exists() for member in members)

    await until(cluster, "the next key", have_next_key)
    assert await all_say(cluster, '"epoch": 1')
    back_up(members)

    async def has_alert_ended() -> bool:
        """A revoked key is only a note, so readiness does not show that it was replaced."""
        pages = [await member.ready() or {} for member in members]
        return all(page.get("ready") and '"stolen"' not in json.dumps(page) for page in pages)

    await until(cluster, "the alert has ended", has_alert_ended)
    await restore(members)
    await until(cluster, "halted in epoch 2", partial(all_say, cluster, "has halted", '"epoch": 2'))
    await resume_all(cluster, members, OPTION)

    async def seals_in_epoch_2() -> bool:
        pages = [await member.status() or {} for member in members]
        return all(page.get("epoch", 0) >= 2 and page["sealed_view"] for page in pages)

    await until(cluster, "epoch 2 seals again", seals_in_epoch_2)


async def trade(cluster: Cluster, number: int) -> None:
    """Open a position with a credit, which a member must relay to the venue."""
    trader = make_trader(cluster, number, 10_000 * USD, 2_000_000, first_prices(cluster)["ETH-USD"])
    actions = TraderActions(cluster, [trader])
    await actions.fund()
    await actions.deposit_and_request_credit()
    async with publishing_prices(cluster):
        await until(cluster, f"trader {number} has its credit", actions.credited)
        await actions.open()
    rpc, perps = cluster.chains[actions.venue.id].rpc, actions.venue.contract("Perps")
    position = await view(rpc, "Perps", perps, "position", trader.account, symbol("ETH-USD"))
    assert position[0] == trader.size


async def reverted_block(
    cluster: Cluster, *, restarts: bool = False, replays: bool = False, on_hub: bool = False
) -> None:
    """A chain reverts final blocks with a trader's and the members' transactions."""
    chain = cluster.spec.chains[0] if on_hub else venue_chain(cluster)
    node = AnvilClient(cluster.chains[chain.id].port)
    operators = [member.keys.operator for member in cluster.keepers if member.keys]
    voters = [BatchSender(cluster.chains[chain.id].rpc, chain.id, key) for key in operators]
    saver = make_trader(cluster, 0, 10_000 * USD, 0, first_prices(cluster)["ETH-USD"])
    savings = TraderActions(cluster, [saver])
    await savings.fund()
    await savings.deposit()
    mark, fork = node.call("evm_snapshot"), int(node.call("eth_blockNumber"), 16)
    await trade(cluster, 1)
    before = await savings.tokens_of([saver])

    async def is_paid() -> bool:
        return await savings.tokens_of([saver]) > before

    if on_hub:
        await savings.request_withdrawals([saver], 100_000)
        await until(cluster, "a member has paid a first withdrawal", is_paid)
    last = int(node.call("eth_blockNumber"), 16)

    async def is_final() -> bool:
        return int(node.call("eth_getBlockByNumber", "finalized", False)["number"], 16) >= last

    # A member sends a transaction again until it has seen it final, and so loses no nonce.
    await until(cluster, "the transactions are final", is_final)
    await trio.sleep(8)
    for member in cluster.keepers if restarts else ():
        await member.stop()
    for raw in revert(node, mark, fork):
        if replays:
            node.call("eth_sendRawTransaction", raw)
    for member in cluster.keepers if restarts else ():
        await member.start()
    breaker = chain.contract("Breaker")
    assert breaker is not None
    lifts = [
        transaction("Breaker", breaker, "lift", bytes(32), int(action))
        for action in RestrictedAction
    ]

    async def is_cursed() -> bool:
        call = {"from": "0x" + voters[0].address.hex(), "to": "0x" + breaker.hex()}
        try:
            return all(
                node.call("eth_call", call | {"data": "0x" + lift.data.hex()}) for lift in lifts
            )
        except NodeError:
            return False

    await until(cluster, "the curse is on the chain", is_cursed)
    before = await savings.tokens_of([saver])
    await savings.request_withdrawals([saver], 100_000)
    if not on_hub:
        await until(cluster, "the other chain pays a withdrawal", is_paid)
    for voter in voters[: quorum(len(voters))]:
        await voter.send(*reversed(lifts))
    await until(cluster, "the withdrawal is paid", is_paid)
    await trade(cluster, 2)
    await until(cluster, "ready again", partial(all_are_ready, cluster))
    logs = "".join((member.home / "keeper.log").read_text() for member in cluster.keepers)
    assert replays or "nonces_lost" in logs, "no member lost a transaction"
    assert not [event for event in ('"accused"', "rule_failed", "index_differs") if event in logs]


def revert(node: AnvilClient, mark: str, fork: int) -> list[str]:
    """Replace the blocks after a snapshot by empty ones, and return their transactions."""
    numbers = range(fork + 1, int(node.call("eth_blockNumber"), 16) + 1)
    blocks = [node.call("eth_getBlockByNumber", hex(number), False) for number in numbers]
    hashes = [sent for block in blocks for sent in block["transactions"]]
    lost = [node.call("eth_getRawTransactionByHash", sent) for sent in hashes]
    node.call("evm_revert", mark)
    node.call("anvil_setCoinbase", "0x" + "77" * 20)
    for block in blocks:
        node.call("evm_mine", {"timestamp": int(block["timestamp"], 16)})
    return lost


INCIDENTS: dict[str, Callable[[Cluster], Awaitable[None]]] = {
    "two-restores": two_restores,
    "lost-transactions": reverted_block,
    "open-auctions": open_auctions,
    "all-restored": all_restored,
    "stateless-backups": stateless_backups,
    "outdated-backups": outdated_backups,
    "reverted-hub": partial(reverted_block, on_hub=True),
    "slow-finality": reverted_block,
    "reverted-while-stopped": partial(reverted_block, restarts=True),
    "replayed-transactions": partial(reverted_block, replays=True),
}


async def main(name: str, folder: Path) -> None:
    async with devnet(folder, 4, finality_s=40 if name == "slow-finality" else 0) as cluster:
        await until(cluster, "ready", partial(all_are_ready, cluster))
        await INCIDENTS[name](cluster)
        for member in cluster.keepers:
            status = await member.status() or {}
            assert not status["evidence"], "a double vote"
            assert status["epoch"] == 1 or name == "outdated-backups", "a new key"


if __name__ == "__main__":
    with virtual_keepers() as virtual:
        trio.run(main, sys.argv[1], Path(sys.argv[2]), clock=virtual)
