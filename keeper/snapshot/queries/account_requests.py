"""List an account's requests at the cut, each with its state, its reason and the servable amount.

The reasons come from the functions by which the rules decide. See outcomes.py.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from msgspec.structs import replace as with_fields

from keeper.common.units import symbol_text
from keeper.contracts.records import perps
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.pool import (
    REQUEST_SLOTS,
    Lender,
    PoolRequest,
    PoolShares,
    requests_of,
)
from keeper.contracts.records.positions import unsettled
from keeper.contracts.records.vault import listed_requests
from keeper.settings.network import ChainSpec
from keeper.snapshot.clearing.budget import Budget
from keeper.snapshot.clearing.credit import credit_refusal, credits_in_flight
from keeper.snapshot.clearing.outstanding import asset_of
from keeper.snapshot.clearing.pools.lenders import delay_of, pricing_delay
from keeper.snapshot.clearing.pools.stopped_feeds import awaits_wind_down
from keeper.snapshot.clearing.release import blocked_until, release_refusal
from keeper.snapshot.decision_fields import ReleaseFields, fields_of
from keeper.snapshot.decisions import Context
from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import RecentOutcomes, Refusal, RequestKind, RequestState

SEARCH_STEPS = 16
"""Halvings in the search for a servable amount. Each values the account, and anyone can ask."""
_LEAVING_REASONS = {
    RequestState.WAITING: Refusal.NO_LIQUIDITY,
    RequestState.REFUSED: Refusal.NO_SHARES,
}


def withdrawal_requests(
    budget: Budget, account: bytes, *, search: bool
) -> Iterator[AccountRequest]:
    """Yield the withdrawals that are open at the cut."""
    released = {
        (decision.chain, decision.contract, fields_of(decision, ReleaseFields).nonce)
        for decision in budget.payments.get(account, ())
        if decision.kind == "Release"
    }
    for spec, records in budget.context.vaults_at_cut():
        for request in listed_requests(spec, records, {account}):
            row = AccountRequest(
                RequestKind.WITHDRAW,
                spec.id,
                request.nonce,
                request.amount,
                RequestState.ACCEPTED,
                token=symbol_text(asset_of(spec, request.token)),
                vault="0x" + spec.vault.hex(),
            )
            if (spec.id, spec.vault, request.nonce) in released:
                yield row
            elif until := blocked_until(budget.context, account):
                yield with_fields(
                    row, state=RequestState.WAITING, reason=Refusal.BLOCKED, blocked_until=until
                )
            else:
                yield _waiting(
                    row,
                    lambda part, at=request: release_refusal(budget, replace(at, amount=part)),
                    search=search,
                )


def credit_request(
    budget: Budget, spec: ChainSpec, account: bytes, *, search: bool
) -> AccountRequest | None:
    """Return the newest request for credit at a venue, unless the cut shows its answer."""
    context = budget.context
    request = perps.unanswered_credit_requests(spec, context.tables[spec.id]).get(account)
    for reported in context.unfinalized.requests:
        if (reported.chain, reported.account) == (spec.id, account):
            request = reported
    if request is None or not request.limit:
        return None
    row = AccountRequest(
        RequestKind.CREDIT, spec.id, request.nonce, request.limit, RequestState.ACCEPTED
    )
    if request.nonce in credits_in_flight(context.outstanding, spec.id).get(account, ()):
        return row
    return _waiting(
        row, lambda limit: credit_refusal(budget, replace(request, limit=limit)), search=search
    )


def _waiting(
    row: AccountRequest, refusal: Callable[..., Refusal | None], *, search: bool
) -> AccountRequest:
    """Return an open request with its reason. `refusal` judges the request with another amount."""
    row = with_fields(row, state=RequestState.WAITING, reason=refusal(row.amount))
    if not search or row.reason not in (Refusal.NOT_FREE, Refusal.NOT_HELD, Refusal.BREAKER):
        return row
    served = 0
    refused = row.amount
    for _ in range(SEARCH_STEPS):
        middle = (served + refused) // 2
        if middle and refusal(middle) is None:
            served = middle
        else:
            refused = middle
    return with_fields(row, servable=served)


def pool_requests(
    context: Context, spec: ChainSpec, ledger: LossLedger, account: bytes, memory: RecentOutcomes
) -> Iterator[AccountRequest]:
    """Yield the account's last requests to one pool, oldest first. `ledger` is after this view."""
    shares = ledger.pool_shares.get(spec.id, PoolShares())
    requests = requests_of(spec, context.tables[spec.id], account)
    committed = {request.place for request in shares.committed if request.account == account}

    def delayed(row: AccountRequest, reason: Refusal | None) -> AccountRequest:
        is_stopped = reason is Refusal.STALE_PRICE and awaits_wind_down(context, shares)
        return with_fields(row, reason=reason, awaits_wind_down=is_stopped)

    for request in requests:
        row = AccountRequest(
            RequestKind.LEAVE if request.part else RequestKind.LEND,
            spec.id,
            request.place,
            request.part or request.lend,
            RequestState.WAITING,
            time=request.at,
        )
        outcome = memory.of(spec.id, request)
        if request.at >= shares.answered:
            yield delayed(row, delay_of(context, spec, shares, request))
        elif request.place in committed:
            delay = pricing_delay(context, spec, shares, account)
            yield delayed(with_fields(row, state=RequestState.ACCEPTED), delay)
        elif outcome and outcome.reason:
            servable = None if request.part else outcome.servable
            yield with_fields(
                row, state=RequestState.REFUSED, reason=outcome.reason, servable=servable
            )
        elif outcome:
            yield with_fields(row, state=RequestState.SERVED)
        else:
            judged = [one for one in requests if one.at < shares.answered]
            judged = [one for one in judged if one.place not in committed]
            is_complete = len(requests) < REQUEST_SLOTS
            state = _state_by_shares(request, judged, shares.lenders.get(account), is_complete)
            if request.part and state is RequestState.SERVED:
                is_shown = _shows_results(context, spec, ledger, account)
                state = state if is_shown else RequestState.ACCEPTED
                is_lender = account in shares.lenders or bool(committed)
                if is_lender and _precedes_a_loan(request, requests):
                    state = RequestState.UNKNOWN
            reason = _LEAVING_REASONS.get(state) if request.part else None
            if reason is Refusal.NO_LIQUIDITY:
                reason = pricing_delay(context, spec, shares) or reason
            yield delayed(with_fields(row, state=state), reason)


