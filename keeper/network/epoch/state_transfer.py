"""Send the state after a block to a peer, and fetch one.

    STATE         view ─▶ the whole state, or a refusal if it exceeds one response
    STATE_PARTS   block's digest ‖ number ─▶ one part; the last part is short or empty

Both carry the state's canonical bytes, and answer with none if the state is not stored.
"""

import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.snapshot.archive import Archive
from keeper.snapshot.header import SnapshotHeader
from keeper.snapshot.state import has_hash
from p2p.port import Network, StreamProtocol

DIGEST_BYTES = 32
PART_BYTES = 1 << 20
"""The maximum bytes of a state in one response, which holds 14,000 accounts."""
MAX_PARTS = 128
"""The parts of one state. 100,000 accounts take 15, full queues of decisions 70, and answers to
margin calls up to 35. This bounds the memory that a Byzantine peer can use.
"""
TIMEOUT_S = 2.0
"""The timeout for a whole state, and the time that each received part adds to `PARTS_TIMEOUT_S`."""
PARTS_TIMEOUT_S = 8.0
"""The timeout for all parts from one peer."""
PART_INTERVAL_S = 0.25
"""The least time between requests for parts. A peer allows a follower five requests a second."""
MAX_REFUSALS = 3
"""Refused parts after which a peer is given up. It refuses while it serves too many others."""


class StateServer:
    """Answers peers' requests from the archive. One request reads at most one part from disk."""

    def __init__(self, archive: Archive, network: Network) -> None:
        self._archive = archive
        network.serve(StreamProtocol.STATE, self._serve_whole)
        network.serve(StreamProtocol.STATE_PARTS, self._serve_part)

    def _serve_whole(self, peer: bytes, frame: bytes) -> bytes:
        if len(frame) != 8:
            raise RemoteFault(peer.hex(), Reason.MALFORMED, "not a view")
        view = int.from_bytes(frame, "big")
        digest = self._archive.block_of(view) if view < 2**63 else None  # SQLite's largest integer
        # The transport refuses a response with one byte too many, and the peer then asks for parts.
        return b"" if digest is None else self._archive.encoded_state(digest, 0, PART_BYTES + 1)

    def _serve_part(self, peer: bytes, frame: bytes) -> bytes:
        if len(frame) != DIGEST_BYTES + 4:
            raise RemoteFault(peer.hex(), Reason.MALFORMED, "not a part")
        start = PART_BYTES * int.from_bytes(frame[DIGEST_BYTES:], "big")
        return self._archive.encoded_state(frame[:DIGEST_BYTES], start, start + PART_BYTES)


async def request_whole(
    network: Network, peer: bytes, header: SnapshotHeader, backoff: int
) -> bytes | None:
    """Return a peer's state of a header, or empty bytes if it has none of that view.

    Returns:
        None if the state must be fetched in parts: it exceeds one response, or a leader proposed
        two blocks in the view and the peer answered with the other one's state.

    Raises:
        trio.TooSlowError: the peer took longer than `backoff` times the timeout.
        RemoteFault: the peer is unreachable.
    """
    try:
        with trio.fail_after(backoff * TIMEOUT_S):
            raw = await network.request(peer, StreamProtocol.STATE, header.view.to_bytes(8, "big"))
    except RemoteFault as fault:
        if fault.reason is not Reason.REFUSED:
            raise
        return None
    return raw if not raw or has_hash(raw, header.book_hash) else None


async def request_parts(
    network: Network,
    peer: bytes,
    digest: bytes,
    backoff: int,
    protocol: StreamProtocol = StreamProtocol.STATE_PARTS,
) -> bytes:
    """Return the unverified bytes of a peer's state after a block.

    Raises:
        trio.TooSlowError: the peer was too slow, with `backoff` as a factor on the first timeout.
        RemoteFault: the peer is unreachable, or keeps refusing.
    """
    parts: list[bytes] = []
    refusals = 0
    with trio.fail_after(backoff * PARTS_TIMEOUT_S) as timeout:
        while len(parts) < MAX_PARTS:
            next_at = trio.current_time() + PART_INTERVAL_S
            request = digest + len(parts).to_bytes(4, "big")
            try:
                parts.append(await network.request(peer, protocol, request))
            except RemoteFault as fault:
                refusals += 1
                if fault.reason is not Reason.REFUSED or refusals == MAX_REFUSALS:
                    raise
                await trio.sleep(TIMEOUT_S / 2)
                continue
            if len(parts[-1]) < PART_BYTES:
                break
            timeout.deadline += TIMEOUT_S
            await trio.sleep_until(next_at)
    return b"".join(parts)
