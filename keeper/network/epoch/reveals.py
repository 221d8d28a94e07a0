"""Fetch from other members the bid reveals that this leader must attach and has not received.

A proposal must attach every reveal that f + 1 members report, and members do not forward bids. A
bidder that withholds one reveal from each member could otherwise keep every leader from proposing.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence

import trio

from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.storage.codec import Codec
from keeper.snapshot.competition.auction import MAX_BIDDERS, MAX_REVEALS_PER_VIEW
from keeper.snapshot.competition.rounds import COMMIT_VIEWS, MAX_REVEALING
from p2p.port import Limits, Network, StreamProtocol

TIMEOUT_S = Limits().dead_s
"""The timeout of one request is that of a link, because no view is final until a fetch succeeds. An
answer that is too late for its view still serves this member's next proposal."""
PAUSE_S = 0.1
"""The pause between fetches, which keeps them at half of a peer's rate limit."""
MAX_FETCHED = (MAX_REVEALING + COMMIT_VIEWS) * MAX_BIDDERS
"""Fetched reveals kept, the newest: those of all rounds that can be frozen at one time."""
HASH_BYTES = 32
_ANSWER = Codec[tuple[bytes, ...]](tuple[bytes, ...])


class RevealExchange:
    """Serves the reveals that this member has `received` by hash, and asks `members` for others."""

    def __init__(
        self,
        network: Network,
        members: Sequence[bytes],
        received: Callable[[], Mapping[bytes, bytes]],
        on_fetched: Callable[[], Awaitable[None]],
    ) -> None:
        self._network, self._members, self._received = network, members, received
        self._on_fetched = on_fetched
        self._fetched: dict[bytes, bytes] = {}
        self._wanted: frozenset[bytes] = frozenset()
        self._wake = trio.Event()
        network.serve(StreamProtocol.REVEALS, self._serve)

    def bodies(self) -> dict[bytes, bytes]:
        """Return the received and the fetched reveals by hash."""
        return {**self._fetched, **self._received()}

    def want(self, hashes: frozenset[bytes]) -> None:
        """Fetch the reveals that the latest proposal lacked."""
        self._wanted = hashes
        self._wake.set()

    async def run(self) -> None:
        """Fetch until cancelled. All members are asked at once, so a silent one delays nothing."""
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            if missing := set(self._wanted - self.bodies().keys()):
                with trio.move_on_after(TIMEOUT_S) as scope:
                    async with trio.open_nursery() as nursery:
                        for peer in self._members:
                            nursery.start_soon(self._ask, peer, missing, scope.cancel)
            if not missing:
                await self._on_fetched()
            await trio.sleep(PAUSE_S)

    async def _ask(self, peer: bytes, missing: set[bytes], on_complete: Callable[[], None]) -> None:
        request = b"".join(sorted(missing))
        try:
            answer = await self._network.request(peer, StreamProtocol.REVEALS, request)
            bodies = _ANSWER.decode(answer)
        except RemoteFault, ValueError:
            return  # another member may have them
        for body in bodies[:MAX_REVEALS_PER_VIEW]:
            if (digest := keccak(body)) in missing:
                missing.remove(digest)
                self._fetched[digest] = body
        self._fetched = dict(list(self._fetched.items())[-MAX_FETCHED:])
        if not missing:
            on_complete()

    def _serve(self, peer: bytes, frame: bytes) -> bytes:
        if len(frame) % HASH_BYTES or len(frame) > HASH_BYTES * MAX_REVEALS_PER_VIEW:
            raise RemoteFault(peer.hex(), Reason.MALFORMED, "not the hashes of reveals")
        held = self.bodies() if peer in self._members else {}
        hashes = (frame[at : at + HASH_BYTES] for at in range(0, len(frame), HASH_BYTES))
        return _ANSWER.encode(tuple(held[digest] for digest in hashes if digest in held))
