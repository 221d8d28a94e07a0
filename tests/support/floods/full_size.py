"""Floods beyond the real bounds, on the terms of a real network. Each story returns its figures."""

import resource
import sys
import time
from collections.abc import Sequence
from functools import partialmethod
from itertools import cycle
from typing import Any
from unittest.mock import patch

import trio
from msgspec import json

from keeper.chain import rpc
from keeper.chain.evm.codec import to_hex
from keeper.common.abi import word
from keeper.contracts.records.committee import committee_of
from keeper.contracts.records.vault import DEPOSITED_TOPIC
from keeper.devnet import launch
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds
from p2p.consensus.effects import Finalized
from p2p.port import Limits
from p2p.sync import Follower
from p2p.transport.host import Libp2pNetwork
from p2p.types import Member
from tests.support.consensus.memory_log import MemoryLog
from tests.support.faults.anvil_client import AnvilClient
from tests.support.floods import peers
from tests.support.floods.accounts import Accounts
from tests.support.floods.order_floods import orders
from tests.support.floods.outsider import FIRST_EMPTY
from tests.support.floods.users import FALL_S, Users
from tests.support.floods.world import BLOCK_S, Terms
from tests.support.virtual_devnet.keepers import running_home

JUNK_BLOCKS, JUNK_PER_BLOCK = 100, 10_000
"""The second is also the most logs that the endpoint returns for one query."""
FOLLOWED_S, IDLE_S, IDLE_WINDOWS = 20, 30, 6
IN_USE_S = 600
"""Members read a venue more often for this long after its last order."""


class JunkLogs:
    """Adds deposits of one unit to the hub's answers: half repeats, and half for new accounts."""

    def __init__(self, accounts: Accounts, first_block: int) -> None:
        self._vault, self._token = to_hex(accounts.vault), to_hex(word(accounts.token))
        self._hub, self._post = hex(accounts.hub), AnvilClient.post
        self.blocks = range(first_block, first_block + JUNK_BLOCKS)
        self.served = set[int]()

    def post(self, anvil: AnvilClient, body: bytes) -> bytes:
        """Answer as the endpoint would with those logs."""
        reply = self._post(anvil, body)
        is_query = b"eth_getLogs" in body and self._vault.encode() in body
        if not is_query or anvil.call("eth_chainId") != self._hub:
            return reply
        calls, answers = json.decode(body), json.decode(reply)
        pairs = zip(calls, answers, strict=True) if isinstance(calls, list) else [(calls, answers)]
        for call, answer in pairs:
            if call["method"] == "eth_getLogs" and "result" in answer:
                self._add(anvil, call["params"][0], answer)
        return json.encode(answers)

    def _add(self, anvil: AnvilClient, query: Any, answer: Any) -> None:
        topics = (query.get("topics") or [None])[0]
        if topics and to_hex(DEPOSITED_TOPIC) not in topics:
            return
        if "blockHash" in query:
            number = anvil.call("eth_getBlockByHash", query["blockHash"], False)["number"]
            query = {"fromBlock": number, "toBlock": number}
        first, last = (int(query[end], 16) for end in ("fromBlock", "toBlock"))
        numbers = range(max(first, self.blocks.start), min(last + 1, self.blocks.stop))
        if len(numbers) > 1:
            del answer["result"]
            answer["error"] = {"code": -32005, "message": "query returned more than 10000 results"}
        elif numbers:
            self.served.add(numbers[0])
            block = anvil.call("eth_getBlockByNumber", hex(numbers[0]), False)
            answer["result"] += self._logs(numbers[0], block["hash"])
            answer["result"].sort(key=lambda log: int(log["blockNumber"], 16))

    def _logs(self, block: int, block_hash: str) -> list[Any]:
        first = (block - self.blocks.start) * JUNK_PER_BLOCK
        common = {"address": self._vault, "blockNumber": hex(block), "blockHash": block_hash}
        common |= {"transactionHash": block_hash, "transactionIndex": "0xff"}
        topic = to_hex(DEPOSITED_TOPIC)
        return [
            common
            | {
                "topics": [topic, f"0x{FIRST_EMPTY + at * (at % 2):064x}", self._token],
                "data": f"0x{1 if at % 2 else at // 2 + 1:064x}",
                "logIndex": hex(1_000 + at - first),
            }
            for at in range(first, first + JUNK_PER_BLOCK)
        ]


def _post_with(anvil: AnvilClient, junk: JunkLogs, body: bytes) -> bytes:
    return junk.post(anvil, body)


