"""Subscribe to the logs of a venue's price feeds, and notice a subscription that is silent.

Polling continues beside the subscription. A feed whose answer has changed without a log suggests
that the subscription does not work. The feeds are then looked up again, because Chainlink replaces
aggregators, and the next WebSocket or IPC endpoint is used. Some feeds never log, so that feed ends
no further subscription until a log of it arrives.

A log that a reorg has removed, or that is older than its feed's last one, leaves that feed's answer
in doubt. The pushed answer is then dropped, and a poll starts at once.
"""

from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import trio

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import BlockRef, Chain, Header
from keeper.chain.port import Call as Read
from keeper.chain.socket_rpc import SocketRpc
from keeper.common.errors import RemoteFault
from keeper.common.schedule import ROUTINE, Backoff
from keeper.common.units import ChainId
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.lending.price_feeds import ANSWER_UPDATED, SECONDARY_UPDATED, OracleFeed

FEEDS_S = 3600.0
"""How often the feeds behind the prices are looked up."""
NEW_PRICES_S = 5.0
"""How often a venue is checked for a price whose feeds are unknown."""
AFTER_SILENCE = Backoff(5, 300)
"""The pauses while subscriptions are silent or have no feeds."""
MAX_DELAY_S = 2.0
"""A log that has not arrived this long after a poll showed its answer counts as lost."""
MAX_LOGS_A_MINUTE = 120
"""Each log is billed. A feed that emits more is left to polling until the keeper restarts."""
SILENT = "a price changed, and the endpoint pushed no log"
_REMEMBERED_ANSWERS = 4_096


def sockets_of(chain: Chain) -> list[SocketRpc]:
    """Return the chain's endpoints that can push."""
    health = chain.endpoints.health if isinstance(chain, EvmChain) else ()
    return [rpc for endpoint in health if isinstance(rpc := endpoint.rpc.transport, SocketRpc)]


async def feeds_outdated(venue: IndexedVenue) -> None:
    """Return after `FEEDS_S`, or when a venue has a price whose feeds it has not looked up."""
    with trio.move_on_after(FEEDS_S):
        await trio.sleep(NEW_PRICES_S)
        while not venue.has_new_prices:  # noqa: ASYNC110 it needs no request
            await trio.sleep(NEW_PRICES_S)


