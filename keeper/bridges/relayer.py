"""Relay bridge messages: follow final blocks, sign, exchange signatures and deliver.

    chain.head(FINAL) ─▶ logs, checks ─▶ Origin ─▶ frames ─▶ broadcast (to all other keepers)
    receive_frame ◀─ peers                 │
    ready ─▶ arrived already? ─▶ my turn? ─▶ deliver (a transaction on the destination)

A frame is a gossip message with one keeper's signature. Each kind of bridge defines its signing and
delivery (`origin.py`), and `keeper/common/round_robin.py` defines the order in which keepers try.
A delivery that the destination rejects is simulated again with backoff, which costs no gas. An
`Origin` is this keeper's signing state for the messages that leave one chain.

An origin's `watch` holds its log filter, its frame format and its `checks`: contract calls which
verify that no log is missing.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from itertools import zip_longest

import structlog
import trio

from keeper.bridges.origin import Origin, ReadyDelivery, SignedMessage
from keeper.bridges.origins import FRAME_SIZES
from keeper.bridges.port import Bridge, BridgeCall, Crossing, Stage, Transfer
from keeper.chain.port import BlockRef, Chain, Header, Level
from keeper.common.condition import Remedy
from keeper.common.errors import RemoteFault
from keeper.common.pending_work import PendingWork, pending_read
from keeper.common.reasons import Reason
from keeper.common.round_robin import RoundRobin
from keeper.common.schedule import Schedule
from keeper.common.units import BlockNumber, ChainId

log = structlog.get_logger(__name__)

REBROADCAST_S = 10.0
"""Frames of undelivered messages are rebroadcast at this interval, for peers that missed them."""
MAX_DOUBLINGS = 8
"""The retry delay doubles at most this often. With four keepers five seconds apart, each then tries
an undeliverable message every 4 × 5 s × 2**8 = 85 minutes."""
DELIVERY_TIMEOUT_S = 60.0
"""The limit on one poll's deliveries to one chain, so that a halted chain does not delay the rest.
Nothing is mined or expires on a halted chain, so the transaction stays pending after the timeout.
"""
MAX_SERVED, MAX_WAITING = 256, 4_096
"""An origin's undelivered messages whose frames are exchanged at one time, and those that are kept.

