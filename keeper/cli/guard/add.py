"""`keeper guard add`: find an address's loans, guard them, and set up its orders."""

import sys
from collections.abc import Sequence
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from eth_utils.address import to_checksum_address
from msgspec.structs import replace

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import print_progress, whole_session_of
from keeper.cli.common.options import AMOUNT, amount_option, duration_option, percent_option
from keeper.cli.common.output import Home, JsonFlag, console
from keeper.cli.guard import report
from keeper.cli.guard.choices import choices_file, decided_plan
from keeper.cli.guard.options import Address, DailyLimit, Floor, Target
from keeper.cli.guard.owner_wallet import DEFAULT_PORT, PANEL, Browser, KeyFile, OwnerWallet, Port
from keeper.common.amounts import parse_number
from keeper.common.errors import ConfigError, LocalError
from keeper.common.hex_input import parse_address_option
from keeper.common.text import printable
from keeper.guard.permits import loan_key, without_permit
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.accounts import AccountOptions
from keeper.guard.setup.adoption import MAX_DAYS, MIN_DAYS, with_options
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.copies import read_orders, save_copies, usable_copies
from keeper.guard.setup.difference import OrderPlan, options_of, plan_orders
from keeper.guard.setup.drafts import draft_file, forget_draft
from keeper.guard.setup.edits import NONE, IntentEdit
from keeper.guard.setup.intent import ChosenTerms
from keeper.guard.setup.keeper_orders import plan_keeper_orders, save_keeper_orders
from keeper.guard.setup.loan_ends import read_confirmed_facts
from keeper.guard.setup.options import DEFAULT_DAILY_LIMIT, DEFAULT_FLOOR, DEFAULT_TARGET
from keeper.guard.setup.records import save_accounts
from keeper.guard.setup.search import find_accounts, read_facts, stored_intent, takes_orders
from keeper.guard.setup.signing.grant import grant_orders
from keeper.guard.setup.signing.signers import payer_proposal, signer_of, validate_plan
from keeper.guard.store import GuardStore

_ORDERS = "Orders"
_ORDER_TERMS = ("total", "fee", "fixed_fee", "days", "executors", "publish", "signatures")
"""The options that mean nothing without an order for the owner to sign."""