async def junk_logs(cluster: Cluster, feeds: Feeds) -> dict[str, Any]:
    """Let a trader answer its margin call among a million unfinalized logs."""
    users = Users(cluster, feeds)
    await users.prepare()
    before_mb = _peak_mb()
    junk = JunkLogs(users.accounts, int(await cluster.hub.rpc.call("eth_blockNumber"), 16) + 2)
    with patch.object(AnvilClient, "post", partialmethod(_post_with, junk)):
        await trio.sleep((JUNK_BLOCKS - 25) * BLOCK_S)
        await users.act(["a liquidation", "a newcomer's credit"], 130)
        began = time.process_time()
        await trio.sleep(20)
        view_s = (time.process_time() - began) / 20
    sys.stderr.write(f"{users.results}\n")
    return {
        "logs": len(junk.served) * JUNK_PER_BLOCK,
        "liquidated_usd": users.results.liquidated_usd,
        "unserved": len(users.results.actions) - len(users.results.waits),
        "added_mb": _peak_mb() - before_mb,
        "view_s": view_s,
    }


def _peak_mb() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


async def replays(cluster: Cluster, feeds: Feeds) -> dict[str, Any]:
    """Take all places of one member's followers, and repeat another member's old messages."""
    users, (origin, target, *_), limits = Users(cluster, feeds), cluster.keepers, Limits()
    await users.prepare()
    messages = cycle(await peers.old_messages(origin))
    per_s = 0.96 * limits.frames_per_s * limits.follower_share * min(1, 32 / limits.followers)

    async def flood() -> None:
        await trio.sleep(FALL_S - 12)  # the bids begin with the fall
        for _ in range(limits.followers):
            nursery.start_soon(peers.replay, target, messages, per_s)
            await trio.sleep(0.101)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(flood)
        await users.act(["a liquidation"], 100)
        nursery.cancel_scope.cancel()
    arrived, due = users.results.bids
    return {"arrived": arrived, "due": due, "banned": users.results.banned}


async def followers(cluster: Cluster, _: Feeds) -> dict[str, Any]:
    """Follow the members with 110 hosts, each of which fetches and verifies every final block."""
    known = tuple(map(launch.bootstrap_multiaddr, cluster.keepers))
    keys = sorted((it.keys for it in cluster.keepers if it.keys), key=lambda it: it.address)
    members = tuple(Member(it.address, it.peer_id) for it in keys)
    committee = committee_of(cluster.spec, 1, members, cluster.spec.rule_set)
    heard: dict[Libp2pNetwork, list[Finalized]] = {}

    async def final_view() -> int:
        return int((await cluster.keepers[0].status() or {})["final_view"])

    async with trio.open_nursery() as nursery:
        for number in range(1, 111):
            host = Libp2pNetwork(number.to_bytes(32), "/ip4/127.0.0.1/tcp/0", known)
            host.set_roles(frozenset(it.peer_id for it in members), frozenset())
            on_final = heard.setdefault(host, []).append
            await nursery.start(host.run)
            await nursery.start(
                Follower(committee, host, MemoryLog(), on_final, in_thread=False).run
            )
            await trio.sleep(0.11)
        await trio.sleep(5)
        first = await final_view()
        await trio.sleep(FOLLOWED_S)
        views = set(range(first, await final_view()))
        await trio.sleep(2)
        told = {it for it in heard if any(getattr(row, "turned_away", 0) for row in it.peers())}
        nursery.cancel_scope.cancel()
    served = {it for it, blocks in heard.items() if views <= {block.view for block in blocks}}
    unexplained = len(heard.keys() - served - told)
    return {"views": len(views), "served": len(served), "told": len(told), "silent": unexplained}


async def idle(cluster: Cluster, feeds: Feeds) -> dict[str, Any]:
    """Return an idle member's RPC calls and CPU time in a view, the latter in its best window."""
    await Users(cluster, feeds).prepare()
    await trio.sleep(IN_USE_S + IDLE_S)
    calls, frame, seconds = 0, rpc.frame, []

    def counted(number: int, method: str, params: Sequence[Any]) -> Any:
        nonlocal calls
        calls += running_home() is not None
        return frame(number, method, params)

    with patch.object(rpc, "frame", counted):
        for _ in range(IDLE_WINDOWS):
            began = time.process_time()
            await trio.sleep(IDLE_S)
            seconds.append(time.process_time() - began)
    views = IDLE_S * len(cluster.keepers)
    return {"calls": calls / IDLE_WINDOWS / views, "cpu_s": min(seconds) / views}


STORIES = {
    "orders": (Terms(), orders),
    "logs": (Terms(members=1), junk_logs),
    "gossip": (Terms(), replays),
    "followers": (Terms(), followers),
    "idle": (Terms(has_exchanges=False), idle),
}
"""The logs have one member, so that the process's memory is that member's. The idle members
read no exchanges, like those of their baseline, because the stand-ins' CPU time would count too."""
