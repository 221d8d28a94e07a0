"""Follow a request to a liquidity pool until it has its effect, or until keepers refuse it.

    sent ─▶ waiting ─▶ accepted ─▶ served: shares for a loan, payment for leaving
               └──────────┴──────▶ refused

Shares exist only in the keepers' state. Without a keeper's answer, the step therefore stays sent.
"""

import time
from collections.abc import Callable
from contextlib import suppress

from keeper.chain.evm import codec
from keeper.common.amounts import dollars, dollars_down
from keeper.common.errors import FlowkeeperError
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.pool import WISHED_TOPIC, PoolRequest, logged_request
from keeper.settings.rules import MIN_CAPITAL_UUSD
from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import Refusal, RequestKind, RequestState
from keeper.trader.account.statement import Missing, Statement, read_statement
from keeper.trader.account.unpaid_gains import smallest_transfer
from keeper.trader.connection.errors import StillPendingError
from keeper.trader.connection.session import Connection
from keeper.trader.intents.steps import PoolStep

MIN_PAUSE_S, MAX_PAUSE_S = 2.0, 30.0
"""The pause between two readings is a tenth of the wait so far. Each takes a whole statement."""
UNANSWERED_S = 120.0
"""A wait ends once no keeper has reported a final request for this long."""
_NOT_FINAL = "keepers judge the request once every chain is final"
_FORGOTTEN = "keepers no longer know its outcome; `keeper trade account show` lists your shares"


def follow(connection: Connection, step: PoolStep, save: Callable[[], None]) -> None:
    """Observe a sent step until it ends, the wait times out, or no keeper can tell its outcome."""
    progress = step.progress
    began = due_at = reported_at = time.monotonic()

    def has_ended() -> bool | None:
        nonlocal due_at, reported_at
        if (now := time.monotonic()) < due_at:
            return None
        due_at = now + min(MAX_PAUSE_S, (now - began) / 10)
        before = progress.state, progress.delay
        if observe(connection, step):
            reported_at = now
        if step.record.state != "sent" or not connection.api or now > reported_at + UNANSWERED_S:
            return True
        if (progress.state, progress.delay) != before:
            connection.progress(progress.delay or "")
            save()
        return progress.state is RequestState.UNKNOWN or None

    with suppress(StillPendingError):
        connection.wait(
            "the keepers to serve the request",
            has_ended,
            first_pause_s=MIN_PAUSE_S,
            expected_s=step.record.expected_s,
            cause=lambda: progress.delay or "",
        )


def observe(connection: Connection, step: PoolStep) -> bool:
    """Update a sent step from the account's statement. A failed read leaves it sent.

    Returns:
        False if the request is final, and no keeper reports it.
    """
    progress = step.progress
    try:
        wish = _final_request(connection, step)
        if isinstance(wish, str):
            progress.delay = wish
            return True
        statement = read_statement(connection)
    except FlowkeeperError as error:
        progress.delay = f"its outcome cannot be read: {error}"
        return True
    found = statement.request(RequestKind(step.action), step.record.chain, wish.place, wish.at)
    if found is None or statement.sealed.requests is None:
        cause = statement.unknown.get(Missing.REQUESTS, "keepers do not list it")
        progress.delay = f"the request is sent, but its outcome is not confirmed: {cause}"
        return False
    _record(step, found, statement)
    return True


def _record(step: PoolStep, found: AccountRequest, statement: Statement) -> None:
    progress = step.progress
    progress.state = found.state
    progress.reason = found.reason and found.reason.value
    progress.delay = None
    match found.state:
        case RequestState.SERVED if step.action == "leave" and (owed := _unpaid(statement)):
            progress.delay = f"the shares are redeemed, and {dollars(owed)} has not arrived yet"
        case RequestState.SERVED:
            step.record.state = "done"
            progress.outcome = (
                f"{dollars(step.terms.amount)} has bought shares of the pool"
                if step.action == "lend"
                else "the pool has paid into the account"
            )
        case RequestState.REFUSED:
            step.record.state = "failed"
            progress.servable_uusd = found.servable
            progress.outcome = _refusal(step, found)
        case RequestState.UNKNOWN:
            progress.delay = _FORGOTTEN
        case RequestState.ACCEPTED | RequestState.WAITING if (
            found.reason and found.reason is not Refusal.NOT_FINAL
        ):
            progress.delay = f"the request waits: {found.cause}"
        case RequestState.ACCEPTED:
            progress.delay = "keepers have accepted the request, and serve it once that is final"
        case RequestState.WAITING:
            progress.delay = _NOT_FINAL


def _unpaid(statement: Statement) -> int:
    """Return the µUSD that keepers owe the account and will transfer, also from a vault's queue."""
    least = smallest_transfer(statement)
    # The newest legs lack what has arrived, and the sealed ones lack the gains of later trades.
    return min(
        sum(leg.quote for leg in legs if not leg.size and leg.quote > least)
        for legs in (statement.legs, statement.sealed.legs)
    )


def _final_request(connection: Connection, step: PoolStep) -> PoolRequest | str:
    """Return a step's request as its contract has logged it, or why keepers cannot know it yet."""
    assert step.progress.transaction is not None
    chain = connection.chain(step.record.chain)
    transaction = codec.data(step.progress.transaction)
    # The receipt is read each time, because a reorg can give the request another time.
    receipt = connection.run(chain.id, lambda client: client.receipt(transaction))
    source = connection.address(chain, "House"), (WISHED_TOPIC, connection.account)
    logs = receipt.logs if receipt else ()
    log = next((log for log in logs if (log.address, log.topics[:2]) == source), None)
    if log is None:
        return "the chain does not show the request's transaction; a reorg may have removed it"
    if connection.api and connection.final_head(chain.id).number < log.block.number:
        return _NOT_FINAL
    return logged_request(connection.account, unsigned(log.topics[2], 0), log.data)


def _refusal(step: PoolStep, request: AccountRequest) -> str:
    cause = request.reason.text if request.reason else "they no longer know why"
    if step.action == "leave":
        return f"keepers paid nothing: {cause}"
    text = f"keepers refused the loan, and its dollars are in the account: {cause}"
    if request.servable and request.servable >= MIN_CAPITAL_UUSD:
        return f"{text}; they would have served {dollars_down(request.servable)}"
    return f"{text}; they would have served no amount" if request.reason else text
