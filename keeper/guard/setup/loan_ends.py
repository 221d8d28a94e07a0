"""Confirm that a loan is repaid before a command cancels its orders."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import trio

from keeper.common.timing.clock import CLOCK
from keeper.guard.rescue import GuardedAccount
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.facts import OwnerFacts
from keeper.guard.setup.review import is_repaid
from keeper.guard.setup.search import read_facts

CONFIRM_S, READ_S = 10.0, 2.0
"""An end is confirmed by a block that is `CONFIRM_S` later than the command's first reading, so an
endpoint that lags confirms nothing. The loan is read every `READ_S`."""
WAIT_FACTOR = 3
"""A command waits for this multiple of `CONFIRM_S`, which allows for an endpoint's usual lag."""


async def read_confirmed_facts(
    context: GuardContext, accounts: Sequence[GuardedAccount], signer: bytes, texts: Sequence[str]
) -> OwnerFacts:
    """Return `read_facts` for a plan that may cancel orders. It waits if a loan may have ended."""
    facts = await read_facts(context, accounts, signer, texts)
    if not (ending := _ending(facts)):
        return facts
    context.session.report("note: a loan seems to have ended; waiting for blocks that confirm it")
    ended = await context.inspect(partial(_confirm, accounts=ending), read=False, once=True)
    facts = await read_facts(context, accounts, signer, texts)
    unconfirmed = [account for account in _ending(facts) if account not in ended]
    for account in unconfirmed:
        context.session.report(
            f"warning: the orders at {account.venue} are left as they are, because no recent block"
            " confirms that its loan has ended; `keeper doctor` checks the endpoints"
        )
    loans = [replace(loan, is_in_doubt=loan.account in unconfirmed) for loan in facts.loans]
    return replace(facts, loans=loans)


def _ending(facts: OwnerFacts) -> list[GuardedAccount]:
    return [loan.account for loan in facts.loans if loan.is_repaid and loan.signed]


async def _confirm(guard: Guard, accounts: Sequence[GuardedAccount]) -> list[GuardedAccount]:
    """Return the accounts that a later block shows without debt."""
    guard.watch(accounts)
    confirmed_at = CLOCK.now() + CONFIRM_S
    with trio.move_on_after(WAIT_FACTOR * (CONFIRM_S + READ_S)):
        while any(guard.read_at(account.key) < confirmed_at for account in accounts):
            await trio.sleep(READ_S)
            await guard.read_again()
    repaid = (status.account for status in guard.statuses() if is_repaid(status))
    return [account for account in repaid if guard.read_at(account.key) >= confirmed_at]
