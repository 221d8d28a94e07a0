"""Brings rescues to their chains, and follows them to an end that is final.

    Rescue on disk ─▶ transactions in order ─▶ executor's ledger ─┬▶ its end, written down
    funds over a lane: receipt ─▶ Transfer ─▶ proof, delivery ────┘

The executor sends each transaction at most once, so what a crash left is simply brought again.
"""

import json
import time
import urllib.request
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import structlog
import trio

from keeper.bridges.port import BACK_S, Bridge, BridgeCall, Proven, Stage, Transfer
from keeper.bridges.reader import read_all
from keeper.chain.port import BlockRef, Chain, Level
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.units import ChainId, Wei
from keeper.guard.rescue import (
    LIFE_S,
    OpenRescue,
    Rescue,
    RescueState,
    came_to_nothing,
    standing,
)
from keeper.guard.store import GuardStore
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.request import Intent, SenderRole, Status, TaskOutcome, TaskState

log = structlog.get_logger(__name__)

TRIES, RETRY_S = 5, 1.0
"""A transaction is rehearsed on a block that may not have the one before it yet."""
RENEW_S = 60.0
"""Between two requests for a new proof."""
MOST_PROOF = 1 << 20
PROOF_S = 5.0


class RescueExecutor:
    """The rescues of one keeper that are under way.

    Args:
        book: where rescues are kept.
        bridges: over which funds move.
        chains: all that these join.
        executor: sends.
        fee_cap: (chain, µUSD that are at stake) ─▶ most wei for gas.
        metrics: the instruments.
        clock: unix seconds.
        ask: (method, address) ─▶ JSON of a bridge's service, or None.
    """

    def __init__(
        self,
        book: GuardStore,
        bridges: tuple[Bridge, ...],
        chains: Mapping[ChainId, Chain],
        executor: Executor,
        fee_cap: Callable[[ChainId, int], int],
        metrics: Metrics,
        *,
        clock: Callable[[], float] = time.time,
        ask: Callable[[str, str], Any] = lambda method, url: fetched(method, url),
    ) -> None:
        self._book, self._chains, self._executor = book, chains, executor
        self._fee_cap, self._clock, self._ask = fee_cap, clock, ask
        self._lanes = {
            (bridge.address(crossing), crossing): bridge
            for bridge in bridges
            for crossing in bridge.crossings()
        }
        self._sending: set[bytes] = set()
        self._delivering: set[bytes] = set()
        self._watched: set[bytes] = set()
        self._transfers: dict[bytes, tuple[bytes, Transfer]] = {}
        """Rescue ─▶ the block in which funds left, by its hash, and what left."""
        self._renewed: dict[bytes, float] = {}
        self._tried: dict[bytes, int] = {}
        """Rescue ─▶ place of the transaction that delivers it: those before came to nothing."""
        self.where: dict[bytes, OpenRescue] = {}
        self._rescues = metrics.counter(
            "keeper_guard_rescues_total", "Rescues by means and by how they ended.", ("way", "end")
        )

    def begin(self, one: Rescue, nursery: trio.Nursery, *, new: bool = False) -> None:
        """Bring the transactions of a rescue that is on disk, if nobody does so already."""
        if new:
            self._watched.add(one.id)
            self.where[one.id] = OpenRescue.SENDING
        known = all(send.chain in self._chains for send in one.sends)
        if known and one.id not in self._sending:  # else until keeper.toml has its endpoints again
            self._sending.add(one.id)
            nursery.start_soon(self._send, one)

    async def _send(self, one: Rescue) -> None:
        """Bring a rescue's transactions in order; the executor joins those that it knows."""
        try:
            for place in range(len(one.sends)):
                outcome = None
                for _ in range(TRIES):
                    outcome = await self._executor.submit(_intent(one, place), settled=False)
                    if outcome.status is not Status.REFUSED:
                        break
                    await trio.sleep(RETRY_S)
                if outcome is None or not outcome.succeeded:
                    said = outcome.detail or outcome.status.value if outcome else ""
                    await self._end(one, RescueState.FAILED, f"it came to nothing: {said}")
                    return
            if one.crossing is not None and self.where.get(one.id) is OpenRescue.SENDING:
                self.where[one.id] = OpenRescue.COMING  # where they go may be silent now
        except RemoteFault as fault:  # the next look goes on from here
            log.warning("guard_waits", rescue=one.id.hex(), error=str(fault))
        finally:
            self._sending.discard(one.id)

    async def _end(self, one: Rescue, state: RescueState, said: str) -> None:
        ended = one.ended(state, int(self._clock()), said)
        await trio.to_thread.run_sync(self._book.put, ended)
        self._rescues.labels(one.way.value, state.value).inc()
        for held in (self._transfers, self._renewed, self._tried, self.where):
            held.pop(one.id, None)
        self._watched.discard(one.id)
        tell = log.info if state is RescueState.DONE else log.warning
        tell("guard_rescue", rescue=one.id.hex(), way=one.way.value, end=state.value, said=said)

    async def follow(self, one: Rescue, head: BlockRef, nursery: trio.Nursery) -> None:
        """Look where a rescue is, bring on what a crash left, and write down its end."""
        places = () if one.left else range(len(one.sends))  # the ledger forgets what is over
        tasks = [await self._executor.look(one.key(place)) for place in places]
        last = tasks[-1] if tasks else None
        newest = final = Stage.SENT
        if one.crossing is not None and (one.left or (last and last.outcome.succeeded)):
            if last is not None and last.state is TaskState.FINAL:
                one = await self._changed(one, left=last.outcome.transaction)
            newest, final = await self._stages(one, last, head, nursery)
        where = standing(one, tasks, head if one.crossing is None else None, newest, final)
        if where is OpenRescue.BACK and self._clock() - one.began_s >= BACK_S:
            where = OpenRescue.FAILED
        self.where[one.id] = where
        there = where in (OpenRescue.THERE, OpenRescue.FINAL)
        if there and one.crossing is not None and one.id in self._watched:
            self._watched.discard(one.id)
            one = await self._changed(one, arrived_s=int(self._clock()))
        if where is OpenRescue.SENDING:
            self.begin(one, nursery)
        elif where is OpenRescue.FINAL:
            done = one.left or (last.outcome.transaction if last else b"")
            await self._end(one, RescueState.DONE, "0x" + done.hex())
        elif where is OpenRescue.FAILED:
            await self._end(
                one, RescueState.FAILED, "a transaction of it failed, or it was given back"
            )

    async def _changed(self, one: Rescue, **fields: Any) -> Rescue:
        """Write down what was learnt of a rescue, and return it so."""
        one = replace(one, **fields)
        await trio.to_thread.run_sync(self._book.put, one)
        return one

    async def _stages(
        self, one: Rescue, sent: LedgerTask | None, head: BlockRef, nursery: trio.Nursery
    ) -> tuple[Stage, Stage]:
        """Return how far funds over a lane are, at the block that is read and at a final one."""
        assert one.crossing is not None
        bridge = self._lanes.get((one.bridge, one.crossing))
        transfer = None if bridge is None else await self._transfer(one, bridge, sent)
        if bridge is None or transfer is None:
            return Stage.SENT, Stage.SENT
        newest = await self._stage(bridge, transfer, head)
        if isinstance(bridge, Proven) and newest < Stage.ARRIVED and one.id not in self._delivering:
            self._delivering.add(one.id)
            nursery.start_soon(self._bring_on, one, bridge, transfer, newest)
        if newest is not Stage.ARRIVED and newest is not Stage.RETURNED:
            return newest, Stage.SENT
        final = (await self._chains[head.chain].head(Level.FINAL)).ref
        return newest, await self._stage(bridge, transfer, final)

    async def _transfer(
        self, one: Rescue, bridge: Bridge, sent: LedgerTask | None
    ) -> Transfer | None:
        """Return what left over a lane, or None while its origin does not tell.

        Another block may make another transfer of the same transaction, or of one that outbid it.
        """
        known = self._transfers.get(one.id)
        if known is not None and (sent is None or known[0] == sent.outcome.block_hash):
            return known[1]
        assert one.crossing is not None
        origin = self._chains.get(one.crossing.origin)
        try:
            name = one.left if sent is None else sent.outcome.transaction
            receipt = await origin.receipt(name) if origin else None
        except RemoteFault as fault:  # the funds here can be used all the same
            log.warning("guard_waits", rescue=one.id.hex(), error=str(fault))
            return None
        found = bridge.sent(one.crossing, receipt.logs) if receipt else ()
        if receipt is None or not found:
            return None
        self._transfers[one.id] = receipt.block.hash, found[0]
        return found[0]

    async def _stage(self, bridge: Bridge, transfer: Transfer, at: BlockRef) -> Stage:
        reads = bridge.arrival_reads(transfer)
        replies = await read_all(self._chains, reads, {at.chain: at})
        known = [reply for reply in replies if reply is not None]
        return bridge.stage(transfer, known) if len(known) == len(reads) else Stage.SENT

    async def _bring_on(
        self, one: Rescue, bridge: Proven, transfer: Transfer, stage: Stage
    ) -> None:
        """Ask for a transfer's proof; with it, bring the transfer to its end."""
        try:
            if stage is Stage.SENT:
                answer = await trio.to_thread.run_sync(self._ask, "GET", bridge.proof_url(transfer))
                proven = bridge.proven(transfer, answer)
                held = self._transfers.get(one.id)
                if proven is None or held is None or held[1] != transfer:
                    return  # none yet, or it arrived meanwhile, or left in another block
                self._transfers[one.id] = held[0], proven
                transfer = proven
            outcome = await self._deliver(one, bridge.brought(transfer))
            await self._renew(one, bridge.renewal_url(transfer, outcome.detail))
        except RemoteFault as fault:  # the next look goes on from here
            log.warning("guard_waits", rescue=one.id.hex(), error=str(fault))
        finally:
            self._delivering.discard(one.id)

    async def _renew(self, one: Rescue, url: str) -> None:
        """Ask for a new proof where the old one has run out; the next look asks what it is."""
        if not url:
            return
        self._transfers.pop(one.id, None)
        if trio.current_time() - self._renewed.get(one.id, -RENEW_S) >= RENEW_S:
            self._renewed[one.id] = trio.current_time()
            log.warning("guard_proof_ran_out", rescue=one.id.hex())
            await trio.to_thread.run_sync(self._ask, "POST", url)

    async def _deliver(self, one: Rescue, send: BridgeCall) -> TaskOutcome:
        """Bring a proven transfer to its end, once; anybody may have done so before."""
        deadline = (await self._chains[send.chain].head()).timestamp + LIFE_S
        fee_cap = self._fee_cap(send.chain, one.amount)
        place = self._tried.get(one.id, len(one.sends))
        while (known := await self._executor.look(one.key(place))) and came_to_nothing(known):
            place += 1
        self._tried[one.id] = place
        sends = (send,) * (place + 1)
        ours = replace(one, sends=sends, deadline=deadline, fee_cap=fee_cap)
        intent = _intent(ours, place) if known is None else known.intent
        outcome = await self._executor.submit(intent, settled=False)
        log.info("guard_delivery", rescue=one.id.hex(), status=outcome.status.value)
        return outcome


def _intent(one: Rescue, place: int) -> Intent:
    send = one.sends[place]
    return Intent(
        key=one.key(place),
        chain=send.chain,
        lane=SenderRole.SETTLEMENT,
        to=send.to,
        data=send.data,
        deadline=one.deadline,
        fee_cap=Wei(one.fee_cap),
        value=send.value,
        why=one.why,
    )


def fetched(method: str, url: str) -> Any:
    """Return the JSON that an address answers, or None where there is none now."""
    if not url.startswith(("http://", "https://")):
        return None
    asked = urllib.request.Request(url, method=method)  # noqa: S310 checked above
    try:
        with urllib.request.urlopen(asked, timeout=PROOF_S) as answer:  # noqa: S310 checked above
            return json.loads(answer.read(MOST_PROOF))
    except (OSError, ValueError) as error:
        log.debug("guard_no_proof", error=str(error))
        return None