Flood: anyone can send a transfer for its gas. The largest of each crossing are served first. Beyond
the second bound, the smallest are dropped until a restart, which `pending` reports. A message
counts only once its destination has said that it has not arrived.
"""
EXPECTED_S = 900.0
"""The expected time of a final message. A keeper may learn of its arrival only at the next final
block, which can take 6.4 minutes."""
CHECK_DEPTH = 16
"""An origin's checks run at most this far below the head, where every node has the state. At the
head itself, a reorg or a lagging log index would often make the relayer read all logs again."""
_READ_AGAIN = Remedy("Restart the keepers one at a time, once the larger transfers have arrived.")

_Waiting = tuple[Bridge, Transfer]


class OriginRelayer:
    """Signs and delivers the messages that leave one chain. See `BridgeRelayer` for the arguments.

    Attributes:
        next_block: the origin's first unread block.
        sent_at: the block timestamps of the undelivered messages.
        problems: chain → why its last read failed, or an empty string.
    """

    def __init__(
        self,
        origin: Origin,
        chains: Mapping[ChainId, Chain],
        broadcast: Callable[[bytes], None],
        send_transaction: Callable[[BridgeCall], Awaitable[bool]],
        on_delivery: Callable[[str, Crossing, int], None],
        turn_s: float,
    ) -> None:
        self.origin, self.chain, self.next_block = origin, origin.watch.chain, origin.watch.start
        self.sent_at: dict[bytes, int] = {}
        self.problems: dict[ChainId, str] = {}
        self._failures: dict[bytes, str] = {}
        """Undelivered message → why its last delivery failed."""
        self._unchecked: set[bytes] = set()
        """The signed messages about which their destination has not answered yet."""
        self._dropped = 0
        self._chains, self._broadcast, self._on_delivery = dict(chains), broadcast, on_delivery
        self._send_transaction, self._broadcasts = send_transaction, Schedule()
        self._turns = RoundRobin[bytes](origin.watch.keepers, turn_s, MAX_DOUBLINGS)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the undelivered messages, and the reads that fail or have no first result."""
        for chain, problem in ({self.chain: "it has not run yet"} | self.problems).items():
            if problem:
                yield pending_read("read of a bridge", chain, problem)
        ready = {delivery.id for delivery in self.origin.ready()}
        ranks = {transfer.id: rank for rank, (_, transfer) in enumerate(self._by_amount())}
        for _, transfer in self.origin.undelivered():
            rank = ranks.get(transfer.id, 0)
            cause = self._failures.get(transfer.id, "")
            cause = cause if transfer.id in ready else "it has too few signatures"
            yield PendingWork(
                name="bridge message",
                chain=transfer.crossing.destination,
                id=transfer.id,
                expected_s=EXPECTED_S,
                cause=cause if rank < MAX_SERVED else f"{rank:,} other transfers come first",
                about=transfer.id,
            )
        if self._dropped:
            cause = f"{self._dropped:,} small ones were dropped, because {MAX_WAITING:,} waited"
            yield PendingWork("bridge message", self.chain, None, 0, cause, remedy=_READ_AGAIN)

    def _by_amount(self) -> list[_Waiting]:
        """Return the checked transfers that wait, the largest first.

        The crossings take turns, and so do the transfers whose delivery has failed. Undeliverable
        ones therefore block no other.
        """
        groups = defaultdict[tuple[Crossing, bool], list[_Waiting]](list)
        for bridge, transfer in sorted(self.origin.undelivered(), key=lambda one: -one[1].amount):
            if transfer.id not in self._unchecked:
                groups[transfer.crossing, transfer.id in self._failures].append((bridge, transfer))
        return [waiting for turn in zip_longest(*groups.values()) for waiting in turn if waiting]

    async def follow(self) -> None:
        """Sign newly final messages, and broadcast the frames of undelivered ones."""
        try:
            await self._sign_final()
        except RemoteFault as fault:
            self.problems[self.chain] = str(fault)
            raise
        self.problems[self.chain] = ""

    async def _sign_final(self) -> None:
        watch, chain = self.origin.watch, self._chains[self.chain]
        final = (await chain.head(Level.FINAL)).ref
        if final.number < self.next_block:
            return
        last = await self._recent_block(final) if watch.checks else final
        # The calls come first, because the state may be pruned while a long history is read.
        answers = [await chain.call(check.to, check.data, last) for check in watch.checks]
        logs = await chain.history(watch.addresses, self.next_block, last, watch.topics)
        final_logs = [event for event in logs if event.block.number <= final.number]
        try:
            signed = self.origin.process_logs(final_logs, answers, logs[len(final_logs) :])
        except ValueError as error:
            self.next_block = watch.start
            raise RemoteFault(f"chain {self.chain}", Reason.ENDPOINT_LIED, str(error)) from error
        self.next_block = BlockNumber(final.number + 1)
        self._unchecked.update(message.id for message in signed)
        served = await self.undelivered()
        pending = [message for message in signed if message.id in served]
        for message in pending:
            self._broadcast(message.frame)
        await self._record_send_times(pending)

    async def _recent_block(self, final: BlockRef) -> BlockRef:
        """Return the block at `CHECK_DEPTH`, or the final one if that is newer."""
        chain = self._chains[self.chain]
        number = (await chain.head()).ref.number - CHECK_DEPTH
        if number <= final.number:
            return final
        (header,) = await chain.by_number([number])
        return header.ref

    async def _record_send_times(self, pending: Sequence[SignedMessage]) -> None:
        """Record the block timestamps of undelivered messages."""
        for block_ref in dict.fromkeys(message.block for message in pending):
            block = await self._chains[self.chain].block(block_ref.hash)
            if block is not None:
                message_ids = [message.id for message in pending if message.block == block_ref]
                self.sent_at |= dict.fromkeys(message_ids, block.timestamp)

    async def deliver(self) -> None:
        """Deliver the ready messages whose turn has come and that have not arrived."""
        now = trio.current_time()
        is_periodic = self._broadcasts.start_if_due(REBROADCAST_S)
        served = [transfer.id for _, transfer in self._by_amount()[:MAX_SERVED]]
        if is_periodic:
            ids = (transfer.id for _, transfer in self.origin.undelivered())
            frames = dict(zip(ids, self.origin.frames(), strict=True))
            # Peers may reach a destination that this keeper cannot, and need its signatures.
            newest = [one for one in frames if one in self._unchecked][-MAX_SERVED:]
            for message_id in (*served, *newest):
                self._broadcast(frames[message_id])
        signed = {delivery.id: delivery for delivery in self.origin.ready()}
        ready = [signed[message_id] for message_id in served if message_id in signed]
        self._turns.set_ready((delivery.id for delivery in ready), now)
        due = {
            delivery.id
            for delivery in ready
            if now >= self._turns.due_at(delivery.id, delivery.turn)
        }
        must_check = due or (is_periodic and self._unchecked)
        to_send = due & await self.undelivered() if must_check else due
        async with trio.open_nursery() as nursery:
            for chain in dict.fromkeys(delivery.send.chain for delivery in ready):
                deliveries = [
                    delivery
                    for delivery in ready
                    if delivery.id in to_send and delivery.send.chain == chain
                ]
                nursery.start_soon(self._deliver_all, deliveries)

    async def _deliver_all(self, ready: Sequence[ReadyDelivery]) -> None:
        """Deliver the messages for one chain, concurrently with the other chains."""
        with trio.move_on_after(DELIVERY_TIMEOUT_S) as scope:
            for delivery in ready:
                await self._send(delivery)
        if scope.cancelled_caught:
            fault = f"not delivered within {DELIVERY_TIMEOUT_S:g} s; a later round tries again"
            log.warning("bridge", message=delivery.id.hex(), chain=delivery.send.chain, fault=fault)

    async def _send(self, ready: ReadyDelivery) -> None:
        send = ready.send
        try:
            done = await self._send_transaction(send)
            log.info("bridge", message=ready.id.hex(), chain=send.chain, delivered=done)
        except RemoteFault as fault:  # one chain that is down must not stop the others
            self._failures[ready.id] = str(fault)
            log.warning("bridge", message=ready.id.hex(), chain=send.chain, fault=str(fault))
        finally:  # also after a timeout
            self._turns.record_attempt(ready.id, trio.current_time())

    async def undelivered(self) -> set[bytes]:
        """Remove the transfers that have arrived according to the destination's newest block.

        Returns the IDs of the served ones that have not. Those that cannot be checked are left out.
        """
        waiting = self.origin.undelivered()
        message_ids = {transfer.id for _, transfer in waiting}
        self.sent_at = {
            message_id: at for message_id, at in self.sent_at.items() if message_id in message_ids
        }
        self._failures = {key: text for key, text in self._failures.items() if key in message_ids}
        self._unchecked &= message_ids
        new = (one for one in waiting if one[1].id in self._unchecked)
        checked = defaultdict[ChainId, list[_Waiting]](list)
        for bridge, transfer in (*self._by_amount()[:MAX_SERVED], *new):
            checked[transfer.crossing.destination].append((bridge, transfer))
        for chain in self.problems.keys() - checked.keys() - {self.chain}:
            del self.problems[chain]  # nothing is read there any more
        undelivered = set[bytes]()
        for chain, head in (await self._heads(checked)).items():
            try:
                for at in range(0, len(checked[chain]), MAX_SERVED):
                    batch = checked[chain][at : at + MAX_SERVED]
                    undelivered |= await self._unarrived(chain, batch, head)
            except RemoteFault as fault:
                log.warning("bridge", chain=chain, fault=str(fault))
                self.problems[chain] = str(fault)
        self._unchecked -= undelivered
        ranked = [transfer.id for _, transfer in self._by_amount()]
        for message_id in ranked[MAX_WAITING:]:
            self.origin.forget(message_id)
            self._dropped += 1
        return undelivered.intersection(ranked[:MAX_SERVED])

    async def _unarrived(
        self, chain: ChainId, waiting: Sequence[_Waiting], head: Header
    ) -> set[bytes]:
        """Check transfers to one chain at its head, with one read."""
        unarrived = set[bytes]()
        reads = [read.call for bridge, one in waiting for read in bridge.arrival_reads(one)]
        answers = await self._chains[chain].calls(reads, head.ref)
        self.problems[chain] = next((answer.cause for answer in answers if not answer.ok), "")
        for (bridge, transfer), answer in zip(waiting, answers, strict=True):
            if not answer.ok:
                continue
            if bridge.stage(transfer, [answer.output]) is not Stage.ARRIVED:
                unarrived.add(transfer.id)
                continue
            self.origin.forget(transfer.id)
            sent = self.sent_at.pop(transfer.id, None)
            if sent is not None:
                took_s = max(head.timestamp - sent, 0)
                self._on_delivery(bridge.name, transfer.crossing, took_s * 1000)
        return unarrived

    async def _heads(self, chains: Iterable[ChainId]) -> dict[ChainId, Header]:
        """Return the newest block of each chain that answers, with one request per chain."""
        heads: dict[ChainId, Header] = {}
        for chain in dict.fromkeys(chains):
            try:
                heads[chain] = await self._chains[chain].head()
            except RemoteFault as fault:
                log.warning("bridge", chain=chain, fault=str(fault))
                self.problems[chain] = str(fault)
        return heads


