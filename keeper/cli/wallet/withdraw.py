"""`keeper wallet withdraw`: send the keeper's funds to another address."""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.quotes import amount_text
from keeper.cli.common.amounts import chain_of
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import evm_chains, send, session_of
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    UnusedReceiver,
    console,
    print_json,
    print_table,
)
from keeper.cli.common.receiver import check_payment
from keeper.cli.wallet.claims import (
    MARGIN,
    claim_row,
    claims_of,
    collect,
    collectable,
    margin_balances,
    plan_margins,
    print_claims,
    request_margins,
    wallet_items,
)
from keeper.common.errors import ConfigError, FlowkeeperError, LocalError, StoreError
from keeper.common.hex_input import parse_address_option
from keeper.common.units import ChainId
from keeper.network.claims import ClaimKind
from keeper.node.wallet_token import NATIVE
from keeper.settings import config, keys
from keeper.standalone.holdings import (
    ROLE_BY_ACCOUNT_NAME,
    AccountBalances,
    account_name,
    read_holdings,
)
from keeper.standalone.withdrawal import (
    WalletTransfer,
    own_address_error,
    select_transfers,
    withdrawal_call,
)
from keeper.transactions.signing.accounts import account_of, sender_for
from keeper.venues.chain_names import unread_text


@asynchronous
async def withdraw(
    to: Annotated[str, typer.Argument(help="Address that receives the funds.")],
    chain: Annotated[str, typer.Option(help="Only on this chain: an ID or a name.")] = "",
    account: Annotated[
        str, typer.Option(help="Only this account: guard, operator, housekeeping or margin.")
    ] = "",
    token: Annotated[
        str, typer.Option(help="Only this token: a symbol, an address or native.")
    ] = "",
    amount: Annotated[str, typer.Option(help="How much of one balance; by default all.")] = "all",
    yes: Annotated[bool, typer.Option("--yes", help="Send without asking first.")] = False,
    wait: Annotated[
        bool,
        typer.Option("--wait", help="Stay until the margin account is paid, part by part."),
    ] = False,
    unused_receiver: UnusedReceiver = False,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Withdraw funds. Without options, every account is emptied on every chain.

    The transfers are listed for confirmation first. This works in every mode, and beside a running
    keeper, which then has less to protect its accounts with.

    In a network, the keepers pay out the margin account once its request is final, and a large
    balance in parts. The command names what is left, keeps the gas to collect it, and then exits
    with 1.
    """
    settings, recipient = config.load(home.expanduser().resolve()), parse_address_option(to, "TO")
    chains = evm_chains(settings)
    if chain:
        chains = [chain_of(chain, chains, "--chain")]
    extra = [parse_address_option(token, "--token")] if token.lower().startswith("0x") else []
    is_margin, is_everything = account.strip().lower() == MARGIN, not (account or token)
    own_keys = keys.load_from_config(settings)
    addresses = {name: account_of(own_keys, role) for name, role in ROLE_BY_ACCOUNT_NAME.items()}
    names = [account_name(account)] if account and not is_margin else list(addresses)
    own_account = next((name for name in names if addresses[name] == recipient), "")
    accounts = {name: addresses[name] for name in names if name != own_account}
    if not accounts:
        raise own_address_error(own_account)
    holdings = await read_holdings(session_of(settings), settings, accounts, chains, extra)
    claims, unread = await claims_of(settings, addresses)
    has_claims = bool(claims or unread)
    unread |= {holding.chain: holding.error for holding in holdings if holding.error}
    _print_obstacles(holdings, unread, keeps_gas=not token)
    tokens = {item.token.address for item in (*wallet_items(holdings), *claims)}
    collected = [
        claim for claim in collectable(claims, recipient, wait=wait) if claim.chain in chains
    ]
    if is_margin:
        planned, collected = [], margin_balances(collected, token, amount)
        if not collected:
            print_claims("Not collected yet", claims, err=True)
            raise ConfigError("the margin account has no funds to request now", where="--account")
    else:
        planned = select_transfers(holdings, token, amount, own_account, has_claims=has_claims)
        collected = collected if is_everything else []
    paying = {one.holding.chain for one in planned} | {claim.chain for claim in collected}
    if recipient not in addresses.values():  # the keeper's own accounts have keys
        await check_payment(settings, recipient, paying, tokens, may_be_unused=unused_receiver)
    margins = [claim for claim in collected if claim.kind is ClaimKind.MARGIN]
    collected = [claim for claim in collected if claim not in margins]
    is_exact = amount.strip().lower() != "all"
    withdrawals = await plan_margins(
        settings, own_keys, margins, recipient, is_exact=is_exact, wait=wait
    )
    due = margins if wait else [claim for one in withdrawals if (claim := one.first_claim)]
    if not yes and (due or collected or planned):
        listed = [*map(claim_row, [*due, *collected]), *(_row(it, it.units) for it in planned)]
        _confirm(listed, recipient)
    rows = await request_margins(withdrawals, wait=False)
    rows += [await collect(settings, own_keys, claim, recipient) for claim in collected]
    rows += await _send_all(settings, own_keys, planned, recipient)
    if (settings.home / "guard.db").exists():
        _tell_the_guard(settings)
    if wait:
        rows += await request_margins(withdrawals, wait=True)
    if as_json:
        print_json(rows)
    elif rows:
        print_table(tuple(rows[0]), [tuple(row.values()) for row in rows], "Withdrawals")
    if has_claims:
        await _print_rest(settings, addresses, chains if not (token or is_margin) else [])
    is_unfinished = (has_claims and is_everything) or (
        not token and any(holding.incoming for holding in holdings)
    )
    is_unfinished |= not (wait or all(one.is_whole for one in withdrawals))
    if unread.keys() & set(chains) or is_unfinished or any(row["error"] for row in rows):
        raise typer.Exit(1)


def _tell_the_guard(settings: config.Config) -> None:
    from keeper.guard.wiring import request_balance_refresh  # most members have no guard

    try:
        request_balance_refresh(settings)
    except StoreError as error:
        text = f"A running guard may count the withdrawn funds for some minutes: {error}"
        console(err=True).print(text, markup=False)


def _print_obstacles(
    holdings: Sequence[AccountBalances], unread: Mapping[ChainId, str], *, keeps_gas: bool = False
) -> None:
    """Name the unread chains, and the guard's funds that are still in a bridge."""
    for chain, error in unread.items():
        console(err=True).print(unread_text(chain, error), markup=False, soft_wrap=True)
    gas_note = " That gas is not withdrawn now; repeat this command afterwards."
    for holding in holdings:
        if holding.incoming:
            text = holding.incoming_text + (gas_note if keeps_gas else "")
            console(err=True).print(text, markup=False)


def _confirm(rows: Sequence[dict[str, Any]], recipient: bytes) -> None:
    for row in rows:
        cells = row | {"chain": known.chain_name(row["chain"])}
        console(err=True).print("  ".join(map(str, cells.values())), markup=False)
    typer.confirm(f"Send this to {to_checksum_address(recipient)}?", abort=True, err=True)


async def _print_rest(
    settings: config.Config, accounts: Mapping[str, bytes], emptied: Sequence[ChainId]
) -> None:
    """Name the remaining claims, and what the wallets keep on the emptied chains."""
    claims, unread = await claims_of(settings, accounts)
    holdings = await read_holdings(session_of(settings), settings, accounts, emptied)
    _print_obstacles((), unread)
    print_claims("Not collected yet. Keep this home, whose keys own it:", claims, err=True)
    heading = "Left in the wallets. `--token native` also withdraws the gas that is kept:"
    print_claims(heading, wallet_items(holdings), err=True)


def _row(transfer: WalletTransfer, units: int) -> dict[str, Any]:
    return {
        "account": transfer.holding.name,
        "chain": transfer.holding.chain,
        "amount": amount_text(units, transfer.token.decimals),
        "token": transfer.token.symbol,
    }


async def _send_all(
    settings: config.Config,
    own_keys: keys.Keys,
    planned: Sequence[WalletTransfer],
    recipient: bytes,
) -> list[dict[str, Any]]:
    """Send each transfer; after a failure the account keeps its gas, and the others continue."""
    rows, failed = [], set()
    for transfer in planned:
        holding = transfer.holding
        try:
            if transfer.token is NATIVE and holding in failed:
                raise LocalError("kept as gas, because a token of this account was not withdrawn")
            prepare = partial(withdrawal_call, transfer=transfer, recipient=recipient)
            call, units = await session_of(settings).read(holding.chain, prepare)
            sender = sender_for(own_keys, ROLE_BY_ACCOUNT_NAME[holding.name])
            sent = (await send(settings, holding.chain, sender, [call]))[0] if units else ""
            rows.append(_row(transfer, units) | {"transaction": sent, "error": ""})
        except FlowkeeperError as error:
            failed.add(holding)
            rows.append(_row(transfer, 0) | {"transaction": "", "error": str(error)})
    return rows
