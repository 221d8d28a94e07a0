"""`keeper guard add`: find an address's loans, guard them, and set up its orders."""

from collections.abc import Mapping, Sequence
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address
from msgspec.structs import replace

from keeper.bridges.known import chain_name
from keeper.cli.common.amounts import parse_number
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import print_progress, whole_session_of
from keeper.cli.common.options import AMOUNT, amount_option, duration_option, percent_option
from keeper.cli.common.output import Home, JsonFlag, console
from keeper.cli.guard import margin, report
from keeper.cli.guard.options import (
    DEFAULT_DAILY_LIMIT,
    DEFAULT_FLOOR,
    DEFAULT_TARGET,
    Address,
    DailyLimit,
    Floor,
    Target,
    settings_of,
)
from keeper.cli.guard.owner_wallet import DEFAULT_PORT, PANEL, Browser, KeyFile, OwnerWallet, Port
from keeper.common.errors import ConfigError, LocalError, UnreachableError
from keeper.common.hex_input import parse_address_option
from keeper.common.text import printable
from keeper.common.units import ChainId, symbol
from keeper.guard.chain_names import chain_id
from keeper.guard.discovery.loans import find_loans
from keeper.guard.discovery.search import unsearched
from keeper.guard.formatting import NO_DEBT, USD, ratio, round_up
from keeper.guard.orders.model import MAX_EXECUTORS
from keeper.guard.planner import needed_limit
from keeper.guard.rescue import AUTO, GuardedAccount, GuardSettings
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext, read_status
from keeper.guard.setup.copies import read_orders, save_copies, usable_copies
from keeper.guard.setup.drafts import draft_file, forget_draft
from keeper.guard.setup.grant import grant_orders
from keeper.guard.setup.plan import AUTO_FUNDS, OPEN_FEE_PPM, OPEN_FIXED_FEE, OrderOptions
from keeper.guard.setup.renewal import (
    FOR_FUNDS,
    FOR_SALES,
    forget_revoked_options,
    kept_options,
    option_of,
    save_options,
)
from keeper.guard.setup.search import plan_orders
from keeper.guard.status import AccountStatus

