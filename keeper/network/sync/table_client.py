"""Fetch a checkpoint and a chain's table from members, and verify both.

    all members ─▶ the newest checkpoint with a valid certificate ─▶ the chain's account root
    f + 1 members ─▶ one summary          any of them ─▶ rows ─▶ a table with that root and summary

At most f members are Byzantine, so the summary is true. It covers the marks, which the root does
not, and it limits how much a member can send.
"""

from collections.abc import Iterable, Sequence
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


async def _ask_members(
    network: Network, committees: Iterable[Committee], protocol: StreamProtocol, frame: bytes
) -> dict[bytes, bytes]:
    """Return the answers of the connected members that have one, fastest first."""
    members = {member.peer_id for committee in committees for member in committee.members}
    answers = {}

    async def collect(peer: bytes) -> None:
        if answer := await ask(network, peer, protocol, frame):
            answers[peer] = answer

    peers = [row.peer for row in network.peers() if row.connected and row.peer in members]
    await gather([partial(collect, peer) for peer in peers])
    return answers


async def fetch_checkpoint(
    network: Network, committees: Sequence[Committee]
) -> tuple[Committee, SnapshotHeader]:
    """Return the newest header that one of these committees has certified.

    Raises:
        RemoteFault: no member has sent one.
    """
    certified = []
    for raw in (await _ask_members(network, committees, StreamProtocol.CHECKPOINT, b"")).values():
        with suppress(RemoteFault):
            if isinstance(history := decode(raw), History):
                certified += [
                    (committee, payload[0])
                    for committee in committees
                    if verify_history(committee, Ecdsa(), history)
                    and (payload := decode_payload(history.blocks[-1].payload))
                ]
    if not certified:
        raise RemoteFault("members", Reason.UNREACHABLE, "none has sent a certified block")
    return max(certified, key=lambda entry: (entry[1].epoch, entry[1].view))


async def fetch_table(network: Network, committee: Committee, block: CutBlock) -> Table:
    """Return the table after a block of a certified cut.

    Raises:
        RemoteFault: too few members have it, or none has sent all of it.
    """
    request = _request(block, SUMMARY_START)
    answers = await _ask_members(network, [committee], StreamProtocol.TABLE, request)
    summaries = list(answers.values())
    for peer, raw in answers.items():
        if summaries.count(raw) > committee.faults:
            with suppress(ValueError):
                if (table := await _download(network, peer, block, raw)) is not None:
                    return table
            log.warning("table_refused", chain=block.chain, peer=peer_id_text(peer))
    detail = (
        f"{len(answers)} offer the table of block {block.number};"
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
