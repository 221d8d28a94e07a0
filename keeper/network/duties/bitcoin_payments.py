"""Sign and broadcast the payments on Bitcoin-family chains that consensus has decided.

    finalized snapshot ─▶ payments ─▶ durable lock ─▶ threshold signing ─▶ every daemon
                                                      members take turns to lead

Each member derives a payment's bytes from its own finalized snapshot, and signs nothing else.
Outputs under the previous committee's key are signed by those of its members that are also in the
current committee.

The lock is a record on disk of the outputs that this member has signed for, so that it never signs
a double spend. A payment's `payout` is its output to the receiver, if it has one. An address's
`tweaks` are the scalars that derive its key from the committee's key.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import structlog
import trio

from keeper.chain.bitcoin.client import BitcoinChain
from keeper.chain.bitcoin.ledger import COINS_TOPIC, decode_coins
from keeper.chain.bitcoin.payments import BitcoinPayment, Spend, packages
from keeper.chain.index.table import Table
from keeper.common.errors import RemoteFault
from keeper.common.pending_work import PendingWork
from keeper.common.reasons import Reason
from keeper.common.timing.clock import CLOCK
from keeper.common.timing.round_robin import RoundRobin, turn_of
from keeper.common.units import ChainId
from keeper.settings.network import NetworkSpec
from keeper.snapshot.settlement.bitcoin import coin_payments_in
from keeper.snapshot.types import Snapshot
from keeper.transactions.bitcoin_lock import BitcoinLock, Claim
from p2p.frost.batch import BatchSigner, Effect, Refused, Send, Signed, SigningItem, SigningJob
from p2p.frost.batch_messages import decode, encode
from p2p.frost.keys import KeyShare
from p2p.port import Network
from p2p.scoring import ACCEPT, Verdict
from p2p.service import Channel, verdict_of
from p2p.types import Committee

log = structlog.get_logger(__name__)

MAX_QUEUED_FRAMES = 512
"""Queued frames: a few payments' worth with 31 members. A lost frame is requested again."""
RECHECK_S = 30.0
"""The interval for checking a broadcast payment, which a daemon may have dropped."""
SIGNING_S, MINING_BLOCKS = 600.0, 18
"""The expected time until a daemon has a payment, and the blocks that it may then take beyond its
confirmations. They include the first increase of its fee."""


Seat = tuple[Committee, KeyShare]
"""A committee, and this member's share of its key."""


@dataclass(slots=True)
class _SigningGroup:
    """A committee for whose outputs this member signs."""

    committee: Committee
    signer: BatchSigner
    turns: RoundRobin[bytes]

    @property
    def key(self) -> bytes:
        return self.signer.key


@dataclass(slots=True)
class _UnconfirmedPayment:
    """A payment that does not have enough confirmations yet.

    Args:
        chain, payment: identify it.
        spends: its transactions by id.
        packages: the chains of these ids that exclude each other, the cheapest parent first.
        signed: the transactions that are fully signed.
        failure: why this member's last attempt has left it outside the daemons.
        is_first_refused: the daemons have refused its first transaction.
    """

    chain: ChainId
    payment: BitcoinPayment
    spends: Mapping[bytes, Spend]
    packages: Sequence[Sequence[bytes]]
    next_check: float = 0.0
    signed: dict[bytes, bytes] = field(default_factory=dict)
    failure: str = ""
    is_first_refused: bool = False