@asynchronous
async def add(
    context: typer.Context,
    address: Address,
    venue: Annotated[
        str | None,
        typer.Option(
            help="A deployment such as aave_v3@base, a section of [venues], or an exchange such as"
            " hyperliquid. Append /MARKET at Morpho, and /SYMBOL for an isolated position."
            " Default: every loan of the address on the keeper's chains.",
        ),
    ] = None,
    floor: Floor = DEFAULT_FLOOR,
    target: Target = DEFAULT_TARGET,
    sources: Annotated[
        list[str] | None,
        typer.Option("--from", help="CHAIN:ASSET that may be bridged; repeat it. Default: all."),
    ] = None,
    daily_limit: DailyLimit = DEFAULT_DAILY_LIMIT,
    browser: Browser = False,
    key: KeyFile = None,
    signatures: Annotated[
        list[str] | None,
        typer.Option(
            "--signature", help="A signature of a printed order; repeat it.", rich_help_panel=PANEL
        ),
    ] = None,
    prints: Annotated[
        bool,
        typer.Option("--print", help="Print what to sign and to send.", rich_help_panel=PANEL),
    ] = False,
    port: Port = DEFAULT_PORT,
    payer: Annotated[
        str,
        typer.Option(
            metavar="ADDRESS",
            help="The wallet whose funds the orders use, such as the owner of a Safe or a proxy."
            " Default: the borrower.",
            rich_help_panel=_ORDERS,
        ),
    ] = "",
    funds: Annotated[
        list[str] | None,
        typer.Option(
            help="[CHAIN:]TOKEN in the owner's wallet that orders may use: the symbol or address of"
            " a token, an aToken or a vault; repeat it. `auto` chooses, and is the default with"
            " --browser or --key unless collateral is to be sold.",
            rich_help_panel=_ORDERS,
        ),
    ] = None,
    sell: Annotated[
        str,
        typer.Option(
            help="Symbol of a collateral that may be sold as a last resort.",
            rich_help_panel=_ORDERS,
        ),
    ] = "",
    stop_loss: Annotated[
        str,
        typer.Option(
            metavar=AMOUNT,
            help="Close the loan by selling its collateral at this price, in the debt's token."
            " Only named keepers may execute it.",
            rich_help_panel=_ORDERS,
        ),
    ] = "",
    total: Annotated[
        int,
        amount_option(
            "Dollars that an order may use until it expires, and that the wallet approves."
            " Default: the debt, three times a lower --max, or all of a collateral that is sold.",
            maximum=10**10,
            show_default=False,
        ),
    ] = 0,
    days: Annotated[
        int,
        duration_option(
            "Time until orders expire.", minimum=MIN_DAYS, maximum=MAX_DAYS, unit_s=86_400
        ),
    ] = 180,
    slippage: Annotated[
        int,
        percent_option(
            "A sale's largest loss against the oracle. Default: 1%, or three quarters of the"
            " liquidation penalty (1% to 5%) for a collateral that only your keepers may sell.",
            minimum=500,
            maximum=10**5,
            show_default=False,
        ),
    ] = 10_000,
    executors: Annotated[
        list[str] | None,
        typer.Option(
            "--executor",
            help="The guard account of a further keeper that may use the orders, or `anyone`;"
            " repeat it.",
            rich_help_panel=_ORDERS,
        ),
    ] = None,
    publish: Annotated[
        bool,
        typer.Option(
            "--publish",
            help="Announce the orders on chain, so that any keeper can execute them for the fee.",
            rich_help_panel=_ORDERS,
        ),
    ] = False,
    fee: Annotated[
        int | None,
        percent_option(
            "The executor's share of a rescue. Default: none, or 0.3% if anyone may execute.",
            maximum=15_000,
            needs_sign=True,
        ),
    ] = None,
    fixed_fee: Annotated[
        int | None,
        amount_option(
            "Dollars added to that fee, within 2% of the rescue. Default: none, or 2 if anyone may"
            " execute.",
            maximum=10_000,
        ),
    ] = None,
    orders_file: Annotated[
        Path | None,
        typer.Option(
            "--orders",
            help="Take the accounts and orders from a file of `keeper guard export`.",
            rich_help_panel=_ORDERS,
        ),
    ] = None,
    keeper_funds: Annotated[
        list[str] | None,
        typer.Option(
            help="A further TOKEN of the keeper's own wallet, or ETH, that may be swapped or added"
            " as collateral; repeat it.",
            rich_help_panel=_ORDERS,
        ),
    ] = None,
    yes: Annotated[
        bool,
        typer.Option(
            "--yes",
            help="Let the guard use its own funds for a loan that release 0.8 or earlier added,"
            " without asking first.",
        ),
    ] = False,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Guard an address's loans, or change their options. A running keeper applies the change.

    With --browser or --key, the owner signs orders that let the guard use funds which stay in the
    owner's wallet. With --funds, --sell or --stop-loss alone, the command prints what to sign and
    to send; the value `none` withdraws such a choice. The keeper stores all choices. Without new
    ones, the command signs and cancels only what today's loans and funds call for.

    The guard rescues an added loan in shadow and live mode, also with its own funds. A command that
    sets up orders fails if the guard could not pay for one rescue afterwards.
    """

    def is_given(name: str) -> bool:
        source = context.get_parameter_source(name)
        return source is None or source.name != "DEFAULT"

    guard, owner = GuardContext(home, whole_session_of), parse_address_option(address, "ADDRESS")
    terms = {
        "total": total, "days": days, "slippage": slippage, "fee": fee, "fixed_fee": fixed_fee,
        "executors": executors or [], "publish": publish,
    }  # fmt: skip
    typed = {"floor": floor, "target": target, "daily_limit": daily_limit}
    limits = {name: value for name, value in typed.items() if is_given(name)}
    settings = AccountOptions(tuple(sources or ()), **limits)
    edit = IntentEdit(
        *parse_choices(funds, sell, stop_loss), settings.limit,
        {name: value for name, value in terms.items() if is_given(name)},
        renews=bool(sources or limits.keys() - {"daily_limit"}),
    )  # fmt: skip
    signs = bool(browser or key or prints or payer or funds or edit.is_about_sales)
    if stray := [name for name in _ORDER_TERMS if is_given(name) and not signs]:
        raise ConfigError(
            "this option applies to orders, and none is being signed",
            where=next(one.opts[0] for one in context.command.params if one.name == stray[0]),
            remedy="add --browser, --key or --funds",
        )
    # A wrong option or a full disk ends the command before any request.
    options_of(with_options(ChosenTerms(), edit.terms), guard.address)
    with guard.open_database() as store:
        intent = stored_intent(store, owner)
    paying = parse_address_option(payer, "--payer") if payer else intent.payer
    signer = signer_of(guard, intent, paying, edit, venue or "")
    wallet = OwnerWallet.of(signer, browser, port, key, signatures or (), decides=True)
    copied = read_orders(orders_file, owner) if orders_file else {}
    if venue and len(copied) == 1:  # this home has its own name for the venue
        copied = dict.fromkeys([venue], *copied.values())
    is_whole = not (venue or copied)
    names = list(copied) or [venue or ""]
    names = [one.venue for one in await find_accounts(guard, owner)] if is_whole else names
    accounts, reports, copies = [], [], []
    for name in names:
        source, orders = copied.get(name, (None, []))
        defaults = source.settings if source else None
        describe = partial(report.explanation_in, guard)
        account, rows = await settings.account(guard, intent, name, defaults, describe)
        accounts.append(account)
        reports.append(rows)
        copies.append(usable_copies(guard, account, orders) if copied else [])
    venues, plan = [account.venue for account in accounts], None
    is_served = any(takes_orders(guard, account) for account in accounts)
    if (signs or keeper_funds) and not is_served:
        raise ConfigError(
            f"{accounts[0].venue} has no orders: they serve Aave v3, Morpho Blue and"
            " Hyperliquid's first dex",
            where="--venue",
            remedy="leave out the options for orders, and send funds to the guard's account",
        )
    facts = None
    if is_served and (signs or is_whole):
        read = read_confirmed_facts if signs else read_facts
        facts = await read(guard, accounts, signer, edit.funds or ())
    intent = settings.apply(facts.intent if facts else intent, accounts, is_whole=is_whole)
    if facts and signs:
        intent = replace(edit.apply(intent, facts, venues), payer=paying)
        if is_whole:
            intent = replace(intent, default=edit.for_later_loans(intent.default))
        plan = plan_orders(intent, facts, edit.renewed(venues))
        plan = await decided_plan(guard, wallet, plan, edit, venues, is_whole=is_whole)
        intent = plan.intent
        await validate_plan(guard, plan)
        raised = {planner.account.key: planner.account for planner in plan.planners}
        accounts = [raised.get(one.key, one) for one in accounts]
    # A run that only cancels orders must work in every mode.
    sets_up = bool(copied or (plan and (plan.orders or (plan.kept and not plan.differences))))
    if sets_up:
        guard.validate_sends_orders(accounts)
    own = []
    failing = report.Failures()
    if keeper_funds:
        keeper_facts = await read_facts(guard, accounts, guard.address, keeper_funds)
        own = plan_keeper_orders(keeper_facts, keeper_funds, slippage)
    guard.write_venues(print_progress)
    guarded = [one for one in accounts if not intent.of(one.venue).excluded]
    with guard.open_database() as store:
        has_consented = _permit_loans(guard, store, accounts, yes=yes)
        save_accounts(store, intent, guarded)
        save_keeper_orders(store, own)
        for name, account, orders in zip(names, accounts, copies, strict=True) if copied else ():
            save_copies(store, account, orders, copied[name][0])
    if plan and not plan.differences:
        print_progress("note: no order needs to change")
    if plan and not await grant_orders(guard, plan, wallet):
        return
    changes_orders = bool(signs or keeper_funds or copied)
    if changes_orders or has_consented:
        reports, failing = await _final_reports(guard, guarded, reports)
    if facts and not changes_orders:
        first_step = sum(name != "to do" for name, _ in reports[-1])
        reports[-1][first_step:first_step] = await _offer(guard, plan_orders(intent, facts))
    if plan:  # until here, an interrupted command resumes with the same orders
        forget_draft(draft_file(guard, signer), venues)
        choices_file(guard, signer).unlink(missing_ok=True)
    report.print_reports(reports, as_json=as_json)
    if failing and sets_up:
        steps = (f"{step.text} {step.command}".rstrip() for step in failing.values())
        raise ConfigError(
            f"the orders are stored, but the account is not protected: {'; '.join(failing)}",
            remedy="\n".join(dict.fromkeys(steps)),
        )


def _permit_loans(
    guard: GuardContext, store: GuardStore, accounts: Sequence[GuardedAccount], *, yes: bool
) -> bool:
    """Permit all sources of new loans. Return whether the user extends that to stored ones."""
    loans = without_permit(store, (one for one in accounts if not guard.is_exchange(one.venue)))
    earlier = loans & {one.key for one in store.guarded_accounts()}
    has_terminal = sys.stdin is not None and sys.stdin.isatty()
    if earlier and not yes and has_terminal and guard.settings.node.mode == "shadow":
        question = "May the guard now also spend its own funds on these loans, in shadow mode?"
        yes = typer.confirm(question, err=True)
    store.permit(*map(loan_key, loans if yes else loans - earlier))
    return bool(earlier) and yes


async def _final_reports(
    guard: GuardContext, accounts: Sequence[GuardedAccount], earlier: Sequence[report.Rows]
) -> tuple[list[report.Rows], report.Failures]:
    try:
        return await report.explain_accounts(guard, accounts)
    except LocalError as error:  # repeating the command could replace the new orders
        text = f"warning: the orders are stored, but their state is not known: {error.what}"
        console(err=True).print(printable(text), markup=False)
        command = f"keeper guard explain {to_checksum_address(accounts[0].owner)}"
        return [[rows[0], ("to do", f"Check the orders: {command}")] for rows in earlier], {}


async def _offer(guard: GuardContext, plan: OrderPlan) -> report.Rows:
    """Return the owner's funds, and the commands that let the guard use them."""
    rows = [("owner's funds", ": ".join(row)) for row in plan.funds_rows()]
    command = f"keeper guard add {to_checksum_address(plan.intent.owner)} --browser"
    if plan.differences or not plan.kept:
        rows.append(("to do", f"Let the guard use the owner's funds: {command}"))
    if not plan.kept and (option := await payer_proposal(guard, plan.facts)):
        rows.append(("to do", f"Or use the funds of this wallet's owner: {command} {option}"))
    return rows


def parse_choices(
    funds: Sequence[str] | None, sell: str, stop_loss: str
) -> tuple[tuple[str, ...] | None, str, Decimal | None]:
    """Return the first three fields of an `IntentEdit`, or raise `ConfigError`."""
    named = tuple(text for text in funds if not _is_none(text)) if funds else None
    return named, NONE if _is_none(sell) else sell.strip(), _parse_price(stop_loss)


def _is_none(text: str) -> bool:
    return text.strip().lower() == NONE


def _parse_price(text: str) -> Decimal | None:
    """Return a stop price, 0 for `none`, or None if it is not given."""
    if _is_none(text):
        return Decimal(0)
    digits = text.strip().removeprefix("$")
    price = parse_number(digits) if digits else None
    if digits and (price is None or price <= 0):
        raise ConfigError(
            f"{text!r} is not a price", where="--stop-loss", remedy="write one such as 1,650.5"
        )
    return price
