"""Compare one address's orders with its loans, for a running keeper or for a report."""

import shlex
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from keeper.common.amounts import approx_dollars
from keeper.common.condition import Remedy
from keeper.common.errors import FlowkeeperError, UnreachableError
from keeper.common.formatting import ratio, short
from keeper.common.units import PPM, ChainId
from keeper.guard.discovery.loans import find_loans
from keeper.guard.orders.typed_data import digest
from keeper.guard.planner import Shortage
from keeper.guard.protection import ProtectionState
from keeper.guard.rescue import GuardedAccount, RescueMethod
from keeper.guard.service import Guard
from keeper.guard.setup.advice import AccountNeed, advise_on_suspension
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.facts import LoanFacts, OwnerFacts, is_sale
from keeper.guard.setup.intent import Intent
from keeper.guard.setup.search import new_account, read_facts, stored_intent
from keeper.guard.setup.swap_routes import advise_with_quote
from keeper.guard.status import AccountStatus, OrderAdvice
from keeper.venues.loans.position import Position

Loans = Mapping[str, Position]
"""Loans by their `--venue`."""


def position_of(status: AccountStatus) -> Position | None:
    """Return an account's loan at its last reading, if it is one."""
    state = status.planned.state if status.planned else None
    return state if isinstance(state, Position) else None


def is_repaid(status: AccountStatus) -> bool:
    """Return whether an account's last reading shows a repaid loan."""
    position = position_of(status)
    return position is not None and not position.is_reloading and position.is_repaid


def unguarded(context: GuardContext, intent: Intent, found: Loans) -> Loans:
    """Return those of an address's loans that are neither guarded, excluded nor repaid."""
    return {
        name: position
        for name, position in found.items()
        if context.section(name) not in intent.loans and not position.is_repaid
    }


def unguarded_text(position: Position) -> str:
    """Return the clause that names a loan which is not guarded."""
    return (
        f"{short(position.owner)} owes {approx_dollars(position.debt)} at {position.place}, with a"
        f" health factor of {ratio(position.health_ppm)}, and this loan is not guarded"
    )


def guard_remedy(owner: bytes, name: str, advice: Mapping[str, OrderAdvice]) -> Remedy:
    """Return the step that guards a further loan, with orders if the address uses them."""
    command = f"keeper guard add 0x{owner.hex()} --venue {shlex.quote(name)}"
    return advice.get(name, OrderAdvice()).remedy or Remedy("Guard it:", command)


async def review_orders(
    context: GuardContext, statuses: Sequence[AccountStatus], new: Loans
) -> dict[str, OrderAdvice]:
    """Return by `--venue` the advice for an address's accounts and for its unguarded loans.

    An address that has never had orders costs no request.

    Raises:
        FlowkeeperError: a chain with its loans or orders cannot be read.
    """
    owner = statuses[0].account.owner
    with context.open_database() as store:
        intent, stored = stored_intent(store, owner), store.signed_orders()
        signers = {one.order.terms.owner for s in statuses for one in stored.get(s.account.key, ())}
        wallets = dict.fromkeys((intent.payer, owner))
        signers = signers.union(filter(store.ended_orders, wallets)) - {context.address}
    known = {one.account.venue: one for one in statuses if one.planned}
    names = {context.propose_venue(name): name for name in new}
    positions = {venue: new[name] for venue, name in names.items()}
    accounts = [status.account for status in known.values()]
    accounts += [new_account(intent, *loan) for loan in positions.items()]
    positions |= {venue: read for venue, one in known.items() if (read := position_of(one))}
    advice: dict[str, OrderAdvice] = {}
    for signer in (wallet for wallet in wallets if wallet in signers and accounts):
        facts = await read_facts(context, accounts, signer, positions=positions)
        _validate_complete(facts)
        for loan in facts.loans:
            name = names.get(venue := loan.account.venue, venue)
            need = _need(known[venue], loan, facts) if venue in known else AccountNeed(name, True)
            found = await advise_with_quote(context, facts, loan, need)
            if name not in advice or found.degrades or not advice[name].remedy:
                advice[name] = found
    return advice


