"""Find the newest certified state that this keeper's backup or any peer has, to end a halt.

    CHECKPOINT   nothing ─▶ a peer's newest final block         STATE_PARTS ─▶ the state after it
    BACKUP       nothing ─▶ the final block in a peer's backup
                 that block's digest ‖ number ─▶ one part of the state after it

A block counts only with a quorum's certificate, and a state only if the block's header has its
hash. A Byzantine peer can therefore withhold a state, but cannot invent one.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import trio

from keeper.chain.concurrent import gather
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.network.epoch.state_transfer import (
    DIGEST_BYTES,
    MAX_PARTS,
    PART_BYTES,
    request_parts,
)
from keeper.network.sync.table_client import TIMEOUT_S
from keeper.node.backup_state import BackupState
from keeper.snapshot.application import decode_payload
from keeper.snapshot.state import decode_state, has_hash
from keeper.snapshot.types import Snapshot
from p2p.consensus.history import verify_history, without_certificates
from p2p.consensus.signing import Ecdsa
from p2p.port import Network, StreamProtocol
from p2p.types import Certificate, Committee, History, Proposal
from p2p.wire import decode, encode

_STATE_PROTOCOLS = {
    StreamProtocol.CHECKPOINT: StreamProtocol.STATE_PARTS,
    StreamProtocol.BACKUP: StreamProtocol.BACKUP,
}
"""The protocol that offers a block → the one that supplies its state."""


@dataclass(frozen=True, slots=True)
class AdoptableState:
    """A verified final block, its certificate and its snapshot, and the peer that supplied them."""

    block: Proposal
    certificate: Certificate
    snapshot: Snapshot
    peer: bytes


@dataclass(frozen=True, slots=True)
class StateSurvey:
    """The result of asking all connected peers.

    Args:
        newer: the newest state that was obtained, if it is newer than this keeper's final view.
        answered: the peers that said which blocks they have.
        withheld: the view of an even newer certified block whose state nobody supplied, or 0.
    """

    newer: AdoptableState | None
    answered: Collection[bytes]
    withheld: int


@dataclass(frozen=True, slots=True)
class _Offer:
    history: History
    peer: bytes
    protocol: StreamProtocol

    @property
    def place(self) -> tuple[int, int]:
        return self.history.certificate.epoch, self.history.certificate.view


class NewestState:
    """Serves the state of this keeper's backup, and compares it with those of the peers."""

    def __init__(self, backup: BackupState, network: Network) -> None:
        self._backup, self._network = backup, network
        network.serve(StreamProtocol.BACKUP, self._serve)

    def _serve(self, peer: bytes, frame: bytes) -> bytes:
        if not frame:
            return self._own_history()
        if len(frame) != DIGEST_BYTES + 4:
            raise RemoteFault(peer.hex(), Reason.MALFORMED, "not a part")
        number = int.from_bytes(frame[DIGEST_BYTES:], "big")
        return self._backup.state(PART_BYTES * number, PART_BYTES)

    def _own_history(self) -> bytes:
        with suppress(RemoteFault):  # a backup is an untrusted file
            match [decode(raw) for raw in self._backup.certified_block() or ()]:
                case [Proposal() as block, Certificate() as certificate]:
                    return encode(History((without_certificates(block),), certificate))
                case _:
                    pass
        return b""

    async def survey(self, committees: Sequence[Committee], own: tuple[int, int]) -> StateSurvey:
        """Return the newest state that one of these committees has certified after a view.

        Args:
            committees: those whose certificates count.
            own: the epoch and the view of this keeper's newest final state.
        """
        me = self._network.me
        peers = [row.peer for row in self._network.peers() if row.connected]
        asked = [(peer, protocol) for peer in peers for protocol in _STATE_PROTOCOLS]
        answers = await gather([partial(self._ask, *request) for request in asked])
        silent = {peer for (peer, _), raw in zip(asked, answers, strict=True) if raw is None}
        answered = set(peers) - silent
        offers = [
            _Offer(history, peer, protocol)
            for (peer, protocol), raw in (
                ((me, StreamProtocol.BACKUP), self._own_history()),
                *zip(asked, answers, strict=True),
            )
            if raw and (history := _verified(raw, committees))
        ]
        newer = [offer for offer in offers if offer.place > own]
        newer.sort(key=lambda offer: offer.place, reverse=True)  # among equals, its own stays first
        for offer in newer:
            if state := await self._fetch(offer):
                withheld = newer[0].place[1] if newer[0].place > offer.place else 0
                return StateSurvey(state, answered, withheld)
        return StateSurvey(None, answered, newer[0].place[1] if newer else 0)

    async def _ask(self, peer: bytes, protocol: StreamProtocol) -> bytes | None:
        with suppress(trio.TooSlowError, RemoteFault), trio.fail_after(TIMEOUT_S):
            return await self._network.request(peer, protocol, b"")
        return None

    async def _fetch(self, offer: _Offer) -> AdoptableState | None:
        block, certificate = offer.history.blocks[-1], offer.history.certificate
        if offer.peer == self._network.me:
            raw = self._backup.state(0, MAX_PARTS * PART_BYTES)
        else:
            protocol = _STATE_PROTOCOLS[offer.protocol]
            try:
                raw = await request_parts(
                    self._network, offer.peer, certificate.digest, backoff=2, protocol=protocol
                )
            except trio.TooSlowError, RemoteFault:
                return None
        payload = decode_payload(block.payload)
        if payload is None or not has_hash(raw, payload[0].book_hash):
            return None
        header, decisions, _ = payload
        snapshot = Snapshot(header, decode_state(raw), decisions, root=block.root)
        return AdoptableState(block, certificate, snapshot, offer.peer)


def _verified(raw: bytes, committees: Sequence[Committee]) -> History | None:
    with suppress(RemoteFault):
        history = decode(raw)
        if isinstance(history, History) and any(
            verify_history(committee, Ecdsa(), history) for committee in committees
        ):
            return history
    return None