class BridgeRelayer:
    """One keeper's service for the messages that it signs.

    Args:
        origins: the signing state for each source chain.
        chains: the clients of all source and destination chains.
        broadcast: hands a frame to all other keepers; never blocks.
        send_transaction: returns whether the transaction was mined and did not revert, or raises
            `RemoteFault` with the cause of its failure. It is safe to cancel.
        on_delivery: receives the bridge kind, the asset and chains, and the latency in ms.
        turn_s: how long a keeper waits for the previous one in turn.
        poll_s: the interval between reads of the final heads.
    """

    def __init__(
        self,
        origins: Sequence[Origin],
        chains: Mapping[ChainId, Chain],
        broadcast: Callable[[bytes], None],
        send_transaction: Callable[[BridgeCall], Awaitable[bool]],
        on_delivery: Callable[[str, Crossing, int], None] = lambda _kind, _crossing, _ms: None,
        *,
        turn_s: float = 5.0,
        poll_s: float = 1.0,
    ) -> None:
        self._poll_s = poll_s
        self.origins = [
            OriginRelayer(origin, chains, broadcast, send_transaction, on_delivery, turn_s)
            for origin in origins
        ]

    def receive_frame(self, frame: bytes) -> Reason | None:
        """Process a peer's frame; return the reason if it is rejected.

        A frame for an origin that this keeper does not serve is ignored.
        """
        if self.origins and len(frame) not in FRAME_SIZES:
            return Reason.MALFORMED
        served = [one.origin for one in self.origins if one.origin.watch.matches(frame)]
        reasons = [origin.receive(frame) for origin in served]
        return None if not reasons or None in reasons else reasons[0]

    def pending(self) -> Iterator[PendingWork]:
        """Yield the pending work of every origin."""
        for one in self.origins:
            yield from one.pending()

    async def run(self) -> None:
        """Serve every origin until cancelled; return at once if there is none."""
        async with trio.open_nursery() as nursery:
            for one in self.origins:
                # Delivery has its own loop, because a ready message does not need the origin.
                nursery.start_soon(self._repeat, one.chain, one.follow)
                nursery.start_soon(self._repeat, one.chain, one.deliver)

    async def _repeat(self, chain: ChainId, work: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                await work()
            except RemoteFault as fault:  # nothing from a failed or false response was signed
                log.warning("bridge", chain=chain, fault=str(fault))
            await trio.sleep(self._poll_s)
