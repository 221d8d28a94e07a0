"""Sign and broadcast the UTXO payments in the consensus state.

    finalized snapshot ─▶ payments ─▶ durable lock ─▶ threshold signing ─▶ every daemon
                                                      one member leads; the next after TURN_S

Each member derives a payment's bytes from its own finalized snapshot, and signs nothing else.
Outputs under the previous committee's key are signed by its members that are still seated.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import structlog
import trio

from keeper.chain.bitcoin.client import BitcoinChain
from keeper.chain.bitcoin.ledger import COINS, decode_coins
from keeper.chain.bitcoin.payments import BitcoinPayment, Spend, spends
from keeper.chain.index.table import Table
from keeper.common.errors import RemoteFault
from keeper.common.round_robin import RoundRobin, turn_of
from keeper.common.units import ChainId, Instant
from keeper.settings.network import NetworkSpec
from keeper.snapshot.derive import Snapshot
from keeper.snapshot.settlement.bitcoin import NAME, payments_of
from keeper.transactions.bitcoin_lock import BitcoinLock, Claim
from p2p.frost.batch import BatchSigner, Effect, Refused, Send, Signed, SigningItem, SigningJob
from p2p.frost.batch_messages import decode, encode
from p2p.frost.keys import KeyShare
from p2p.port import Network
from p2p.scoring import ACCEPT, Verdict
from p2p.service import Channel, verdict_of
from p2p.types import Committee

log = structlog.get_logger(__name__)

INBOX = 512
"""Queued frames: a few payments' worth with 31 members. A lost frame is requested again."""
AGAIN_S = 30.0
"""The interval for checking a broadcast payment, which a daemon may have dropped."""


Seat = tuple[Committee, KeyShare]
"""A committee, and this member's share of its key."""


@dataclass(slots=True)
class _Ring:
    """A committee for whose outputs this member signs."""

    committee: Committee
    signer: BatchSigner
    turns: RoundRobin[bytes]

    @property
    def key(self) -> bytes:
        return self.signer.key


@dataclass(slots=True)
class _Open:
    """A payment that does not have enough confirmations yet.

    Args:
        chain, payment: identify it.
        spends: its transactions by id; each depends on the previous one.
        done: the transactions that are fully signed.
    """

    chain: ChainId
    payment: BitcoinPayment
    spends: Mapping[bytes, Spend]
    looks: float = 0.0
    done: dict[bytes, bytes] = field(default_factory=dict)


