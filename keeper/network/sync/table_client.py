"""Fetch a checkpoint and a chain's table from members, and verify both.

    all members ─▶ the newest checkpoint with a valid certificate ─▶ the chain's account root
    f + 1 members ─▶ one summary          any of them ─▶ rows ─▶ a table with that root and summary

At most f members are Byzantine, so the summary is true. It covers the marks, which the root does
not, and it limits how much a member can send.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from weakref import WeakKeyDictionary

import structlog
import trio

from keeper.chain.concurrent import gather
from keeper.chain.index.table import Table
from keeper.chain.index.table_copy import KeyValue, TableSummary, size_of, table_from
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.network.epoch.state_transfer import MAX_REFUSALS, PART_INTERVAL_S
from keeper.network.sync.table_server import (
    PART_BYTES,
    REQUEST_CODEC,
    ROWS_CODEC,
    SUMMARY_CODEC,
    SUMMARY_START,
    TableRequest,
)
from keeper.snapshot.application import decode_payload
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.header import SnapshotHeader
from p2p.consensus.history import verify_history
from p2p.consensus.signing import Ecdsa
from p2p.identity import peer_id_text
from p2p.port import Network, StreamProtocol
from p2p.types import Committee, History
from p2p.wire import decode

log = structlog.get_logger(__name__)

TIMEOUT_S = 10.0
"""The timeout for one response: a megabyte at 1 Mbit/s."""
REFUSED_PAUSE_S = 1.0
GRACE_S = 2.0
"""How long further answers are awaited once enough have arrived. They may be newer."""
REQUEST_INTERVAL_S, REQUEST_BURST = 0.4, 6
"""The rate of requests to one peer, for all chains together. A peer disconnects a follower that
opens more than five streams a second, and following the views takes two."""
_busy_until: WeakKeyDictionary[Network, dict[bytes, float]] = WeakKeyDictionary()
"""For each member, the time at which its requests so far fit that rate."""


async def _wait_for_turn(network: Network, peer: bytes) -> None:
    until = _busy_until.setdefault(network, {})
    until[peer] = max(until.get(peer, 0), trio.current_time()) + REQUEST_INTERVAL_S
    await trio.sleep_until(until[peer] - REQUEST_BURST * REQUEST_INTERVAL_S)


async def ask(network: Network, peer: bytes, protocol: StreamProtocol, frame: bytes) -> bytes:
    """Return a peer's unverified answer, or empty bytes. A busy peer is asked again."""
    for _ in range(MAX_REFUSALS):
        await _wait_for_turn(network, peer)
        try:
            with trio.fail_after(TIMEOUT_S):
                return await network.request(peer, protocol, frame)
        except trio.TooSlowError:
            break
        except RemoteFault as fault:
            if fault.reason is not Reason.REFUSED:
                break
        await trio.sleep(REFUSED_PAUSE_S)
    return b""


async def until_enough(
    peers: Iterable[bytes],
    collect: Callable[[bytes], Awaitable[None]],
    is_enough: Callable[[], bool],
) -> None:
    """Run `collect` for all peers at once. Stop the slow ones soon after the results suffice."""

    async def run(peer: bytes) -> None:
        await collect(peer)
        if is_enough():
            scope.deadline = min(scope.deadline, trio.current_time() + GRACE_S)

    with trio.CancelScope() as scope:
        await gather([partial(run, peer) for peer in peers])


def connected_members(network: Network, *committees: Committee) -> list[bytes]:
    """Return the peer ids of the members that can be asked."""
    members = {member.peer_id for committee in committees for member in committee.members}
    return [row.peer for row in network.peers() if row.connected and row.peer in members]


async def fetch_checkpoint(
    network: Network, committees: Sequence[Committee]
) -> tuple[Committee, SnapshotHeader]:
    """Return the newest header that one of these committees has certified.

    Raises:
        RemoteFault: no member has sent one.
    """
    certified: list[tuple[Committee, SnapshotHeader]] = []

    async def collect(peer: bytes) -> None:
        raw = await ask(network, peer, StreamProtocol.CHECKPOINT, b"")
        with suppress(RemoteFault):
            if raw and isinstance(history := decode(raw), History):
                certified.extend(
                    (committee, payload[0])
                    for committee in committees
                    if verify_history(committee, Ecdsa(), history)
                    and (payload := decode_payload(history.blocks[-1].payload))
                )

    peers = connected_members(network, *committees)
    faults = sum(committee.faults for committee in committees)
    await until_enough(peers, collect, lambda: len(certified) > faults)
    if not certified:
        raise RemoteFault("members", Reason.UNREACHABLE, "none has sent a certified block")
    return max(certified, key=lambda entry: (entry[1].epoch, entry[1].view))


async def fetch_table(
    network: Network, committee: Committee, block: CutBlock, first_turns: Counter[bytes]
) -> Table:
    """Return the table after a block of a certified cut.

    `first_turns` counts how often each member was the first source, so that they take turns. A
    first source can delay its download until the others no longer have the block.

    Raises:
        RemoteFault: too few members have it, or none has sent all of it.
    """
    summaries: dict[bytes, bytes] = {}

    async def collect(peer: bytes) -> None:
        if raw := await ask(network, peer, StreamProtocol.TABLE, _request(block, SUMMARY_START)):
            summaries[peer] = raw

    def agreeing() -> list[bytes]:
        counts = Counter(summaries.values())
        return [peer for peer, raw in summaries.items() if counts[raw] > committee.faults]

    await until_enough(connected_members(network, committee), collect, lambda: bool(agreeing()))
    sources = sorted(agreeing(), key=first_turns.__getitem__)  # among equals, the fastest first
    first_turns.update(sources[:1])
    for peer in sources:
        with suppress(ValueError):
            if (table := await _download(network, peer, block, summaries[peer])) is not None:
                return table
        log.warning("table_refused", chain=block.chain, peer=peer_id_text(peer))
    detail = (
        f"{len(summaries)} offer the table of block {block.number};"
        f" {committee.faults + 1} must agree on it, and one must send it"
    )
    raise RemoteFault("members", Reason.NO_QUORUM, detail)


async def _download(network: Network, peer: bytes, block: CutBlock, raw: bytes) -> Table | None:
    summary: TableSummary = SUMMARY_CODEC.decode(raw)
    rows, remaining = list[KeyValue](), summary.size
    while remaining > 0:
        await trio.sleep(PART_INTERVAL_S)
        request = _request(block, len(rows))
        part = ROWS_CODEC.decode(await ask(network, peer, StreamProtocol.TABLE, request))
        rows += part
        if size_of(part) < min(PART_BYTES, remaining) or len(rows) > 2 * summary.records:
            return None
        remaining -= size_of(part)
    return await trio.to_thread.run_sync(
        table_from, rows, summary, block.number, block.account_root
    )


def _request(block: CutBlock, start: int) -> bytes:
    return REQUEST_CODEC.encode(TableRequest(block.chain, block.number, block.account_root, start))
