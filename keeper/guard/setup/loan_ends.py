"""Act on the confirmed end of a loan, in a running keeper and in a command that signs.

A stop loss is suspended with its loan: the keeper no longer uses its order, and the intent keeps
its price until the owner renews or drops it.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from decimal import Decimal
from functools import partial
from itertools import count

import trio
from msgspec import structs

from keeper.guard import continuity
from keeper.guard.known_loan import KnownLoan
from keeper.guard.orders.model import PRICE_SCALE, ProtectionOrder
from keeper.guard.rescue import GuardedAccount
from keeper.guard.service import Guard
from keeper.guard.setup.adoption import with_options
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.facts import OwnerFacts, is_stop_loss
from keeper.guard.setup.intent import ChosenSale, ChosenTerms
from keeper.guard.setup.review import position_of
from keeper.guard.setup.search import read_facts, stored_intent
from keeper.guard.store import UNCANCELLED, GuardStore

READ_S = 2.0
"""The time between two readings with which a command confirms an end."""
WAIT_FACTOR = 3
"""A command waits for this multiple of `CONFIRM_S`, which allows for an endpoint's usual lag."""


async def suspend_stop_loss(guard: Guard, account: GuardedAccount) -> None:
    """Suspend the stop loss of an account whose known loan has ended."""
    status = guard.status_of(account.key)
    position = status and position_of(status)
    loans = [guard.continuity.known(account.key), KnownLoan.of(position) if position else None]
    await trio.to_thread.run_sync(_suspend, guard.store, account, [*filter(None, loans)])


def _suspend(store: GuardStore, account: GuardedAccount, loans: Sequence[KnownLoan]) -> None:
    intent, orders = stored_intent(store, account.owner), _stop_orders(store, account)
    chosen = intent.of(account.venue)
    if not orders:
        return
    if not any(sale.stop_loss for sale in chosen.sales):  # release 0.3 signed it, or it is a copy
        tokens = {one.token: one for loan in loans for one in (*loan.debts, *loan.collaterals)}
        order = orders[-1]
        sold, debt = tokens.get(order.terms.funds.asset), tokens.get(order.token)
        if not (sold and debt):
            return  # the guard does not execute it, and a later loan gives its price a unit
        price = (Decimal(order.stop_price) / PRICE_SCALE).scaleb(sold.decimals - debt.decimals)
        terms = with_options(ChosenTerms(), store.order_options(account, "sales"))
        sale = ChosenSale(sold.symbol, price, terms, debt.token)
        chosen = structs.replace(chosen, sales=(*chosen.sales, sale))
        chosen = chosen.signed_in(account.owner, {order.terms.chain: order.terms.epoch})
    chosen = chosen.with_stop_suspended(loans[0].ended)
    store.save_intent(intent.with_loans({account.venue: chosen}))
    store.end_signed(orders, UNCANCELLED)


def _stop_orders(store: GuardStore, account: GuardedAccount) -> list[ProtectionOrder]:
    orders = (one.order for one in store.signed_orders().get(account.key, ()))
    return [one for one in orders if isinstance(one, ProtectionOrder) and is_stop_loss(one)]


async def read_confirmed_facts(
    context: GuardContext, accounts: Sequence[GuardedAccount], signer: bytes, texts: Sequence[str]
) -> OwnerFacts:
    """Return `read_facts` for a plan that may cancel orders. It waits if a loan may have ended."""
    facts = await read_facts(context, accounts, signer, texts)
    if not (doubted := _doubted(context, facts)):
        return facts
    confirm = partial(_confirm, accounts=doubted, report=context.session.report)
    ended = await context.inspect(confirm, read=False, once=True)
    facts = await read_facts(context, accounts, signer, texts)
    unconfirmed = [account for account in _doubted(context, facts) if account not in ended]
    for account in unconfirmed:
        context.session.report(
            f"warning: the orders at {account.venue} are left as they are, because no recent block"
            " confirms that its loan has ended; `keeper doctor` checks the endpoints"
        )
    loans = [replace(one, is_in_doubt=one.account in unconfirmed) for one in facts.loans]
    return replace(facts, loans=loans)


def _doubted(context: GuardContext, facts: OwnerFacts) -> list[GuardedAccount]:
    """Return the accounts that would lose an order if their loan had ended, as it may have."""
    doubted = []
    with context.open_database() as store:
        known = store.known_loans()
        for loan in facts.loans:
            if (position := loan.position) is None:
                continue
            before = known.get(loan.account.key, KnownLoan())
            has_changed = before.debts and not before.is_close_to(KnownLoan.of(position))
            is_other = position.is_repaid or before.ended or has_changed
            if (position.is_repaid and loan.signed) or (
                is_other and _stop_orders(store, loan.account)
            ):
                doubted.append(loan.account)
    return doubted


async def _confirm(
    guard: Guard, accounts: Sequence[GuardedAccount], report: Callable[[str], None]
) -> list[GuardedAccount]:
    """Read loans until their doubts are settled, and return the accounts of the repaid ones."""
    loans = guard.continuity
    with trio.move_on_after(WAIT_FACTOR * (continuity.CONFIRM_S + READ_S)):
        for attempt in count():
            guard.watch(accounts)  # a running keeper may have stored a partial repayment meanwhile
            await guard.read_again()
            if all(loans.is_settled(account.key) for account in accounts):
                break
            if not attempt:
                report("note: a loan seems to have ended; waiting for blocks that confirm it")
            await trio.sleep(READ_S)
    for account in accounts:
        if loans.ended(account.key):
            await suspend_stop_loss(guard, account)
        elif loans.is_settled(account.key) and not loans.doubt(account.key):
            guard.store.save_known_loan(account.key, loans.known(account.key))
    return [account for account in accounts if loans.is_repaid(account.key)]
