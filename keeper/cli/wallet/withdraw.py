"""`keeper wallet withdraw`: send the keeper's funds to another address."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.quotes import amount_text
from keeper.cli.common.amounts import chain_of, parse_units
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import send, session_of
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_table
from keeper.cli.common.receiver import check_payment
from keeper.cli.wallet.claims import (
    MARGIN,
    claim_row,
    claims_of,
    collect,
    collectable,
    margin_balances,
    print_claims,
    wallet_items,
)
from keeper.common.errors import ConfigError, FlowkeeperError, LocalError, StoreError
from keeper.common.hex_input import parse_address_option
from keeper.common.units import ChainId
from keeper.guard.chain_names import unread_text
from keeper.guard.wiring import request_balance_refresh
from keeper.network.claims import ClaimKind, KeeperClaim
from keeper.node.wallet_token import NATIVE, WalletToken
from keeper.settings import config, keys
from keeper.standalone.holdings import (
    ROLE_BY_ACCOUNT_NAME,
    AccountBalances,
    account_name,
    evm_chains,
    read_holdings,
)
from keeper.standalone.withdrawal import WalletTransfer, withdrawal_call
from keeper.transactions.signing.accounts import account_of, sender_for

if TYPE_CHECKING:
    from keeper.cli.wallet.margin_parts import MarginWithdrawal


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
        raise _own_address_error(own_account)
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
        planned = plan(holdings, token, amount, own_account, has_claims=has_claims)
        collected = collected if is_everything else []
    paying = {one.holding.chain for one in planned} | {claim.chain for claim in collected}
    if recipient not in addresses.values():  # the keeper's own accounts have keys
        await check_payment(settings, recipient, paying, tokens)
    margins = [claim for claim in collected if claim.kind is ClaimKind.MARGIN]
    collected = [claim for claim in collected if claim not in margins]
    is_exact = amount.strip().lower() != "all"
    withdrawals = await _plan_parts(settings, own_keys, margins, recipient, is_exact, wait)
    due = margins if wait else [claim for one in withdrawals if (claim := one.first_claim)]
    if not yes and (due or collected or planned):
        listed = [*map(claim_row, [*due, *collected]), *(_row(it, it.units) for it in planned)]
        _confirm(listed, recipient)
    rows = [row for one in withdrawals for row in await one.request_first()]
    rows += [await collect(settings, own_keys, claim, recipient) for claim in collected]
    rows += await _send_all(settings, own_keys, planned, recipient)
    try:
        request_balance_refresh(settings)
    except StoreError as error:
        text = f"A running guard may count the withdrawn funds for some minutes: {error}"
        console(err=True).print(text, markup=False)
    if wait and withdrawals:
        from keeper.cli.wallet.margin_parts import follow

        rows += await follow(withdrawals)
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


async def _plan_parts(
    settings: config.Config,
    own_keys: keys.Keys,
    margins: Sequence[KeeperClaim],
    recipient: bytes,
    is_exact: bool,
    wait: bool,
) -> list[MarginWithdrawal]:
    if not margins:
        return []
    from keeper.cli.wallet.margin_parts import MarginWithdrawal  # loads the network's rules

    withdrawals = []
    for claim in margins:
        request = claim.request
        is_continued = request and request.recipient == recipient and request.units <= claim.units
        claim = claim if is_continued else replace(claim, request=None)
        withdrawals.append(MarginWithdrawal(settings, own_keys, claim, recipient))
        await withdrawals[-1].plan(is_exact=is_exact, wait=wait)
    return withdrawals


def _print_obstacles(
    holdings: Sequence[AccountBalances], unread: Mapping[ChainId, str], *, keeps_gas: bool = False
) -> None:
    """Name the unread chains, and the guard's funds that are still in a bridge."""
    for chain, error in unread.items():
        console(err=True).print(unread_text(chain, error), markup=False, soft_wrap=True)
    gas_note = " That gas is not withdrawn now; repeat this command afterwards." * keeps_gas
    for holding in holdings:
        if holding.incoming:
            console(err=True).print(holding.incoming_text + gas_note, markup=False)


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


def plan(
    holdings: Sequence[AccountBalances],
    token: str,
    amount: str,
    own_account: str = "",
    *,
    has_claims: bool = False,
) -> list[WalletTransfer]:
    """Return the selected transfers; an account's native token comes last, because it pays the gas.

    The gas that must still deliver a bridge transfer stays, unless `token` selects it. So does the
    recommended gas of the sending accounts while the keeper `has_claims` outside its wallets.
    `own_account` names the keeper's account that is the recipient, if it is one.

    Raises:
        ConfigError: nothing matches, or an amount does not fit exactly one balance.
    """
    selector = token.strip().lower()
    transfers = [
        WalletTransfer(holding, wallet_token, units, everything=True)
        for holding in holdings
        for wallet_token, units in (*holding.tokens, (NATIVE, holding.native))
        if units and (not selector or selector in _names(wallet_token, holding.chain))
        if selector or wallet_token is not NATIVE or not holding.incoming
    ]
    if has_claims and not selector and amount.strip().lower() == "all":
        return [transfer for transfer in map(_keeping_gas, transfers) if transfer.units > 0]
    if not transfers and own_account:
        raise _own_address_error(own_account)
    if not transfers:
        raise ConfigError(
            f"the selected accounts hold no {token or 'funds'}",
            where="keeper wallet withdraw",
            remedy="see `keeper wallet balances`; give an unlisted token by address, and the gas"
            " token as `native`",
        )
    if amount.strip().lower() == "all":
        return transfers
    if len(transfers) > 1 or not selector:
        raise ConfigError(
            "an amount needs exactly one balance of a named token",
            where="--amount",
            remedy="select it with --token, --chain and --account",
        )
    (transfer,) = transfers
    units = parse_units(amount, transfer.token.decimals, "--amount")
    if units > transfer.units:
        raise ConfigError(
            f"the balance is only {amount_text(transfer.units, transfer.token.decimals)}"
            f" {transfer.token.symbol}",
            where="--amount",
            remedy="leave the option out to withdraw all of it",
        )
    return [WalletTransfer(transfer.holding, transfer.token, units, everything=False)]


def _keeping_gas(transfer: WalletTransfer) -> WalletTransfer:
    if transfer.token is not NATIVE or transfer.holding.name == "housekeeping":
        return transfer
    kept = transfer.holding.recommended
    return replace(transfer, units=transfer.units - kept, kept_wei=kept)


def _names(token: WalletToken, chain: ChainId) -> tuple[str, str]:
    """Return the values of `--token` that select a token, in lower case."""
    other = known.native_symbol(chain) if token is NATIVE else "0x" + token.address.hex()
    return token.symbol.lower(), other.lower()


def _own_address_error(name: str) -> ConfigError:
    return ConfigError(
        f"the recipient is this keeper's own {name} account,"
        " and no other selected account has funds to send to it",
        where="TO",
        remedy="give the address of your own wallet",
    )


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