class BitcoinPayer:
    """Signs and sends a member's payments from the UTXO vaults.

    Args:
        network: the contents of network.json.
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
        self._groups = [
            _SigningGroup(
                committee,
                BatchSigner(share, committee.epoch, random_bytes),
                RoundRobin[bytes](committee.size),
            )
            for committee, share in seats
        ]
        self._sends = sends
        self._open: dict[bytes, _UnconfirmedPayment] = {}
        self._refused: dict[BitcoinPayment, float] = {}
        """Payments that the lock refused, with the time of the next attempt."""
        self._unsigned: dict[BitcoinPayment, ChainId] = {}
        """The payments of the newest view that the lock has refused."""
        self._sender, self._receiver = trio.open_memory_channel[tuple[bytes, bytes] | None](
            MAX_QUEUED_FRAMES
        )

    # inputs

    def on_final(self, snapshot: Snapshot) -> None:
        """Update the payments from a final snapshot. New ones lock their inputs before signing."""
        by_chain = coin_payments_in(snapshot.state.rules)
        tables = {} if snapshot.cache is None else snapshot.cache.sources.tables
        still_open = dict[bytes, _UnconfirmedPayment]()
        for chain, payments in by_chain.items():
            if chain not in tables:
                return  # a peer supplied this state; the next one is derived locally
            new = []
            for payment in payments:
                open_payment = self._open.get(payment.leaf)
                if open_payment is not None and open_payment.payment == payment:
                    still_open[payment.leaf] = open_payment
                elif self._refused.get(payment, 0.0) <= CLOCK.now():
                    new.append(payment)
            if new:
                unspent = self._unspent(tables)
                still_open |= {
                    open_payment.payment.leaf: open_payment
                    for open_payment in self._lock_inputs(chain, new, unspent)
                }
        self._unsigned = {
            payment: chain
            for chain, payments in by_chain.items()
            for payment in payments
            if payment.leaf not in still_open
        }
        gone = self._open.keys() - still_open.keys()
        self._open = still_open
        if gone and self._chains.keys() <= tables.keys():
            self._lock.release_spent(self._unspent(tables))
        transactions = {
            txid: spend
            for open_payment in still_open.values()
            for txid, spend in open_payment.spends.items()
        }
        for group in self._groups:
            group.signer.retain(tuple(transactions))
            own = [txid for txid, spend in transactions.items() if self._group_of(spend) is group]
            group.turns.set_ready(own, CLOCK.now())
        self._wake()

    def pending(self) -> Iterator[PendingWork]:
        """Yield the payments that lack their confirmations."""
        for one in self._open.values():
            network = self._chains[one.chain].network
            rate = max((one.payment.rate, *one.payment.bumped_rates)) / 1_000
            waits = f"it lacks confirmations, and has offered at least {rate:g} per virtual byte"
            blocks = network.credit_from + MINING_BLOCKS
            work = _payment_work(one.chain, one.payment)
            yield work._replace(expected_s=blocks * network.spacing_s, cause=one.failure or waits)
            if one.failure:
                yield work._replace(name="broadcast of a payment", cause=one.failure)
        for payment, chain in self._unsigned.items():
            cause = "this member's lock forbids signing for its coins"
            yield _payment_work(chain, payment)._replace(name="signature of a payment", cause=cause)

    def _unspent(self, tables: Mapping[ChainId, Table]) -> frozenset[bytes]:
        """Return the unspent outputs of all chains. The lock releases every other output."""
        read = self._chains.keys() & tables.keys()
        return frozenset(
            coin for chain in read for coin in _unspent(self._network, chain, tables[chain])
        )

    def on_frame(self, peer: bytes, frame: bytes) -> Verdict:
        """Queue a signing message from a member."""
        try:
            self._sender.send_nowait((peer, frame))
        except trio.WouldBlock:
            log.debug("coin_frame_dropped")
        return ACCEPT

    def _wake(self) -> None:
        if self._sender.statistics().current_buffer_used == 0:
            self._sender.send_nowait(None)

    def _lock_inputs(
        self, chain: ChainId, payments: Sequence[BitcoinPayment], unspent: frozenset[bytes]
    ) -> Iterator[_UnconfirmedPayment]:
        """Lock the inputs of payments, and yield the payments that may be signed."""
        claims = [
            Claim(
                payment.leaf,
                tuple([coin.outpoint.encode() for coin in payment.coins]),
                b"" if payment.payout is None else payment.payout.encode(),
            )
            for payment in payments
        ]
        now, network = CLOCK.now(), self._chains[chain].network
        self._refused = {payment: until for payment, until in self._refused.items() if until > now}
        for payment, locked in zip(payments, self._lock.acquire(claims, unspent), strict=True):
            if locked:
                chains = packages(network, payment)
                ids = [[spend.transaction.txid for spend in package] for package in chains]
                spends = {spend.transaction.txid: spend for package in chains for spend in package}
                self._allow_signing(payment, chains)
                yield _UnconfirmedPayment(chain, payment, spends, ids)
            else:
                log.warning("payment_not_signed", chain=chain, leaf=payment.leaf.hex())
                self._refused[payment] = now + RECHECK_S

    def _allow_signing(self, payment: BitcoinPayment, chains: Sequence[Sequence[Spend]]) -> None:
        """Allow signing the packages, and send the first one's nonce commitments to its leader."""
        for number, package in enumerate(chains):
            for spend in package:
                if (group := self._group_of(spend)) is not None:
                    group.signer.allow(_job(spend))
                    if number == 0:
                        first = _leader_seed(payment) % group.committee.size
                        self._perform(group, group.signer.offer(first, spend.transaction.txid))

    def _group_of(self, spend: Spend) -> _SigningGroup | None:
        address, _ = spend.spent[0]  # all inputs are under the key of one committee
        key = address.committee
        return next((group for group in self._groups if group.key == key), None)

    # main loop

    async def run(self) -> None:
        """Sign and send until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._lead_due)
            while True:
                deadlines = [group.signer.deadline for group in self._groups]
                due = min(
                    (deadline for deadline in deadlines if deadline is not None), default=math.inf
                )
                with trio.move_on_at(due) as scope:
                    item = await self._receiver.receive()
                    if item is not None:
                        self._receive(*item)
                if scope.cancelled_caught:
                    for group in self._groups:
                        self._perform(group, group.signer.tick(CLOCK.now()))

    def _receive(self, peer: bytes, frame: bytes) -> None:
        try:
            message = decode(frame)
        except RemoteFault as fault:
            self._p2p.report(peer, verdict_of(fault.reason))
            return
        for group in self._groups:
            member = group.committee.index_of_peer(peer)
            if group.committee.epoch == message.epoch and member is not None:
                self._perform(group, group.signer.receive(member, message, CLOCK.now()))

    def _perform(self, group: _SigningGroup, effects: Sequence[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send(member, message):
                    peer = group.committee.members[member].peer_id
                    self._p2p.send(peer, bytes((Channel.COINS,)) + encode(message))
                case Signed(name, signatures):
                    self._signed(name, signatures)
                case Refused(member, reason, detail):
                    log.debug("coin_share_refused", member=member, reason=reason, detail=detail)
                    if member != group.signer.me:
                        peer = group.committee.members[member].peer_id
                        self._p2p.report(peer, verdict_of(reason))

    def _signed(self, txid: bytes, signatures: Sequence[bytes]) -> None:
        for open_payment in self._open.values():
            if txid in open_payment.spends:
                transaction = open_payment.spends[txid].transaction
                open_payment.signed[txid] = transaction.signed(
                    [(signature,) for signature in signatures]
                ).encode()
                open_payment.next_check = 0.0

    # turns

    async def _lead_due(self) -> None:
        """Lead signing for the payments whose turn has come, and broadcast the signed ones."""
        while True:
            for open_payment in list(self._open.values()):
                await self._advance(open_payment)
            await trio.sleep(1.0)

    async def _advance(self, open_payment: _UnconfirmedPayment) -> None:
        """Advance one payment's transactions, each after the daemons have the previous one."""
        now, chain = CLOCK.now(), self._chains[open_payment.chain]
        if now < open_payment.next_check or not (
            open_payment.signed or any(self._is_due(open_payment, n) for n in open_payment.spends)
        ):
            return
        try:
            if not await chain.is_spent(open_payment.payment.coins[0].outpoint):
                for txid in await self._package(open_payment):
                    if not await chain.is_in_mempool(txid) and not await self._broadcast_or_sign(
                        open_payment, txid
                    ):
                        is_signed = txid in open_payment.signed
                        open_payment.failure = "" if is_signed else "too few members have signed it"
                        return
            open_payment.failure = ""
        except RemoteFault as fault:
            open_payment.failure = str(fault)
            open_payment.is_first_refused |= fault.reason is Reason.TX_REFUSED
            log.warning("payment_not_taken", chain=open_payment.chain, error=str(fault))
        open_payment.next_check = now + RECHECK_S

    async def _package(self, open_payment: _UnconfirmedPayment) -> Sequence[bytes]:
        """Return the package whose parent waits in a mempool, else the one that may enter it."""
        if len(open_payment.packages) > 1:
            for package in open_payment.packages:
                if await self._chains[open_payment.chain].is_in_mempool(package[0]):
                    return package
        return open_payment.packages[-1 if open_payment.is_first_refused else 0]

    async def _broadcast_or_sign(self, open_payment: _UnconfirmedPayment, txid: bytes) -> bool:
        """Broadcast a signed transaction, or start signing it. Return whether it was sent."""
        if txid in open_payment.signed:
            if self._sends:
                await self._chains[open_payment.chain].submit(open_payment.signed[txid])
                log.info("paid", chain=open_payment.chain, leaf=open_payment.payment.leaf.hex())
            return self._sends
        group = self._group_of(open_payment.spends[txid])
        if group is not None and self._is_due(open_payment, txid):
            group.turns.record_attempt(txid, CLOCK.now())
            self._perform(group, group.signer.coordinate(CLOCK.now(), txid))
        return False

    def _is_due(self, open_payment: _UnconfirmedPayment, txid: bytes) -> bool:
        """Return whether it is this member's turn to have a transaction signed."""
        group = self._group_of(open_payment.spends[txid])
        if group is None or self._open.get(open_payment.payment.leaf) is not open_payment:
            return False
        turn = turn_of(group.signer.me, group.committee.size, _leader_seed(open_payment.payment))
        return CLOCK.now() >= group.turns.due_at(txid, turn)


def _payment_work(chain: ChainId, payment: BitcoinPayment) -> PendingWork:
    return PendingWork("payment", chain, payment.leaf, SIGNING_S, about=payment.account)


def _leader_seed(payment: BitcoinPayment) -> int:
    """Return the number that selects the first leader."""
    return int.from_bytes(payment.leaf[:4], "big")


def _job(spend: Spend) -> SigningJob:
    digests = spend.transaction.sighashes(spend.outputs)
    items = [
        SigningItem(digest, address.tweaks)
        for digest, (address, _) in zip(digests, spend.spent, strict=True)
    ]
    return SigningJob(spend.transaction.txid, tuple(items))


def _unspent(network: NetworkSpec, chain: ChainId, table: Table) -> frozenset[bytes]:
    """Return every unspent output of a vault at the cut."""
    vault = network.chain(chain).contract("Vault")
    assert vault is not None, f"chain {chain} has no vault"
    rows = table.records(vault, COINS_TOPIC)
    return frozenset(coin.outpoint.encode() for _, data in rows for coin in decode_coins(data))
