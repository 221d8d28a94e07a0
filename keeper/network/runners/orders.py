"""Wait for the outcome of an order that this keeper placed at the perpetuals contract `Perps`."""

from dataclasses import dataclass

import structlog
import trio

from keeper.chain.port import BlockRef, Chain, Header
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.hashing import keccak
from keeper.common.text import printable
from keeper.common.units import BlockNumber
from keeper.contracts import encode_call, topic
from keeper.contracts.port import Call
from keeper.contracts.records.events import signed, unsigned
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import TransactionProfile
from keeper.transactions.request import TaskOutcome

log = structlog.get_logger(__name__)

POLL_S = 2.0
OWN_FILL_S = 30.0
"""The wait before each of the keeper's own attempts to fill its order."""


@dataclass(frozen=True, slots=True)
class OrderOutcome:
    """A block whose state includes the outcome, and the cause if the venue cancelled the order."""

    block: int
    cancelled: str = ""
    traded: int | None = None
    """The signed change of the position; None if the endpoint's logs do not show the outcome."""
    number: int = 0
    """Its place among the account's orders, from 1; 0 if the logs do not show it."""


async def wait_for_order(
    executor: Executor,
    profile: TransactionProfile,
    chain: Chain,
    venue: bytes,
    account: bytes,
    placed: TaskOutcome,
    attempts: FailedAttempts,
) -> OrderOutcome:
    """Wait until an account has no pending order, and return the outcome of the one in `placed`.

    Members may leave an order that pays less than the full fee, such as the close of a position
    that was liquidated meanwhile. The keeper therefore fills an overdue order itself.
    `attempts` receives the failures of the reads, which are repeated for ever.
    """
    query, last_error = encode_call("Perps", "waiting", account), ""
    overdue = trio.current_time() + OWN_FILL_S

    async def fill(head: Header) -> None:
        call = Call(chain.id, venue, encode_call("Perps", "fill", account, account))
        deadline, why = head.timestamp + profile.lifetime_s, "fill an own order"
        subject = b"own fill" + placed.transaction + head.ref.hash
        await executor.submit(
            profile.request(keccak(subject), call, deadline, why), wait_for_finality=False
        )

    while True:
        try:
            head = await chain.head()
            if head.ref.number >= placed.block:
                if not any(await chain.call(venue, query, head.ref)):
                    return await _outcome(chain, venue, account, placed, head.ref)
                if trio.current_time() >= overdue:
                    overdue = trio.current_time() + OWN_FILL_S
                    await fill(head)
        except (LocalError, RemoteFault) as fault:
            attempts.finish(chain.id, str(fault))
            if str(fault) != last_error:
                last_error = str(fault)
                log.warning("order_outcome_unknown", chain=chain.id, error=last_error)
        await trio.sleep(POLL_S)


async def _outcome(
    chain: Chain, venue: bytes, account: bytes, placed: TaskOutcome, head: BlockRef
) -> OrderOutcome:
    """Return the outcome of an order that is no longer pending at a head."""
    # Both events start with the order's number. In `Filled`, word 2 is the traded size, which is 0
    # for a cancellation, and word 4 is the reason.
    ordered, filled, number = topic("Perps", "Ordered"), topic("Perps", "Filled"), None
    for event in await chain.history([venue], BlockNumber(placed.block), head, [ordered, filled]):
        if event.topics == (ordered, account) and event.transaction == placed.transaction:
            number = unsigned(event.data, 0)
        elif event.topics == (filled, account) and unsigned(event.data, 0) == number:
            cause = printable(event.data[128:160].rstrip(b"\0").decode(errors="replace"))
            traded = signed(event.data, 2)
            cancelled = "" if traded else cause or "no reason given"
            return OrderOutcome(head.number, cancelled, traded, unsigned(event.data, 0))
    return OrderOutcome(head.number)