class Payer:
    """Signs and sends a member's payments from the UTXO vaults.

    Args:
        network: the descriptor.
        chains: the UTXO chains.
        lock: the durable record of outputs that this member signed for.
        p2p: carries frames.
        seats: this keeper's committees, the current one first.
        random_bytes: the source of nonces.
        sends: whether to broadcast transactions.
    """

    def __init__(
        self,
        network: NetworkSpec,
        chains: Mapping[ChainId, BitcoinChain],
        lock: BitcoinLock,
        p2p: Network,
        seats: Sequence[Seat],
        random_bytes: Callable[[int], bytes],
        *,
        sends: bool = True,
    ) -> None:
        self._network, self._chains, self._lock, self._p2p = network, chains, lock, p2p
        self._rings = [
            _Ring(
                committee,
                BatchSigner(share, committee.epoch, random_bytes),
                RoundRobin[bytes](committee.size),
            )
            for committee, share in seats
        ]
        self._sends = sends
        self._open: dict[bytes, _Open] = {}
        self._refused: dict[BitcoinPayment, float] = {}
        """Payments that the lock refused, with the time of the next attempt."""
        self._put, self._take = trio.open_memory_channel[tuple[bytes, bytes] | None](INBOX)

    # inputs

    def on_final(self, snapshot: Snapshot) -> None:
        """Take the payments of a final snapshot; those that may be signed are locked first."""
        known = payments_of(snapshot.book.rules.get(NAME, b""))
        tables = {} if snapshot.cache is None else snapshot.cache.sources.tables
        found = dict[bytes, _Open]()
        for chain, payments in known.items():
            if chain not in tables:
                return  # a peer supplied this state; the next one is derived locally
            new = []
            for payment in payments:
                held = self._open.get(payment.leaf)
                if held is not None and held.payment == payment:
                    found[payment.leaf] = held
                elif self._refused.get(payment, 0.0) <= _now():
                    new.append(payment)
            if new:
                unspent = self._unspent(tables)
                found |= {held.payment.leaf: held for held in self._allow(chain, new, unspent)}
        gone = self._open.keys() - found.keys()
        self._open = found
        if gone and self._chains.keys() <= tables.keys():
            self._lock.forget(self._unspent(tables))
        made = {name: spend for held in found.values() for name, spend in held.spends.items()}
        for ring in self._rings:
            ring.signer.retain(tuple(made))
            own = [name for name, spend in made.items() if self._ring(spend) is ring]
            ring.turns.keep(own, _now())
        self._poke()

    def _unspent(self, tables: Mapping[ChainId, Table]) -> frozenset[bytes]:
        """Return the unspent outputs of all chains, because the shared lock releases all others."""
        read = self._chains.keys() & tables.keys()
        return frozenset(
            coin for chain in read for coin in _unspent(self._network, chain, tables[chain])
        )

    def take(self, peer: bytes, frame: bytes) -> Verdict:
        """Take a frame of a member."""
        try:
            self._put.send_nowait((peer, frame))
        except trio.WouldBlock:
            log.debug("coin_frame_dropped")
        return ACCEPT

    def _poke(self) -> None:
        if self._put.statistics().current_buffer_used == 0:
            self._put.send_nowait(None)

    def _allow(
        self, chain: ChainId, payments: Sequence[BitcoinPayment], unspent: frozenset[bytes]
    ) -> Iterator[_Open]:
        """Lock the inputs of payments, and yield the payments that may be signed."""
        claims = [
            Claim(
                payment.leaf,
                tuple([coin.outpoint.encode() for coin in payment.coins]),
                b"" if payment.payout is None else payment.payout.encode(),
            )
            for payment in payments
        ]
        now, network = _now(), self._chains[chain].network
        self._refused = {one: until for one, until in self._refused.items() if until > now}
        for payment, locked in zip(payments, self._lock.acquire(claims, unspent), strict=True):
            if locked:
                made = spends(network, payment)
                self._want(payment, made)
                yield _Open(chain, payment, {spend.transaction.txid: spend for spend in made})
            else:
                log.warning("payment_not_signed", chain=chain, leaf=payment.leaf.hex())
                self._refused[payment] = now + AGAIN_S

    def _want(self, payment: BitcoinPayment, made: Sequence[Spend]) -> None:
        """Allow signing these transactions, and send nonce commitments to the first leader."""
        for spend in made:
            ring = self._ring(spend)
            if ring is not None:
                ring.signer.allow(_job(spend))
                first = _first(payment) % ring.committee.size
                self._perform(ring, ring.signer.offer(first, spend.transaction.txid))

    def _ring(self, spend: Spend) -> _Ring | None:
        key = spend.spent[0][0].committee
        return next((ring for ring in self._rings if ring.key == key), None)

    # main loop

    async def run(self) -> None:
        """Sign and send until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._lead_due)
            while True:
                deadlines = [ring.signer.deadline for ring in self._rings]
                due = min(
                    (deadline for deadline in deadlines if deadline is not None), default=math.inf
                )
                with trio.move_on_at(due) as scope:
                    item = await self._take.receive()
                    if item is not None:
                        self._receive(*item)
                if scope.cancelled_caught:
                    for ring in self._rings:
                        self._perform(ring, ring.signer.tick(_now()))

    def _receive(self, peer: bytes, frame: bytes) -> None:
        try:
            message = decode(frame)
        except RemoteFault as fault:
            self._p2p.report(peer, verdict_of(fault.reason))
            return
        for ring in self._rings:
            member = ring.committee.index_of_peer(peer)
            if ring.committee.epoch == message.epoch and member is not None:
                self._perform(ring, ring.signer.receive(member, message, _now()))

    def _perform(self, ring: _Ring, effects: Sequence[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send(member, message):
                    peer = ring.committee.members[member].peer_id
                    self._p2p.send(peer, bytes((Channel.COINS,)) + encode(message))
                case Signed(name, signatures):
                    self._signed(name, signatures)
                case Refused(member, reason, detail):
                    log.debug("coin_share_refused", member=member, reason=reason, detail=detail)
                    if member != ring.signer.me:
                        peer = ring.committee.members[member].peer_id
                        self._p2p.report(peer, verdict_of(reason))

    def _signed(self, name: bytes, signatures: Sequence[bytes]) -> None:
        for held in self._open.values():
            if name in held.spends:
                transaction = held.spends[name].transaction
                held.done[name] = transaction.signed(
                    [(signature,) for signature in signatures]
                ).encode()
                held.looks = 0.0

    # turns

    async def _lead_due(self) -> None:
        """Lead signing for the payments whose turn has come, and broadcast the signed ones."""
        while True:
            for held in list(self._open.values()):
                await self._look(held)
            await trio.sleep(1.0)

    async def _look(self, held: _Open) -> None:
        """Advance one payment's transactions, each after the daemons have the previous one."""
        now, chain = _now(), self._chains[held.chain]
        if now < held.looks or not (held.done or any(self._is_due(held, n) for n in held.spends)):
            return
        try:
            if not await chain.is_spent(held.payment.coins[0].outpoint):
                for name in held.spends:
                    if not await chain.is_waiting(name) and not await self._bring(held, name):
                        return
        except RemoteFault as fault:
            log.warning("payment_not_taken", chain=held.chain, error=str(fault))
        held.looks = now + AGAIN_S

    async def _bring(self, held: _Open, name: bytes) -> bool:
        """Broadcast a signed transaction, or start signing it. Return whether it was sent."""
        if name in held.done:
            if self._sends:
                await self._chains[held.chain].submit(held.done[name])
                log.info("paid", chain=held.chain, leaf=held.payment.leaf.hex())
            return self._sends
        ring = self._ring(held.spends[name])
        if ring is not None and self._is_due(held, name):
            ring.turns.tried(name, _now())
            self._perform(ring, ring.signer.coordinate(_now(), name))
        return False

    def _is_due(self, held: _Open, name: bytes) -> bool:
        """Return whether it is this member's turn to have a transaction signed."""
        ring = self._ring(held.spends[name])
        if ring is None or self._open.get(held.payment.leaf) is not held:
            return False
        turn = turn_of(ring.signer.me, ring.committee.size, _first(held.payment))
        return _now() >= ring.turns.at(name, turn)


def _first(payment: BitcoinPayment) -> int:
    """Return the number that selects the first leader."""
    return int.from_bytes(payment.leaf[:4], "big")


def _job(spend: Spend) -> SigningJob:
    digests = spend.transaction.sighashes(spend.outputs)
    items = [
        SigningItem(digest, at.tweaks) for digest, (at, _) in zip(digests, spend.spent, strict=True)
    ]
    return SigningJob(spend.transaction.txid, tuple(items))


def _unspent(network: NetworkSpec, chain: ChainId, table: Table) -> frozenset[bytes]:
    """Return every unspent output of a vault at the cut."""
    vault = network.chain(chain).contract("Vault")
    assert vault is not None, f"chain {chain} has no vault"
    rows = table.records(vault, COINS)
    return frozenset(coin.outpoint.encode() for _, data in rows for coin in decode_coins(data))


def _now() -> Instant:
    return Instant(trio.current_time())
