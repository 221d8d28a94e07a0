"""`keeper wallet withdraw`: send the keeper's funds to another address."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.quotes import amount_text
from keeper.cli.common.amounts import chain_of, parse_units
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import send, session_of
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_table
from keeper.common.errors import ConfigError, FlowkeeperError, LocalError, StoreError
from keeper.common.hex_input import parse_address_option
from keeper.common.units import ChainId
from keeper.guard.chain_names import unread_text
from keeper.guard.wiring import request_balance_refresh
from keeper.node.holdings import (
    ROLE_BY_ACCOUNT_NAME,
    AccountBalances,
    WalletToken,
    account_name,
    evm_chains,
    read_holdings,
)
from keeper.node.withdrawal import NATIVE, WalletTransfer, withdrawal_call
from keeper.settings import config, keys
from keeper.transactions.accounts import account_of, sender_for


@asynchronous
async def withdraw(
    to: Annotated[str, typer.Argument(help="Address that receives the funds.")],
    chain: Annotated[str, typer.Option(help="Only on this chain: an ID or a name.")] = "",
    account: Annotated[
        str, typer.Option(help="Only this account: guard, operator or housekeeping (a spare one).")
    ] = "",
    token: Annotated[
        str, typer.Option(help="Only this token: a symbol, an address or native.")
    ] = "",
    amount: Annotated[str, typer.Option(help="How much of one balance; by default all.")] = "all",
    yes: Annotated[bool, typer.Option("--yes", help="Send without asking first.")] = False,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Withdraw funds. Without options, every account is emptied on every chain.

    The transfers are listed for confirmation first. This works in every mode, and beside a running
    keeper, which then has less to protect its accounts with.
    """
    settings, recipient = config.load(home.expanduser().resolve()), parse_address_option(to, "TO")
    chains = evm_chains(settings)
    if chain:
        chains = [chain_of(chain, chains, "--chain")]
    extra = [parse_address_option(token, "--token")] if token.lower().startswith("0x") else []
    names = [account_name(account)] if account else list(ROLE_BY_ACCOUNT_NAME)
    own_keys = keys.load_from_config(settings)
    accounts = {name: account_of(own_keys, ROLE_BY_ACCOUNT_NAME[name]) for name in names}
    own_account = next((name for name, at in accounts.items() if at == recipient), "")
    accounts.pop(own_account, None)
    if not accounts:
        raise _own_address_error(own_account)
    holdings = await read_holdings(session_of(settings), settings, accounts, chains, extra)
    unread = {holding.chain: holding.error for holding in holdings if holding.error}
    for chain_id, error in unread.items():
        console(err=True).print(unread_text(chain_id, error), markup=False, soft_wrap=True)
    # `incoming` is the µUSD that the guard's bridge transfers have not yet delivered there.
    with_incoming = [holding for holding in holdings if holding.incoming]
    for holding in with_incoming:
        gas_note = (
            "" if token else " That gas is not withdrawn now; repeat this command afterwards."
        )
        console(err=True).print(holding.incoming_text + gas_note, markup=False)
    planned = plan(holdings, token, amount, own_account)
    if any(
        recipient == wallet_token.address
        for holding in holdings
        for wallet_token, _ in holding.tokens
    ):
        raise ConfigError(f"{to} is a token contract", where="TO", remedy="give a wallet's address")
    if not yes:
        for transfer in planned:
            row = _row(transfer, transfer.units) | {
                "chain": known.chain_name(transfer.holding.chain)
            }
            console(err=True).print("  ".join(map(str, row.values())), markup=False)
        typer.confirm(f"Send this to {to_checksum_address(recipient)}?", abort=True, err=True)
    rows = await _send_all(settings, own_keys, planned, recipient)
    try:
        request_balance_refresh(settings)
    except StoreError as error:
        text = f"A running guard may count the withdrawn funds for some minutes: {error}"
        console(err=True).print(text, markup=False)
    if as_json:
        print_json(rows)
    else:
        print_table(tuple(rows[0]), [tuple(row.values()) for row in rows], "Withdrawals")
    if unread or (with_incoming and not token) or any(row["error"] for row in rows):
        raise typer.Exit(1)


def plan(
    holdings: Sequence[AccountBalances], token: str, amount: str, own_account: str = ""
) -> list[WalletTransfer]:
    """Return the selected transfers; an account's native token comes last, because it pays the gas.

    The gas that must still deliver a bridge transfer stays, unless `token` selects it.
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
