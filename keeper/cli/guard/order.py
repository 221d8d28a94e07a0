"""`keeper guard order`: sign an unwind order.

To unwind is to repay a loan by selling its own collateral. A hedge order sells collateral at any
health factor, so that the guard can reduce a long together with the short that hedges it.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.bridges.quotes import amount_text
from keeper.cli.common.amounts import parse_percent, parse_units
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import print_progress, send, whole_session_of
from keeper.cli.common.options import AMOUNT, HEALTH, PERCENT, duration_option
from keeper.cli.common.output import Home, console, print_json
from keeper.cli.guard.owner_wallet import hex_option, keeper_verdict
from keeper.common.abi import calldata
from keeper.common.errors import ConfigError, as_config_error
from keeper.common.formatting import ratio
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.guard.rescue import GuardedAccount
from keeper.guard.sale_cover import default_slippage_ppm
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.options import parse_millionths
from keeper.guard.setup.signing.page_server import ask_in_browser
from keeper.guard.setup.signing.requests import OwnerRequests, unwind_cancel_call
from keeper.guard.setup.signing.unwind_page import expiry_text, signing_page
from keeper.guard.unwind.check import quote_unwind
from keeper.guard.unwind.draft import completed, draft_file, read_draft, write_draft
from keeper.guard.unwind.order import (
    RECOMMENDED_BELOW_PPM,
    UNLIMITED,
    SignedOrder,
    UnwindOrder,
    helper_data,
    helper_of,
)
from keeper.guard.unwind.quote import UnwindQuote
from keeper.guard.unwind.signing import SigningInputs, read_signing_inputs
from keeper.settings import keys
from keeper.transactions.calls import BatchCall
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import account_of, sender_for
from keeper.transactions.signing.addresses import account_addresses
from keeper.venues.aave_v3.section import AaveSpec
from keeper.venues.close_contract import CREATE2_DEPLOYER
from keeper.venues.loans.position import Position
from keeper.venues.settings import venues_of

DEFAULT_VALID_DAYS, HEDGE_SLIPPAGE_BPS = 30, 100
_ROLES = SenderRole.URGENT, SenderRole.SETTLEMENT
"""The operator account and the guard account."""


@asynchronous
async def order(
    context: typer.Context,
    address: Annotated[str, typer.Argument(help="Address of the borrower.")],
    collateral: Annotated[str, typer.Option(help="Symbol of the collateral that may be sold.")],
    debt: Annotated[str, typer.Option(help="Symbol of the debt that it repays.")],
    venue: Annotated[str, typer.Option(help="The venue, if the account has several.")] = "",
    below: Annotated[
        str,
        typer.Option(
            metavar=HEALTH,
            help="Health factor below which collateral may be sold. `auto` is 1.10. A level below"
            " the one at which the guard sells is refused.",
        ),
    ] = "auto",
    above: Annotated[
        str, typer.Option(metavar=HEALTH, help="Health factor that a sale must not exceed.")
    ] = "1.2",
    slip: Annotated[
        str,
        typer.Option(
            "--slippage",
            metavar=PERCENT,
            help="Maximum cost above the oracle price. `auto` is three quarters of the liquidation"
            " penalty (1% to 5%), and 1% with --hedge.",
        ),
    ] = "auto",
    max_amount: Annotated[
        str,
        typer.Option(
            metavar=AMOUNT, help="Total debt that the order may repay; by default the current debt."
        ),
    ] = "",
    allow_full: Annotated[
        bool, typer.Option("--allow-full", help="Allow the whole debt to be repaid at once.")
    ] = False,
    hedge: Annotated[
        bool,
        typer.Option(
            "--hedge",
            help="For the long leg of a pair: allow sales at any health factor, and beyond the"
            " debt. Proceeds beyond the debt go to the owner's wallet.",
        ),
    ] = False,
    days: Annotated[
        int,
        duration_option("Time until it expires, in days.", minimum=1, maximum=3650, unit_s=86_400),
    ] = DEFAULT_VALID_DAYS,
    browser: Annotated[
        bool, typer.Option("--browser", help="Sign with a browser wallet, in one step.")
    ] = False,
    port: Annotated[int, typer.Option(min=1, max=65_535, help="Port of the signing page.")] = 9643,
    until: Annotated[int, typer.Option(min=0, help="The expiry, `until`, of a printed order.")] = 0,
    signature: Annotated[str, typer.Option(help="The wallet's signature of the order.")] = "",
    permit: Annotated[str, typer.Option(help="The wallet's signature of the aToken permit.")] = "",
    home: Home = Path(),
) -> None:
    """Let the guard sell an account's collateral as a last resort, within signed limits.

    With --browser, the owner signs on a local page. Otherwise the command prints the data to sign
    (eth_signTypedData_v4); repeat it with the printed --until and the signatures. The order is
    simulated before it is accepted, for which the keeper deploys its contract if that is missing.
    Except for --hedge, prefer `keeper guard add --sell`, which
    sells no more collateral than a repayment needs.
    """
    sources = {name: context.get_parameter_source(name) for name in ("below", "above")}
    explicit = [name for name, source in sources.items() if source and source.name != "DEFAULT"]
    if hedge and explicit:
        raise ConfigError(
            "a hedge order applies at any health factor",
            where=f"--{explicit[0]}",
            remedy="leave out --below and --above, or --hedge",
        )
    guard = GuardContext(home, whole_session_of)
    account = guard.account(address, venue)
    with guard.open_database() as store:
        previous = store.order(account)
    guard.validate_sends_orders([account])
    pool, position = guard.pool(account.venue), await guard.position(account)
    chain = ChainId(int(guard.venue(account.venue)["chain"]))
    # SETTLEMENT is the role of the guard account, which alone may execute the order.
    sender = account_addresses(guard.settings)[SenderRole.SETTLEMENT]
    block = guard.session.chain(chain).latest.number or 0
    inputs: SigningInputs = await _on_chain(
        guard, chain, lambda on: read_signing_inputs(on, pool, position, collateral, debt, block)
    )
    automatic = below.strip().lower() == "auto"
    unwind_order = UnwindOrder(
        account.owner,
        inputs.collateral.token,
        inputs.debt.token,
        below_ppm=RECOMMENDED_BELOW_PPM
        if automatic
        else parse_millionths(below, "--below", "1.001", "2"),
        above_ppm=parse_millionths(above, "--above", "1.01", "20"),
        slip_bps=_slippage_bps(slip, position, hedge=hedge),
        until=until or CLOCK.unix_s() + days * 86_400,
    )
    _check_levels(unwind_order, position.rule.unwind_below_ppm)
    draft = draft_file(guard.settings.home, account.owner)
    units = parse_units(max_amount, inputs.debt.decimals, "--max-amount") if max_amount else None
    terms = replace(unwind_order, allow_full=allow_full, executor=sender)
    drafted = read_draft(draft, terms.until)
    unwind_order = completed(terms, inputs, previous, drafted, max_amount=units, hedge=hedge)
    if (signature or browser) and not inputs.has_helper:
        await deploy_unwind_helper(guard, chain, pool)
        block = guard.session.chain(chain).latest.number or block
    if signature:
        signatures = hex_option(signature, "--signature"), hex_option(permit, "--permit")
    elif browser:
        with guard.open_database() as store, guard.user_errors():
            ask = OwnerRequests(guard.session.chains(), store, account.owner)
            answers = await ask_in_browser(
                signing_page(unwind_order, inputs, ask), port, print_progress, keeper_verdict
            )
        signatures = answers[-1], b"" if inputs.is_contract else answers[0]
    else:
        write_draft(draft, unwind_order)
        _print_unsigned(unwind_order, inputs)
        return
    remedy = "sign the printed data again"
    with as_config_error(ValueError, where="--signature, --permit", remedy=remedy):
        signed = inputs.signed(unwind_order, *signatures)
    specs = {spec.name: spec.parsed for spec in venues_of(guard.settings.venues, guard.where)}
    spec = specs[account.venue]
    dex, routes = (spec.dex, spec.routes) if isinstance(spec, AaveSpec) else (None, None)
    quote = await _on_chain(
        guard,
        chain,
        lambda client: quote_unwind(client, signed, position, dex, sender, routes, block),
        lambda quote: quote.reason,
    )
    _accept(guard, account, inputs, quote)
    draft.unlink(missing_ok=True)
    if previous is not None and previous.order != unwind_order:
        _report_replaced(previous, signed, chain)


def _slippage_bps(text: str, position: Position, *, hedge: bool) -> int:
    """Parse `--slippage`. A hedge order also sells on calm days, so its default is narrow."""
    if text.strip().lower() != "auto":
        return int(parse_percent(text, "--slippage", 0, 10) * 10_000)
    return HEDGE_SLIPPAGE_BPS if hedge else default_slippage_ppm(position) // 100


def _check_levels(terms: UnwindOrder, level_ppm: int) -> None:
    """Refuse an order that cannot keep the loan at the level from which the guard sells."""
    for option, is_low in (
        ("--below", terms.below_ppm < level_ppm),
        ("--above", terms.above_ppm <= level_ppm),
    ):
        if is_low:
            raise ConfigError(
                f"this is too low: in a crash, the guard must sell from {ratio(level_ppm)}",
                where=option,
                remedy="leave the option out",
            )


def _report_replaced(previous: SignedOrder, signed: SignedOrder, chain: ChainId) -> None:
    """Say that a replaced order is still valid, and how its owner can end it."""
    call, shared = unwind_cancel_call(chain, previous), previous.helper == signed.helper
    first_use = " or the new one is first used" if shared else ""
    again = " and then signs the new one again, because that cancels both" if shared else ""
    console().print(
        f"the replaced order stays valid until {expiry_text(previous.order.until)}{first_use}."
        f" To cancel it now, the owner sends 0x{call.data.hex()} to {to_checksum_address(call.to)}"
        f"{again}"
    )


async def _on_chain(
    guard: GuardContext,
    chain: ChainId,
    work: Any,
    has_gap: Callable[[Any], object] = lambda _: False,
) -> Any:
    remedy = "`keeper guard explain` shows the position"
    with as_config_error(ValueError, where=guard.where, remedy=remedy):
        return await guard.session.step(
            partial(work, guard.session.chain(chain)), has_gap, chain=chain
        )


def _approval(inputs: SigningInputs) -> dict[str, str]:
    data = calldata("approve(address,uint256)", inputs.helper, UNLIMITED)
    return {"to": to_checksum_address(inputs.a_token), "data": "0x" + data.hex()}


def _print_unsigned(unwind_order: UnwindOrder, inputs: SigningInputs) -> None:
    value = {
        "until": unwind_order.until,
        "order": inputs.order_data(unwind_order),
        "permit": inputs.permit_data(unwind_order),
    }
    if inputs.is_contract:
        value["approve"] = _approval(inputs)
        console(err=True).print(
            "note: the owner is a contract wallet. It signs `order` and sends the transaction"
            " `approve` instead of signing `permit`."
        )
    print_json(value)


def _accept(
    guard: GuardContext, account: GuardedAccount, inputs: SigningInputs, quote: UnwindQuote
) -> None:
    if quote.reason:
        approval = _approval(inputs)
        raise ConfigError(
            f"the order was not accepted: {quote.reason}",
            where=account.venue,
            remedy=f"send {approval['data']} to {approval['to']} from the wallet, and repeat this"
            if inputs.is_contract and not inputs.allowance
            else "see docs/how-to/sign-orders.md",
        )
    with guard.open_database() as store:
        store.permit(account.key)
        store.save_order(account, quote.signed)
    out, unwind_order = console(), quote.signed.order
    out.print(f"the order is valid until {expiry_text(unwind_order.until)}")
    out.print(
        f"it can {'sell collateral for' if unwind_order.max_sold else 'repay'}"
        f" {amount_text(quote.capacity, inputs.debt.decimals)} {inputs.debt.symbol} now,"
        f" at a cost of {quote.cost_ppm / 10_000:.2f} %",
        markup=False,
    )
    for warning in filter(None, (quote.warning, quote.unbound)):
        out.print(f"warning: {warning}", markup=False)
    out.print(
        f"to cancel it, the owner sends 0x{encode_call('UnwindV2', 'cancel').hex()}"
        f" to {to_checksum_address(inputs.helper)}"
    )


async def deploy_unwind_helper(guard: GuardContext, chain: ChainId, pool: bytes) -> None:
    """Deploy the `UnwindV2` that an order needs, from the account that holds more gas."""
    own_keys = keys.load_from_config(guard.settings)
    accounts = [account_of(own_keys, role) for role in _ROLES]
    operator, guards = await guard.session.read(chain, lambda client: client.balances(accounts))
    payer = sender_for(own_keys, _ROLES[guards > operator])
    address = to_checksum_address(helper_of(pool))
    print_progress(f"deploying the contract UnwindV2 at {address}; all keepers share it")
    guard.session.sender(chain, payer).waits_for_fees = False  # a crash needs the order most
    await send(guard.settings, chain, payer, [BatchCall(CREATE2_DEPLOYER, helper_data(pool))])
