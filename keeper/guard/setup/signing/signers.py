"""Decide which wallet a run asks, and refuse a plan that this wallet cannot fund."""

from contextlib import suppress
from functools import partial

from eth_utils.address import to_checksum_address

from keeper.common.errors import ConfigError, RemoteFault, UnreachableError
from keeper.common.formatting import chain_name
from keeper.guard.discovery.funds import wallet_owners
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.difference import OrderPlan
from keeper.guard.setup.edits import IntentEdit
from keeper.guard.setup.facts import OwnerFacts
from keeper.guard.setup.intent import AUTO_FUNDS, Intent


def signer_of(
    guard: GuardContext, intent: Intent, payer: bytes, edit: IntentEdit, venue: str
) -> bytes:
    """Return the wallet that signs in a run with a payer, some options and a `--venue`.

    Raises:
        ConfigError: the run would need two wallets, or the payer cannot pay for these accounts.
    """
    is_new, is_exchange = payer != intent.payer, bool(venue) and guard.is_exchange(venue)
    others = [
        name for name, one in intent.loans.items() if one.funds and not guard.is_exchange(name)
    ]
    if is_new and (payer == guard.address or not any(payer)):
        problem, remedy = "this address cannot sign orders", "the guard's own tokens need no payer"
    elif is_new and is_exchange:
        problem, remedy = "only its own address funds an exchange's account", "leave out --payer"
    elif is_new and venue and set(others) - {guard.section(venue)}:
        problem, remedy = "all loans of an address have one payer", "leave out --venue"
    elif payer != intent.owner and edit.is_about_sales and (is_new or edit.funds is not None):
        problem = "the payer signs for funds, and only the borrower can sell its collateral"
        remedy = "give --sell or --stop-loss in a command of their own"
    else:
        return intent.owner if is_exchange or edit.is_about_sales else payer
    raise ConfigError(problem, where="--payer", remedy=remedy)


async def payer_proposal(guard: GuardContext, facts: OwnerFacts) -> str:
    """Return the `--payer` that names an owner of a borrowing contract wallet, if it has one."""
    for position in (loan.position for loan in facts.loans if facts.signer == facts.intent.owner):
        if position and facts.found.is_contract.get(position.chain):
            with suppress(RemoteFault):
                read = partial(wallet_owners, wallet=facts.signer)
                if owners := await guard.session.read(position.chain, read):
                    return f"--payer {to_checksum_address(owners[0])}"
    return ""


async def validate_plan(guard: GuardContext, plan: OrderPlan) -> None:
    """Refuse a plan that would leave out the funds that its intent asks for.

    Raises:
        UnreachableError: a chain with funds that are in use cannot be read.
        ConfigError: no order can use any funds.
    """
    facts = plan.facts
    texts = [text.strip().lower() for one in plan.planners for text in one.options.funds]
    used = {one.order.terms.chain for loan in facts.loans for one in loan.signed}
    is_same = all(
        one.options.funds == facts.intent.of(one.account.venue).funds for one in plan.planners
    )
    unread = used - facts.epochs.keys()
    if unread and texts and (AUTO_FUNDS in texts or is_same):
        raise UnreachableError(
            f"{chain_name(min(unread))} cannot be read, so new orders would leave out the funds"
            " that earlier orders use there",
            remedy="repeat the command later, or name other funds with --funds",
        )
    active = {planner.account.key for planner in plan.planners}
    only_ends = any(account.key not in active for account, _ in plan.ending)
    pays = facts.signer == plan.intent.payer
    if texts and pays and not (plan.standing or only_ends):
        found = "; ".join(f"{name}: {text}" for name, text in plan.funds_rows())
        proposal = await payer_proposal(guard, facts)
        payer = f"use the funds of this wallet's owner with {proposal}, " if proposal else ""
        raise ConfigError(
            f"the address has no funds that an order can use{f' ({found})' if found else ''}",
            where="ADDRESS",
            remedy=f"{payer}add funds to it, or allow a sale of collateral with --sell",
        )
