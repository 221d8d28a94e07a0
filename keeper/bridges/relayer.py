"""Relay bridge messages: follow final blocks, sign, exchange signatures and deliver.

    chain.head(FINAL) ─▶ logs, checks ─▶ Origin ─▶ Backlog ─▶ frames ─▶ all other keepers
    receive_frame ◀─ peers                            │
    ready ─▶ arrived already? ─▶ my turn? ─▶ deliver (a transaction on the destination)

A frame is a gossip message with one keeper's signature. Each kind of bridge defines its signing and
delivery (`origin.py`), and `keeper/common/timing/round_robin.py` defines the order in which keepers
try. A delivery that the destination rejects is simulated again with backoff, which costs no gas. An
`Origin` is this keeper's signing state for the messages that leave one chain.

An origin's `watch` holds its log filter, its frame format and its `checks`: contract calls which
verify that no log is missing.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from itertools import batched

import structlog
import trio

from keeper.bridges import relayer_store
from keeper.bridges.backlog import STEP, Backlog, Waiting, pause_after_first
from keeper.bridges.origin import FinalMessage, Origin
from keeper.bridges.origins import FRAME_SIZES
from keeper.bridges.port import BridgeCall, Crossing, Stage
from keeper.chain.port import BlockRef, Chain, Header, Level
from keeper.common.condition import Remedy
from keeper.common.errors import RemoteFault
from keeper.common.pending_work import PendingWork, pending_read
from keeper.common.reasons import Reason
from keeper.common.schedule import Schedule
from keeper.common.storage.store import Store
from keeper.common.timing.round_robin import RoundRobin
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
MISMATCH_S = 1_800.0
"""If reads contradict the progress for this long, it may be false, and all logs are read again."""
PROGRESS_S = 600.0
"""The interval at which the progress is stored while no log is found. Without checks, nothing shows
that an answer lacks a log, so every block is read a second time after this interval."""
EXPECTED_S = 900.0
"""The expected time of a final message. A keeper may learn of its arrival only at the next final
block, which can take 6.4 minutes."""
CHECK_DEPTH = 16
"""An origin's checks run at most this far below the head, where every node has the state. At the
head itself, a reorg or a lagging log index would often make the relayer read all logs again."""
_READ_AGAIN = Remedy("Restart the keepers one at a time, once the larger transfers have arrived.")


class OriginRelayer:
    """Signs and delivers the messages that leave one chain. See `BridgeRelayer` for the arguments.

    Attributes:
        next_block: the origin's first unread block.
        backlog: the messages that are not known to have arrived.
        problems: chain → why its last read failed, or an empty string.
    """

    def __init__(
        self,
        origin: Origin,
        store: Store,
        chains: Mapping[ChainId, Chain],
        broadcast: Callable[[bytes], None],
        send_transaction: Callable[[BridgeCall], Awaitable[bool]],
        on_delivery: Callable[[str, Crossing, int], None],
        turn_s: float,
    ) -> None:
        self.origin, self.chain = origin, origin.watch.chain
        self._rows = relayer_store.OriginRows(store, origin.watch.name)
        self.next_block, self._progress = self._rows.progress()
        self.backlog = Backlog(origin, self._rows)
        self.problems: dict[ChainId, str] = {}
        self._mismatch_at: float | None = None
        self._periods = Schedule()
        self._period_starts = self.next_block, self.next_block
        """The first blocks of the previous and of the present `PROGRESS_S`."""
        self._chains, self._broadcast, self._on_delivery = dict(chains), broadcast, on_delivery
        self._send_transaction, self._broadcasts = send_transaction, Schedule()
        self._turns = RoundRobin[bytes](origin.watch.keepers, turn_s, MAX_DOUBLINGS)
        origin.resume(self._progress)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the undelivered messages, and the reads that fail or have no first result."""
        for chain, problem in ({self.chain: "it has not run yet"} | self.problems).items():
            if problem:
                yield pending_read("read of a bridge", chain, problem)
        ranks = {one.id: rank for rank, one in enumerate(self.backlog.ranked)}
        for message_id, one in self.backlog.waiting.items():
            cause, rank = one.failure, ranks.get(message_id, 0)
            if not self.backlog.is_served(rank):
                cause = f"{rank:,} other transfers come first"
            elif self.origin.turn(message_id) is None:
                cause = "it has too few signatures"
            yield PendingWork(
                "bridge message", one.destination, message_id, EXPECTED_S, cause, about=message_id
            )
        if self.backlog.dropped:
            cause = self.backlog.dropped_text()
            yield PendingWork("bridge message", self.chain, None, 0, cause, remedy=_READ_AGAIN)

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
        first, progress = self.next_block, self._progress
        now, is_new_period = trio.current_time(), self._periods.is_due(PROGRESS_S)
        if starts_over := self._mismatch_at is not None and now >= self._mismatch_at + MISMATCH_S:
            first, progress, self._mismatch_at = watch.start, b"", now
        elif is_new_period and not watch.checks:
            first = self._period_starts[0]
        messages = await self._read(first, progress, final)
        if starts_over:
            self._rows.set_progress(watch.start, b"")
            self.backlog.clear()
        await self.backlog.add(messages)
        self.next_block, self._progress = BlockNumber(final.number + 1), self.origin.progress
        if is_new_period:
            self._periods.start()
            self._period_starts = self._period_starts[1], self.next_block
        if is_new_period or (watch.checks and self._progress != progress):
            stored = self.next_block if watch.checks else self._period_starts[0]
            self._rows.set_progress(stored, self._progress)
        served = await self.undelivered()
        pending = [(it.block, served[it.id]) for it in messages if it.id in served]
        for _, one in pending:
            self._broadcast(one.signed.frame)
        await self._record_send_times(pending)

    async def _read(
        self, first: BlockNumber, progress: bytes, final: BlockRef
    ) -> list[FinalMessage]:
        """Return the messages of final blocks, if the checks show that none is missing."""
        watch, chain = self.origin.watch, self._chains[self.chain]
        last = await self._recent_block(final) if watch.checks else final
        # The calls come first, because the state may be pruned while a long history is read.
        answers = [await chain.call(check.to, check.data, last) for check in watch.checks]
        logs = await chain.history(watch.addresses, first, last, watch.topics)
        final_logs = [event for event in logs if event.block.number <= final.number]
        messages: list[FinalMessage] = []
        self.origin.resume(progress)
        try:
            for number, part in enumerate(batched(final_logs, STEP, strict=False)):
                await pause_after_first(number)
                messages += self.origin.read(part)
            self.origin.verify(answers, logs[len(final_logs) :])
        except ValueError as error:
            if self._mismatch_at is None:
                self._mismatch_at = trio.current_time()
            self.origin.resume(self._progress)
            raise RemoteFault(f"chain {self.chain}", Reason.ENDPOINT_LIED, str(error)) from error
        self._mismatch_at = None
        return messages

    async def _recent_block(self, final: BlockRef) -> BlockRef:
        """Return the block at `CHECK_DEPTH`, or the final one if that is newer."""
        chain = self._chains[self.chain]
        number = (await chain.head()).ref.number - CHECK_DEPTH
        if number <= final.number:
            return final
        (header,) = await chain.by_number([number])
        return header.ref

    async def _record_send_times(self, pending: Sequence[tuple[BlockRef, Waiting]]) -> None:
        """Record the block timestamps of undelivered messages."""
        headers: dict[BlockRef, Header | None] = {}
        for block, one in pending:
            if block not in headers:
                headers[block] = await self._chains[self.chain].block(block.hash)
            if header := headers[block]:
                one.sent_at = header.timestamp

    async def deliver(self) -> None:
        """Deliver the ready messages whose turn has come and that have not arrived."""
        must_check = self._broadcasts.start_if_due(REBROADCAST_S) and await self._rebroadcast()
        now, served = trio.current_time(), self.backlog.served
        turns = {one.id: turn for one in served if (turn := self.origin.turn(one.id)) is not None}
        self._turns.set_ready(turns, now)
        due = [key for key, turn in turns.items() if now >= self._turns.due_at(key, turn)]
        undelivered = await self.undelivered() if due or must_check else {}
        by_chain = defaultdict[ChainId, list[Waiting]](list)
        for one in filter(None, map(undelivered.get, due)):
            by_chain[one.destination].append(one)
        async with trio.open_nursery() as nursery:
            for messages in by_chain.values():
                nursery.start_soon(self._deliver_all, messages)

    async def _rebroadcast(self) -> bool:
        """Broadcast the frames again, and return whether any message is unchecked."""
        unchecked = await self.backlog.unchecked()
        # Peers may reach a destination that this keeper cannot, and need its signatures.
        for messages in (self.backlog.served, *unchecked.values()):
            for number, part in enumerate(batched(messages, STEP, strict=False)):
                await pause_after_first(number)
                for one in part:
                    self._broadcast(one.signed.frame)
        return bool(unchecked)

    async def _deliver_all(self, messages: Sequence[Waiting]) -> None:
        """Deliver the messages for one chain, concurrently with the other chains."""
        with trio.move_on_after(DELIVERY_TIMEOUT_S) as scope:
            for one in messages:
                if self.origin.turn(one.id) is not None:  # it may have arrived meanwhile
                    await self._send(one)
        if scope.cancelled_caught:
            fault = f"not delivered within {DELIVERY_TIMEOUT_S:g} s; a later round tries again"
            log.warning("bridge", message=one.id.hex(), chain=one.destination, fault=fault)

    async def _send(self, one: Waiting) -> None:
        try:
            done = await self._send_transaction(self.origin.delivery(one.id))
            log.info("bridge", message=one.id.hex(), chain=one.destination, delivered=done)
        except RemoteFault as fault:  # one chain that is down must not stop the others
            self.backlog.record_failure(one, str(fault))
            log.warning("bridge", message=one.id.hex(), chain=one.destination, fault=str(fault))
        finally:  # also after a timeout
            self._turns.record_attempt(one.id, trio.current_time())

    async def undelivered(self) -> dict[bytes, Waiting]:
        """Remove the transfers that have arrived according to the destination's newest block.

        Returns the served ones that have not, by ID. Those that cannot be checked are left out.
        """
        unchecked, served = await self.backlog.unchecked(), self.backlog.served
        chains = sorted({*unchecked, *(one.destination for one in served)})
        for chain in self.problems.keys() - {*chains, self.chain}:
            del self.problems[chain]  # nothing is read there any more
        unarrived = set[bytes]()
        for chain in chains:
            try:
                head, self.problems[chain] = await self._chains[chain].head(), ""
                known = [one for one in served if one.destination == chain]
                unarrived |= await self._check(chain, known, head)
                while chain in unchecked and (new := await self.backlog.unchecked_to(chain)):
                    unarrived |= await self._check(chain, new, head)
                    if self.problems.get(chain):
                        break
            except RemoteFault as fault:
                log.warning("bridge", chain=chain, fault=str(fault))
                self.problems[chain] = str(fault)
        return {one.id: one for one in self.backlog.served if one.id in unarrived}

    async def _check(self, chain: ChainId, messages: Sequence[Waiting], head: Header) -> set[bytes]:
        """Check transfers to one chain with one read, and return those that have not arrived."""
        if not messages:
            return set()
        signed = [one.signed for one in messages]
        reads = [read.call for it in signed for read in it.bridge.arrival_reads(it.transfer)]
        answers = await self._chains[chain].calls(reads, head.ref)
        arrived, unarrived = list[Waiting](), list[Waiting]()
        for one, answer in zip(messages, answers, strict=True):
            if not answer.ok:
                self.problems[chain] = answer.cause
            elif one.signed.bridge.stage(one.signed.transfer, [answer.output]) is Stage.ARRIVED:
                arrived.append(one)
            else:
                unarrived.append(one)
        for one in arrived:
            if one.sent_at is not None:
                took_ms, one.sent_at = max(head.timestamp - one.sent_at, 0) * 1000, None
                self._on_delivery(one.signed.bridge.name, one.signed.transfer.crossing, took_ms)
        self.backlog.record_check(arrived, unarrived)
        return {one.id for one in unarrived}


class BridgeRelayer:
    """One keeper's service for the messages that it signs.

    Args:
        origins: the signing state for each source chain.
        store: the database, which keeps the progress and the undelivered messages.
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
        store: Store,
        chains: Mapping[ChainId, Chain],
        broadcast: Callable[[bytes], None],
        send_transaction: Callable[[BridgeCall], Awaitable[bool]],
        on_delivery: Callable[[str, Crossing, int], None] = lambda _kind, _crossing, _ms: None,
        *,
        turn_s: float = 5.0,
        poll_s: float = 1.0,
    ) -> None:
        self._poll_s = poll_s
        relayer_store.prepare(store, {it.watch.name: it.watch.start for it in origins})
        self.origins = [
            OriginRelayer(origin, store, chains, broadcast, send_transaction, on_delivery, turn_s)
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
