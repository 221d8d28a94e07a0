"""Detect that the network has moved to a later epoch without this keeper.

    a later epoch is registered than the active one? ─▶ ask each peer in turn
        Sync(our epoch, our view)  ─▶ its history ─▶ follow it to the epoch's last view
        Sync(later epoch, 0)       ─▶ a verified history ─▶ left behind: switch, fetch its state

An epoch is registered once its committee is installed on every chain. If neither request returns
anything, the epoch has not ended, and it may need this keeper's vote.

`Sync` asks a peer for a history: the finalized consensus blocks after a view, with a certificate.
"""

from collections.abc import Awaitable, Callable

import trio

from keeper.common.errors import RemoteFault
from p2p.consensus.history import verify_history
from p2p.consensus.signing import Ecdsa
from p2p.identity import peer_id_text
from p2p.port import Network, StreamProtocol
from p2p.types import Committee, History, Sync
from p2p.wire import decode, encode

POLL_S = 3.0
"""The poll interval. A normal handover finishes sooner."""
RESPONSE_TIMEOUT_S = 3.0
"""The timeout for one peer's response."""

MAX_ROUNDS = 2
"""Polls in which the active epoch may still be finished, once a later one is proven. A keeper that
needs more is far behind, and fetching the later epoch's state is faster."""


class EpochCatchUp:
    """Watches for epochs after the active one."""

    def __init__(
        self,
        committee: Committee,
        network: Network,
        newest: Callable[[], Committee | None],
        view: Callable[[], int],
        follow: Callable[[History], Awaitable[None]],
    ) -> None:
        """Store the dependencies.

        Args:
            committee: the active epoch's committee.
            network: queries peers.
            newest: returns the latest registered committee.
            view: returns this node's latest finalized view.
            follow: verifies and applies a history of the active epoch.
        """
        self._committee, self._network, self._newest = committee, network, newest
        self._view, self._follow = view, follow

    async def run(self) -> None:
        """Return once a later epoch is proven active, and this one was not finished in time."""
        rounds = 0
        while rounds < MAX_ROUNDS:
            await trio.sleep(POLL_S)
            later = self._newest()
            if later is not None and later.epoch > self._committee.epoch:
                rounds += await self._query_peers(later)

    async def cancel_when_left_behind(self, scope: trio.CancelScope) -> None:
        """Cancel the work of an epoch once it is left behind."""
        await self.run()
        scope.cancel()

    async def _query_peers(self, later: Committee) -> bool:
        """Query every peer once; return whether the later epoch is proven active."""
        proven = False
        for row in self._network.peers():
            if not row.connected:
                continue
            history = await self._ask(row.peer, Sync(self._committee.epoch, self._view()))
            if history is not None:
                await self._follow(history)
            if not proven:
                later_history = await self._ask(row.peer, Sync(later.epoch, 0))
                proven = later_history is not None and verify_history(later, Ecdsa(), later_history)
        return proven

    async def _ask(self, peer: bytes, request: Sync) -> History | None:
        """Return a peer's unverified history, or None if it has none."""
        try:
            with trio.fail_after(RESPONSE_TIMEOUT_S):
                raw = await self._network.request(peer, StreamProtocol.SYNC, encode(request))
            answer = decode(raw, peer_id_text(peer)) if raw else None
        except trio.TooSlowError, RemoteFault:
            return None
        return answer if isinstance(answer, History) else None
