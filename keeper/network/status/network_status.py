"""Report the status of a network keeper: its epoch, chains and peers.

A watcher indexes the contract events of one chain. `epochs.work` runs the active epoch as a
committee member or as a follower (a non-voting keeper), and is None before the first epoch.

`epochs.phase` is the keeper's state, such as "starting", "member" or "follower", and
`epochs.waits()` lists its and its committee's pending conditions.
"""

from collections.abc import Callable, Mapping
from typing import Any

from keeper.chain.light_client.service import LightClientService
from keeper.common import hashing
from keeper.common.json_object import Json
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.margin.breaker import Board
from keeper.network.components import NodeComponents
from keeper.network.epoch.manager import EpochManager
from keeper.network.epoch.member import MemberWork
from keeper.network.objects import (
    NetworkChain,
    NetworkKeeperStatus,
    PeerRow,
    ReachabilityStatus,
    WaitRow,
)
from keeper.network.status.reachability import UNCHECKED, Reachability
from keeper.node.services import Services
from keeper.snapshot.clearing.breakers import breakers_in
from keeper.snapshot.competition.cooldown import Cooldown, cooldown_of
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import account_of
from p2p.identity import peer_id_text
from p2p.port import PeerView
from p2p.transport.host import Libp2pNetwork


class NetworkStatus:
    """Reads the status from the components of a running node.

    Args:
        parts: the node's components.
        p2p: the libp2p host.
        epochs: provides the active epoch and this keeper's role in it.
        light_clients: the light client of each chain that has one.
        services: supply the rows of the liquidators on third-party venues.
        equivocations: returns the number of equivocations that this node has proven.
        reachability: returns whether peers could connect back to this node at the latest check.
    """

    def __init__(
        self,
        parts: NodeComponents,
        p2p: Libp2pNetwork,
        epochs: EpochManager,
        light_clients: Mapping[ChainId, LightClientService],
        services: Services,
        equivocations: Callable[[], int],
        reachability: Callable[[], Reachability] = lambda: UNCHECKED,
    ) -> None:
        self.reachability = reachability
        self._parts, self._p2p, self._epochs = parts, p2p, epochs
        self._light_clients = light_clients
        self.services = services
        self._equivocations = equivocations

    def tripped_breakers(self) -> Board:
        """Return the tripped circuit breakers in the consensus state."""
        newest = None if self._epochs.snapshots is None else self._epochs.snapshots.newest
        return () if newest is None else breakers_in(newest.state.rules).board

    def missing_votes(self) -> dict[int, str]:
        """Return a clause with the cause for each other member that has stopped voting."""
        work = self._epochs.work
        return work.session.missing_votes() if isinstance(work, MemberWork) else {}

    def cooldown(self) -> Cooldown | None:
        """Return the current penalty period, in which this keeper ranks last in auctions."""
        newest = None if self._epochs.snapshots is None else self._epochs.snapshots.newest
        if newest is None:
            return None
        return cooldown_of(
            self._parts.network, newest.state, self._parts.keys.address, CLOCK.unix_s()
        )

    def last_error(self, chain: ChainId) -> str:
        """Return a chain's catch-up progress and its endpoint or light-client error, if any."""
        watcher, client = self._parts.watchers[chain], self._light_clients.get(chain)
        error = watcher.last_error or (client.last_error if client else "")
        progress = watcher.chain.progress
        # Only `BitcoinChain` has this flag, and a network without Bitcoin must not import it.
        if getattr(watcher.chain, "is_catching_up", False) and watcher.is_reading_history:
            return progress  # both count the same blocks
        return error if progress in error else "; ".join(filter(None, (progress, error)))

    def status(self) -> dict[str, Any]:
        """Return this keeper's part of /status."""
        parts, epochs, reach = self._parts, self._epochs, self.reachability()
        finals, seals = parts.archive.counts()
        value: dict[str, Any] = NetworkKeeperStatus(
            address=parts.keys.address,
            peer=peer_id_text(parts.keys.peer_id),
            listening=list(self._p2p.addresses),
            phase=epochs.phase,
            keccak=hashing.BACKEND,
            generated=epochs.generated,
            missing=epochs.missing(),
            next_committee=epochs.keygen.status(),
            waits=[
                WaitRow(code=wait.code, text=wait.text, until=wait.until).json()
                for wait in epochs.waits()
            ],
            reachability=ReachabilityStatus(state=reach.state.value, text=reach.text).json(),
            finals=finals,
            seals=seals,
            senders={role.value: account_of(parts.keys, role) for role in SenderRole},
            chains={str(chain): self._chain(chain) for chain in parts.watchers},
            venues=self.services.rows("venues"),
            evidence=self._equivocations(),
            peers=[peer_status(row) for row in self._p2p.peers()],
        ).json()
        if epochs.work is not None:
            value |= epochs.work.status()
        return value

    def _chain(self, chain: ChainId) -> Json[NetworkChain]:
        watcher = self._parts.watchers[chain]
        newest = watcher.index.newest
        return NetworkChain(
            final=newest.number if newest else None,
            records=len(newest.table) if newest else 0,
            error="; ".join(filter(None, (watcher.behind, self.last_error(chain)))),
            unproven=watcher.unproven,
            calls_a_day=watcher.chain.calls_a_day,
        ).json()


def peer_status(row: PeerView) -> Json[PeerRow]:
    """Return one peer as /status shows it."""
    return PeerRow(
        peer=peer_id_text(row.peer),
        role=row.role,
        connected=row.connected,
        relayed=row.relayed,
        round_trip_ms=None if row.round_trip_s is None else row.round_trip_s * 1000,
        lateness_ms=None if row.lateness_s is None else row.lateness_s * 1000,
        score=row.score,
        standing=row.standing,
        received=row.received_bytes,
        sent=row.sent_bytes,
        drops={reason.value: count for reason, count in row.drops},
    ).json()