ANYONE = "anyone"
_ORDERS = "Orders"
_ORDER_TERMS = ("total", "fee", "fixed_fee", "days", "executors", "publish")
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
    port: Port = DEFAULT_PORT,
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
            help="Close the loan by selling its collateral at this price, in the debt's token.",
            rich_help_panel=_ORDERS,
        ),
    ] = "",
    total: Annotated[
        int,
        amount_option(
            "Dollars that an order may use until it expires, and that the wallet approves."
            " Default: three times --max, or all of a collateral that is sold.",
            maximum=10**10,
        ),
    ] = 0,
    days: Annotated[
        int,
        duration_option("Time until orders expire.", minimum=8, maximum=3650, unit_s=86_400),
    ] = 180,
    slippage: Annotated[
        int, percent_option("A sale's largest loss against the oracle.", minimum=500, maximum=10**5)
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
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Guard an address's loans, or change their options. A running keeper applies the change.

    With --browser or --key, the owner signs orders that let the guard use funds which stay in the
    owner's wallet. With --funds, --sell or --stop-loss alone, the command prints what to sign and
    to send. New orders replace earlier ones for the same purpose, and keep the options that you do
    not give again.
    """

    def is_given(name: str) -> bool:
        source = context.get_parameter_source(name)
        return source is None or source.name != "DEFAULT"

    guard, owner = GuardContext(home, whole_session_of), parse_address_option(address, "ADDRESS")
    wallet = OwnerWallet.of(owner, browser, port, key, signatures or ())
    funds = funds or ([AUTO_FUNDS] if wallet.is_present and not (sell or stop_loss) else [])
    signs = bool(funds or sell or stop_loss)
    if stray := [name for name in (*_ORDER_TERMS, "signatures") if is_given(name) and not signs]:
        raise ConfigError(
            "this option applies to orders, and none is being signed",
            where=option_of(stray[0]),
            remedy="add --browser, --key or --funds",
        )
    terms = {
        "funds": funds, "total": total, "days": days, "slippage": slippage, "fee": fee,
        "fixed_fee": fixed_fee, "executors": executors or [], "publish": publish,
    }  # fmt: skip
    given = {name: value for name, value in terms.items() if is_given(name)}
    options_of = partial(_options, guard.address, keeper_funds or (), sell, _parse_price(stop_loss))
    options_of(terms)  # refuses a wrong option before any request
    with guard.open_database() as store:  # a full disk also ends the command before any request
        guarded = {one.key for one in store.guarded_accounts()}
    copied = read_orders(orders_file, owner) if orders_file else {}
    if venue and len(copied) == 1:  # this home has its own name for the venue
        copied = dict.fromkeys([venue], *copied.values())
    typed = {"floor": floor, "target": target, "daily_limit": daily_limit}
    limits = [value if is_given(name) else None for name, value in typed.items()]
    accounts, reports, copies = [], [], []
    for name in list(copied) or ([venue] if venue else await _find_venues(guard, owner)):
        defaults, orders = copied.get(name, (None, []))
        account, rows = await _account(
            guard, owner, name, limits, sources or (), defaults, fit_limit=signs or not venue
        )
        accounts.append(account)
        reports.append(rows)
        copies.append(usable_copies(guard, account, orders) if copied else [])
    searches = signs or keeper_funds or not (venue or copied)
    purposes = [FOR_FUNDS] * bool(funds) + [FOR_SALES] * bool(sell or stop_loss)
    if signs or copied:
        await forget_revoked_options(guard, accounts)
    with guard.open_database() as store:
        kept = kept_options(store, accounts, purposes[0], given) if signs else {}
    if kept:
        console(err=True).print(
            f"note: the new orders keep the earlier {', '.join(map(option_of, kept))}"
        )
    terms |= kept
    fitted = () if copied or is_given("daily_limit") else {one.key for one in accounts} - guarded
    plan = await plan_orders(guard, accounts, options_of(terms), fitted) if searches else None
    if plan and kept and await forget_revoked_options(guard, accounts, plan.planners[0].epochs):
        raise UnreachableError(
            "a later reading shows that the earlier orders are revoked, so no option is kept",
            remedy="repeat the command with all options that the new orders need",
        )
    planned = [planner.account for planner in plan.planners] if plan else []
    raised = {one.key: one for one in planned if one not in accounts}
    accounts = [raised.get(one.key, one) for one in accounts]
    if plan is None and (signs or keeper_funds):
        raise ConfigError(
            f"{accounts[0].venue} has no orders: they serve Aave v3, Morpho Blue and"
            " Hyperliquid's first dex",
            where="--venue",
            remedy="leave out the options for orders, and send funds to the guard's account",
        )
    guard.write_venues(print_progress)
    with guard.open_database() as store:
        for account, orders in zip(accounts, copies, strict=True):
            store.save_account(account)
            save_copies(store, account, orders)
    if plan:
        granted = [one.order for one in plan.orders]
        save = partial(save_options, guard, accounts, purposes, kept | given, granted)
        if not await grant_orders(
            guard, plan, wallet, publish=bool(terms["publish"]), on_stored=save
        ):
            return
    if signs or keeper_funds or copied:
        try:
            reports = await report.explain_accounts(guard, accounts)
        except LocalError as error:  # repeating the command would replace the new orders
            text = f"warning: the orders are stored, but their state is not known: {error.what}"
            console(err=True).print(printable(text), markup=False)
            step = "to do", f"Check the orders: keeper guard explain {address}"
            reports = [[rows[0], step] for rows in reports]
    elif plan:
        reports = await report.explain_accounts(guard, accounts) if raised else reports
        sign = f"Let the guard use the owner's funds: keeper guard add {address} --browser"
        rows = [("owner's funds", ": ".join(row)) for row in plan.funds_rows()] + [("to do", sign)]
        first_step = sum(name != "to do" for name, _ in reports[-1])
        reports[-1][first_step:first_step] = rows
    if plan and plan.orders:  # until here, an interrupted command resumes with the same orders
        forget_draft(draft_file(guard, owner), {one.account.venue for one in plan.orders})
    report.print_reports(reports, as_json=as_json)


def _options(
    keeper: bytes, keeper_funds: Sequence[str], sell: str, stop: Decimal, terms: Mapping[str, Any]
) -> OrderOptions:
    """Return the planner's options. `terms` are those that a renewal keeps, by parameter name."""
    named, anyone = _parse_executors(keeper, terms["executors"])
    anyone |= terms["publish"] and not terms["executors"]
    return OrderOptions(
        tuple(terms["funds"]), tuple(keeper_funds), terms["total"] * USD,
        OPEN_FEE_PPM * anyone if terms["fee"] is None else terms["fee"],
        OPEN_FIXED_FEE * anyone if terms["fixed_fee"] is None else terms["fixed_fee"] * USD,
        terms["slippage"], named, anyone, terms["days"], sell, stop,
    )  # fmt: skip


def parse_source(text: str) -> tuple[ChainId, bytes]:
    """Return (chain, asset) of `42161:USDC` or `arbitrum:USDC`.

    Raises:
        ConfigError: it has another form.
    """
    name, colon, asset = text.partition(":")
    chain = chain_id(name)
    if not colon or chain is None or not asset.isascii() or not 0 < len(asset) <= 32:
        raise ConfigError(
            f"{text!r} is not CHAIN:ASSET", where="--from", remedy="for example 42161:USDC"
        )
    return chain, symbol(asset)


def _parse_executors(keeper: bytes, texts: Sequence[str]) -> tuple[tuple[bytes, ...], bool]:
    """Return the named executors, this keeper first, and whether anyone else is allowed too."""
    others = [text for text in texts if text.strip().lower() != ANYONE]
    named = dict.fromkeys([keeper, *(parse_address_option(text, "--executor") for text in others)])
    if len(named) > MAX_EXECUTORS:
        raise ConfigError(
            f"an order names at most {MAX_EXECUTORS} executors, and this keeper is one of them",
            where="--executor",
            remedy=f"name fewer, or allow {ANYONE}",
        )
    return tuple(named), len(others) < len(texts)


def _parse_price(text: str) -> Decimal:
    digits = text.strip().removeprefix("$")
    price = parse_number(digits or "0")
    if price is None or (digits and price <= 0):
        raise ConfigError(
            f"{text!r} is not a price", where="--stop-loss", remedy="write one such as 1,650.5"
        )
    return price


async def _find_venues(guard: GuardContext, owner: bytes) -> list[str]:
    """Return the `--venue` of each of an owner's loans, and warn of what was not searched."""
    await guard.session.check_chain_ids()
    found = await find_loans(guard.session, guard.settings.venues, owner)
    failures = unsearched(found.failures).values()
    if not found.loans:
        places = ", ".join(map(chain_name, guard.settings.endpoints)) or "no chain"
        raise (UnreachableError if failures else ConfigError)(
            "; ".join(
                [f"no loan of {to_checksum_address(owner)} was found on {places}", *failures]
            ),
            where="ADDRESS",
            remedy="check the address (a smart wallet such as DeFi Saver's has its own) and the"
            " chains in keeper.toml, or name the venue with --venue",
        )
    for failure in failures:
        console(err=True).print(
            printable(f"warning: {failure}; a loan there is not guarded"), markup=False
        )
    return list(found.loans)


async def _account(
    guard: GuardContext,
    owner: bytes,
    venue: str,
    limits: Sequence[str | None],
    sources: Sequence[str],
    defaults: GuardSettings | None,
    *,
    fit_limit: bool,
) -> tuple[GuardedAccount, report.Rows]:
    """Return an account with its new settings, and its report. Nothing is stored.

    Args:
        guard: the home.
        owner: the account's address.
        venue: its `--venue`.
        limits: the floor, the target and the daily limit; None keeps a stored value.
        sources: the texts of `--from`.
        defaults: the settings in a copy of orders, which replace the stored ones.
        fit_limit: raise a new account's default limit, so that it allows a full rescue.
    """
    is_exchange = guard.is_exchange(venue)
    name = (
        await margin.account_venue(guard, owner, venue)
        if is_exchange
        else guard.propose_venue(venue)
    )
    with guard.open_database() as store:
        stored = {(one.owner, one.venue): one for one in store.guarded_accounts()}.get(
            (owner, name)
        )
    earlier = defaults or (stored.settings if stored else None)
    floor, target, daily_limit = limits
    settings = settings_of(
        floor, target, daily_limit, earlier or (margin.DEFAULTS if is_exchange else None)
    )
    funding_sources = stored.sources if stored else ()
    if sources:
        everything = [text.lower() for text in sources] == ["all"]
        funding_sources = () if everything else tuple(map(parse_source, sources))
        if not is_exchange:
            funding_sources = guard.bridged_sources(funding_sources)
    account = GuardedAccount(owner, name, settings, funding_sources)

    async def explain_new(running: Guard) -> report.Rows:
        def change(**settings: int) -> AccountStatus:
            nonlocal account
            account = replace(account, settings=replace(account.settings, **settings))
            running.try_settings(account)
            return read_status(running, account)

        status = read_status(running, account)
        assert status.planned is not None
        if not earlier and target is None and status.planned.state.rule.is_mostly_correlated:
            status = change(target_ppm=AUTO)
        if not earlier and daily_limit is None and fit_limit:
            assert status.planned is not None
            assert status.decision is not None
            # A rescue that starts below the trigger, or that pays fees, needs more.
            needed = round_up(needed_limit(status.planned, status.decision) * 5 // 4) * USD
            status = change(daily_limit=max(needed, account.settings.daily_limit))
        margin.check_account(status)
        _check_change(status, stored, is_exchange=is_exchange)
        return report.explanation_in(guard, running, status)

    await guard.session.check_chain_ids()
    rows = await guard.inspect(explain_new, account)
    return account, rows


def _check_change(
    status: AccountStatus, stored: GuardedAccount | None, *, is_exchange: bool
) -> None:
    """Refuse a likely mistake: a new account without debt, or a floor above its health factor."""
    assert status.planned is not None
    account, health = status.account, status.planned.state.health_ppm
    if stored is None and health >= NO_DEBT and not is_exchange:
        raise ConfigError(
            f"{to_checksum_address(account.owner)} owes nothing at {account.venue}",
            where="ADDRESS",
            remedy="check that this address borrows at this venue",
        )
    floor = account.settings.floor_ppm
    if health < floor and (stored is None or floor > stored.settings.floor_ppm):
        raise ConfigError(
            f"its health factor is {ratio(health)}, already below the floor {ratio(floor)}",
            where="--floor",
            remedy=f"choose a floor below {ratio(health)}, or repay some of its debt first",
        )