class PricePushes:
    """The pushed answers of one venue's feeds, each named by the contract that emits its logs.

    The log of an SVR feed gives no answer. It calls `poll_now` instead.
    """

    def __init__(
        self, chain: ChainId, sockets: Sequence[SocketRpc], poll_now: Callable[[], None]
    ) -> None:
        self._chain, self._sockets, self._poll_now = chain, deque(sockets), poll_now
        self.received = 0
        self.subscribed = False
        self.problem = ""
        """Why prices are only polled. `SILENT` ends only when a log arrives."""
        self.block: BlockRef | None = None
        """The newest block with a log."""
        self._feeds: Mapping[bytes, OracleFeed] = {}
        self._answers: dict[bytes, tuple[tuple[int, int], int | None]] = {}
        """By emitter: the block and position of its last log, and its answer unless in doubt."""
        self._arrived = trio.Event()
        self._logged: deque[tuple[bytes, int]] = deque(maxlen=_REMEMBERED_ANSWERS)
        self._polled: dict[bytes, int] = {}
        self._awaited: dict[tuple[bytes, int], float] = {}
        """(emitter, answer) → when a poll showed that answer, whose log has not arrived."""
        self._minute, self._counts = 0, Counter[bytes]()
        self._noisy: set[bytes] = set()
        self._silent: set[bytes] = set()
        """The emitters whose answers changed without a log."""
        self._subscription = trio.CancelScope()

    @property
    def is_working(self) -> bool:
        """Whether a log has arrived, and no later one is known to be lost."""
        return self.subscribed and self.received > 0 and not self.note

    @property
    def note(self) -> str:
        """Which prices are only polled and why, or an empty text."""
        if self.problem:
            return f"prices are only polled: {self.problem}"
        count = len(self._silent | self._noisy)
        return f"feeds that are only polled, for too few or too many logs: {count}" if count else ""

    async def run(self, venue: IndexedVenue, head: Callable[[], Header]) -> None:
        """Stay subscribed to a venue's current feeds. A fault only sets `problem`."""
        failures, venue.reads_answers = 0, True
        while True:
            received, retry = self.received, AFTER_SILENCE
            try:
                feeds = await venue.find_feeds(head())
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._renew_later, venue)
                    await self._subscribe(feeds)
                    nursery.cancel_scope.cancel()
            except* RemoteFault as faults:
                self.problem, retry = str(faults.exceptions[0]), ROUTINE
            failures = failures + 1 if self.problem and self.received == received else 0
            await trio.sleep(retry.pause_s(failures) if self.problem else 0)

    async def _renew_later(self, venue: IndexedVenue) -> None:
        await feeds_outdated(venue)
        self._unsubscribe()

    async def _subscribe(self, feeds: Mapping[bytes, OracleFeed]) -> None:
        """Receive the logs of these feeds, and return when they must be looked up again."""
        self._feeds = {at: feed for at, feed in feeds.items() if at not in self._noisy}
        self._silent &= self._feeds.keys()
        if not self._feeds:
            self.problem = "no price of this venue comes from a feed that logs its answers"
            return
        query = codec.log_filter(sorted(self._feeds), (ANSWER_UPDATED, SECONDARY_UPDATED))
        failures = 0
        with trio.CancelScope() as self._subscription:
            while True:
                socket, began = self._sockets[0], trio.current_time()
                self._sockets.rotate()
                try:
                    await socket.subscribe(["logs", query], self._on_log, self._on_subscribed)
                except RemoteFault as fault:
                    self.problem = str(fault)
                finally:
                    self.subscribed = False
                has_lasted = trio.current_time() - began > ROUTINE.max_s
                failures = 0 if has_lasted else failures + 1
                await trio.sleep(ROUTINE.pause_s(failures) if failures else 0)

    def _unsubscribe(self) -> None:
        """End the subscription. No log arrives during the request to unsubscribe."""
        self.subscribed = False
        self._subscription.cancel()

    def _on_subscribed(self) -> None:
        self.subscribed, self._polled, self._awaited = True, {}, {}
        self.problem = SILENT if self.problem == SILENT else ""

    def _on_log(self, entry: Any) -> None:
        is_removed = isinstance(entry, dict) and bool(entry.get("removed"))
        try:
            (log,) = codec.logs(self._chain, [entry | {"removed": False} if is_removed else entry])
        except ValueError:  # the next poll has the true price
            return
        emitter, minute = log.address, int(trio.current_time() // 60)
        feed = self._feeds.get(emitter)
        if feed is None or not log.topics[1:]:
            return
        if minute != self._minute:
            self._minute, self._counts = minute, Counter()
        self._counts[emitter] += 1
        if self._counts[emitter] > MAX_LOGS_A_MINUTE:
            self._noisy.add(emitter)
            self._unsubscribe()
        answer, position = int.from_bytes(log.topics[1]), (log.block.number, log.position)
        if feed.is_svr:
            self._poll_now()
        elif log.topics[0] == ANSWER_UPDATED:
            is_in_doubt = is_removed or position < self._answers.get(emitter, (position,))[0]
            self._answers[emitter] = position, None if is_in_doubt else answer
            if is_in_doubt:
                self._poll_now()
        self._logged.append((emitter, answer))
        self._awaited.pop((emitter, answer), None)
        self._silent.discard(emitter)
        self.block, self.received, self.problem = log.block, self.received + 1, ""
        self._arrived.set()

    async def wait(self) -> BlockRef:
        """Wait for new logs, and return the block of the last one."""
        await self._arrived.wait()
        self._arrived = trio.Event()
        assert self.block is not None
        return self.block

    def answers_after(self, block: int) -> dict[bytes, int]:
        """Return, by emitter, the answers that were logged after a block."""
        return {
            emitter: answer
            for emitter, ((number, _), answer) in self._answers.items()
            if number > block and answer is not None
        }

    def on_poll(self, outputs: Mapping[Read, bytes]) -> None:
        """Compare the answers that a poll has read with the logs."""
        now = trio.current_time()
        for emitter, feed in self._feeds.items() if self.subscribed else ():
            answer = int.from_bytes(outputs.get(feed.answer, b"")[:32])
            # Another contract may compute its answer, and never log it.
            should_log = feed.is_proxy or emitter in self._answers
            if answer and should_log and emitter not in self._silent:
                changed = self._polled.get(emitter, answer) != answer
                if changed and (emitter, answer) not in self._logged:
                    self._awaited.setdefault((emitter, answer), now)
                self._polled[emitter] = answer
        if late := {at for (at, _), since in self._awaited.items() if now - since >= MAX_DELAY_S}:
            self._silent |= late
            self.problem, self._awaited = SILENT, {}
            self._unsubscribe()