def _precedes_a_loan(request: PoolRequest, requests: Sequence[PoolRequest]) -> bool:
    """Return whether a loan of the same second is served later, so that a withdrawal misses it.

    Such requests are served by their places, which wrap around, so the loan may be the earlier one.
    """
    return any(one.lend and one.at == request.at and one.place > request.place for one in requests)


def _shows_results(context: Context, spec: ChainSpec, ledger: LossLedger, account: bytes) -> bool:
    """Return whether the legs show all that a pool owes. They lack this view's entries."""
    owed = unsettled(spec, context.tables[spec.id], ledger, {account}).get(account, 0)
    legs = context.legs.get(account, ())
    return owed <= max(0, sum(leg.quote for leg in legs if leg.chain == spec.id and not leg.size))


def _state_by_shares(
    request: PoolRequest, judged: Sequence[PoolRequest], lender: Lender | None, is_complete: bool
) -> RequestState:
    """Return what an account's shares prove about one of its `judged` requests.

    `is_complete` means that the account has made no earlier request.
    """
    has_left_since = any(one.part for one in judged if one != request and one.at >= request.at)
    if request.part:
        if lender is None and is_complete and not any(one.lend for one in judged):
            return RequestState.REFUSED
        if lender is None or not lender.leaving:
            return RequestState.SERVED
        return RequestState.UNKNOWN if has_left_since else RequestState.WAITING
    if lender is None:
        return RequestState.UNKNOWN if has_left_since else RequestState.REFUSED
    is_only_loan = is_complete and sum(bool(one.lend) for one in judged) == 1
    return RequestState.SERVED if is_only_loan else RequestState.UNKNOWN