def _validate_complete(facts: OwnerFacts) -> None:
    for name, cause in facts.unread_chains.items():
        raise UnreachableError(f"{name} cannot be read: {cause}")


def _need(status: AccountStatus, loan: LoanFacts, facts: OwnerFacts) -> AccountNeed:
    protection, venue = status.protection.basic, status.account.venue
    if loan.signed or facts.intent.of(venue).has_orders:
        is_short = protection.state is not ProtectionState.PROTECTED
    else:  # an account that uses the keeper's funds goes on using them
        is_short = protection.state is ProtectionState.UNPROTECTED
        is_short &= protection.shortage is Shortage.FUNDS
    unusable = {order.digest for order in status.orders if order.unusable}
    fails = defaultdict[tuple[ChainId, bytes], list[bool]](list)
    has_gas = not any(need.is_short for need in status.gas)
    for one in loan.signed if has_gas else ():
        if not is_sale(one.order):
            is_sound = bool(one.allowance and one.daily_left and not one.problem)
            funds = one.order.terms.chain, one.order.terms.funds.approved_token
            fails[funds].append(is_sound and digest(one.order) in unusable)
    failing = [funds for funds, some in fails.items() if all(some)]
    sales_fail = has_gas and status.decision is not None and status.decision.sale_cover_ppm < PPM
    return AccountNeed(venue, is_short, failing, sales_fail=sales_fail)


def by_account(
    intent: Intent, statuses: Sequence[AccountStatus], advice: Mapping[str, OrderAdvice], new: Loans
) -> dict[bytes, OrderAdvice]:
    """Return the advice by account key. A repaid loan is degraded while another is unguarded.

    A suspended stop loss is reported without a review, which needs requests.
    """
    found = {}
    for status in statuses:
        account = status.account
        if new and is_repaid(status):
            name, position = next(iter(new.items()))
            remedy = guard_remedy(account.owner, name, advice)
            found[account.key] = OrderAdvice(unguarded_text(position), remedy, degrades=True)
        elif account.venue in advice:
            found[account.key] = advice[account.venue]
        stop, loan = intent.of(account.venue).suspended_stop, position_of(status)
        if stop and loan and not loan.is_repaid:
            found[account.key] = advise_on_suspension(loan, account.venue, stop)
        elif stop and (other := found.get(account.key)) and other.cause:
            found[account.key] = replace(other, cause=f"{other.cause}; {stop.suspension_text}")
    return found


async def review_once(
    context: GuardContext, guard: Guard, accounts: Sequence[GuardedAccount]
) -> None:
    """Give a command's guard the advice of a running one, where that can change a report."""
    owners = {account.owner for account in accounts}
    for owner in sorted(owners):
        statuses = [one for one in guard.statuses() if one.account.owner == owner]
        intent = stored_intent(guard.store, owner)
        guard.advice.update(by_account(intent, statuses, {}, {}))
        if not any(map(_may_differ, statuses)):
            continue
        new: Loans = {}
        if any(map(is_repaid, statuses)):
            found = await find_loans(context.session, context.settings.venues, [owner])
            new = unguarded(context, intent, found.of(owner))
        advice: Mapping[str, OrderAdvice] = {}
        with suppress(FlowkeeperError):  # the accounts' own states name a chain that fails
            advice = await review_orders(context, statuses, new)
        guard.advice.update(by_account(intent, statuses, advice, new))


def _may_differ(status: AccountStatus) -> bool:
    sources = status.planned.sources if status.planned else ()
    sells = any(source.order and source.method is RescueMethod.UNWIND for source in sources)
    is_short = status.protection.state in (ProtectionState.DEGRADED, ProtectionState.UNPROTECTED)
    return sells or is_short or is_repaid(status)
