"""Find the transactions of the transfers that other keepers have sent under a bridge order.

The order's state proves that a transfer has left. Its delivery also needs its transaction, which is
searched in the logs, and then in the receipts. A transfer that neither shows cannot be delivered,
so the guard sends another. Both go to the owner, and a longer wait would risk the loan. The search
for the first goes on at growing intervals, and the guard delivers it once it is found.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from keeper.chain.port import Chain, Log
from keeper.common.amounts import approx_dollars
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.schedule import Backoff, Schedule
from keeper.common.timing.clock import Instant
from keeper.common.units import BlockNumber, ceil_div
from keeper.guard.background import RECHECK
from keeper.guard.orders import reads
from keeper.guard.orders.calls import contract_address
from keeper.guard.orders.funding.transfers import RouteOrder
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.venues.loans.balances import Balances, ChainFunds

SEARCH_S = 180
"""The guard does not wait for a foreign transfer that is not found within this time."""
_SEARCHES = Backoff(1, 10, share=1 / 2)
"""A search takes about seven calls, and twice as many with the receipts."""
_NOT_FOUND = "neither the logs nor the receipts show its transaction"
MAX_BLOCKS_PER_S = 10
"""No supported chain makes more, so this bounds the blocks since a transfer."""
LOG_BLOCKS = 10
"""The search by timestamp ends at this range, which even free plans allow in a log query."""
MAX_LOG_BLOCKS = 60 * MAX_BLOCKS_PER_S
"""The range of the log query if headers cannot be read. On a free plan, it takes 60 calls."""


@dataclass(slots=True)
class _Departure:
    """The search for one transfer. `sent_s` is its time on its chain, or 0 if that is unknown."""

    rescue: Rescue
    noticed: Instant
    attempts: Schedule
    sent_s: int = 0
    transaction: bytes = b""
    failure: str = ""
    """Why the last search has not found it."""

    @property
    def is_due(self) -> bool:
        """Whether it is searched now. After `SEARCH_S`, no rescue waits for it."""
        attempts = self.attempts
        backoff = _SEARCHES if attempts.failing_s < SEARCH_S else RECHECK
        is_open = bool(self.sent_s) and not self.transaction
        return is_open and attempts.idle_s >= backoff.pause_s(attempts.failures, attempts.failing_s)


class Departures:
    """The foreign transfers whose transaction is not stored yet."""

    def __init__(self, balances: Balances) -> None:
        self._balances = balances
        self._clock = balances.clock
        self._searches: dict[bytes, _Departure] = {}

    def find(self, rescue: Rescue, last: reads.LastTransfer | None) -> bytes | None:
        """Return a transfer's transaction: empty while it is searched, and None once it is late.

        `last` is its owner's last transfer, which gives the time at which to search.
        """
        new = _Departure(rescue, self._clock.now(), Schedule(clock=self._clock), rescue.sent_s)
        search = self._searches.setdefault(rescue.id, new)
        if last is not None and last.count == rescue.number:
            search.sent_s = last.time
        is_late = self._clock.age_s(search.noticed) > SEARCH_S
        return search.transaction or (None if is_late else b"")

    def failure(self, rescue: Rescue) -> str:
        """Return why the last search for a transfer has failed, or an empty string."""
        search = self._searches.get(rescue.id)
        return search.failure if search else ""

    def forget(self, rescue: Rescue) -> None:
        """End the search for a transfer."""
        self._searches.pop(rescue.id, None)

    async def search(self) -> None:
        """Search for the transfers that are due.

        Raises:
            RemoteFault: a chain cannot be read.
        """
        for one in list(self._searches.values()):
            if one.is_due:
                one.attempts.fail(_NOT_FOUND)  # also if the search raises
                chain = self._balances.chains[one.rescue.chain]
                head = self._balances.funds[one.rescue.chain]
                try:
                    one.transaction = await find_departure(chain, head, one.rescue, one.sent_s)
                except RemoteFault as fault:
                    one.failure = f"the search for its transaction fails: {fault}"
                    raise
                one.failure = "" if one.transaction else _NOT_FOUND


def foreign_transfer(bridged: RouteOrder, account: bytes, now_s: int) -> Rescue | None:
    """Return the record of the owner's last transfer, if this order made it."""
    last, route, receiver = bridged.view.last_transfer, bridged.route, bridged.receiver
    asset = receiver and receiver.asset
    if not (last and route and receiver and asset) or last.digest != bridged.watched.digest:
        return None
    amount = asset.value_of(last.amount)
    return Rescue(
        keccak(last.digest + last.count.to_bytes(32, "big")), account, RescueMethod.TRANSFER,
        amount, receiver.position.health_ppm,
        f"another keeper has sent {approx_dollars(amount)} of {bridged.view.name}", now_s,
        route.quote.seconds if route.quote else ceil_div(route.bridge.timing.p95_ms, 1000),
        bridge=bridged.watched.order.bridge, crossing=route.crossing, source=bridged.source_id,
        order=last.digest, number=last.count, foreign=True, sent_s=last.time,
    )  # fmt: skip


async def find_departure(chain: Chain, head: ChainFunds, rescue: Rescue, sent_s: int) -> bytes:
    """Return the transaction of a foreign transfer, or nothing if the chain does not show it yet.

    The contract stores the transfer's time, because Arbitrum gives it no block number of its own.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    oldest = max(head.number - (max(head.timestamp - sent_s, 0) + 1) * MAX_BLOCKS_PER_S, 0)
    try:
        low, high = await _narrow(chain, oldest, head.number, sent_s, LOG_BLOCKS)
    except RemoteFault:
        if head.number - oldest > MAX_LOG_BLOCKS:
            raise
        low = oldest
        high = head.number
    end = min(high + MAX_BLOCKS_PER_S, head.number)

    async def in_receipts() -> bytes:
        with suppress(RemoteFault):  # not every provider serves them, so the logs give the cause
            _, first = await _narrow(chain, low, high, sent_s, 1)
            for number in range(first, end + 1):
                (block,) = await chain.by_number([number])
                if block.timestamp > sent_s:
                    break
                if found := _transaction_in(await chain.receipt_logs(block.ref), rescue):
                    return found
        return b""

    try:
        last = await chain.head() if end == head.number else (await chain.by_number([end]))[0]
        logs = await chain.history(
            [contract_address()], BlockNumber(low), last.ref, [reads.BRIDGED]
        )
    except RemoteFault:
        if transaction := await in_receipts():
            return transaction
        raise
    return _transaction_in(logs, rescue) or await in_receipts()


async def _narrow(chain: Chain, low: int, high: int, time_s: int, width: int) -> tuple[int, int]:
    """Narrow the range of the first block at a time. That block is after `low`, up to `high`."""
    while high - low > width:
        (middle,) = await chain.by_number([(low + high) // 2])
        if middle.timestamp < time_s:
            low = middle.ref.number
        else:
            high = middle.ref.number
    return low, high


def _transaction_in(logs: Iterable[Log], rescue: Rescue) -> bytes:
    for log in logs:
        if (use := reads.used(log)) and (use.digest, use.count) == (rescue.order, rescue.number):
            return log.transaction
    return b""
