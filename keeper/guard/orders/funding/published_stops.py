"""Identify the loan for which a stop loss was published.

If no event has changed the debt since the publication, its shares at the head are those of that
loan. That needs no old state. The state at the publication is tried only while logs are unread.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from keeper.chain.port import BlockRef, Log
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Backoff, Schedule
from keeper.guard.known_loan import CHANGED, KnownLoan
from keeper.guard.orders.model import ProtectionOrder
from keeper.guard.orders.reads import PUBLISHED
from keeper.guard.orders.typed_data import contract_address
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.morpho_blue import MorphoMarket

MAX_QUERIES = 20
"""Bounds the queries for logs of one pass, which all its stop losses share."""
RECENT_BLOCKS = 3_000
"""Stop losses within this distance of the head get their own pass, which old ones cannot delay."""
_OLD_STATE = Backoff(60, 3_600)
Market = AaveMarket | MorphoMarket


@dataclass(eq=False, slots=True)
class LoanSearch:
    """The search for one stop loss's loan.

    Args:
        order, published: the stop loss, and the block of its publication.
        next_block: the first block whose logs are unread.
        loan: the result.
        failure: why there is none yet.
        state_reads: the attempts to read the state at the publication.
    """

    order: ProtectionOrder
    published: BlockRef
    next_block: int
    loan: KnownLoan | None = None
    failure: str = ""
    state_reads: Schedule = field(default_factory=lambda: Schedule(_OLD_STATE))

    def take_logs(self, market: Market, first: int, last: int, logs: Sequence[Log]) -> None:
        """Advance over the logs of some blocks, if they include the next one."""
        if not first <= self.next_block <= last:
            return
        # An endpoint that has pruned logs may answer with an empty list.
        is_listed = any(log.block == self.published and PUBLISHED in log.topics for log in logs)
        if self.next_block == self.published.number and not is_listed:
            self.failure = "the endpoint's logs lack its publication"
            return
        self.next_block = last + 1
        later = (log for log in logs if log.block.number > self.published.number)
        if any(market.changes_debt(log, self.order.terms.owner, self.order.token) for log in later):
            self.loan = KnownLoan(ended=CHANGED)

    async def read_shares(self, market: Market, block: BlockRef) -> str:
        """Take the debt at a block as the result. Return why it cannot be read, if so."""
        try:
            shares = await market.debt_shares(self.order.terms.owner, self.order.token, block)
        except (RemoteFault, ValueError) as error:
            return str(error)
        self.loan = KnownLoan(shares=shares, highest_shares=shares)
        return ""


async def identify_loans(market: Market, searches: Sequence[LoanSearch]) -> None:
    """Advance the searches of one market. Each then has a `loan` or a `failure`."""
    for search in searches:
        search.failure = "the logs since its publication are not all read"
    try:
        oldest = (await market.chain.head()).ref.number - RECENT_BLOCKS
        await _read_logs(market, [one for one in searches if one.next_block >= oldest])
        await _read_logs(market, [one for one in searches if one.next_block < oldest])
    except RemoteFault as fault:
        for search in searches:
            search.failure = f"the logs since its publication cannot be read: {fault}"
    for search in searches:
        if search.loan is None and search.state_reads.is_due():
            search.state_reads.finish(await search.read_shares(market, search.published))


async def _read_logs(market: Market, searches: Sequence[LoanSearch]) -> None:
    if not searches:
        return
    head = (await market.chain.head()).ref
    addresses = market.contract, contract_address()
    last = -1
    for _ in range(MAX_QUERIES):
        unread = [one.next_block for one in searches if last < one.next_block and not one.loan]
        if not unread or (first := min(unread)) > head.number:
            break
        last, logs = await market.chain.span(
            addresses, first, head, (*market.debt_topics, PUBLISHED)
        )
        for search in searches:
            search.take_logs(market, first, last, logs)
    for search in searches:
        if search.loan is None and search.published.number <= head.number < search.next_block:
            search.failure = await search.read_shares(market, head)
