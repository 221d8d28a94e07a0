"""`keeper wallet`: show balances, withdraw funds and export keys.

A keeper has three accounts. It sends from two of them (operator and guard), so that a stuck
transaction delays only one. The third (housekeeping) can hold funds from an earlier release.
"""

import json
import os
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.quotes import amount_text
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import evm_chains, session_of
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_table, print_value
from keeper.cli.common.passwords import ask_password
from keeper.cli.wallet.claims import claim_json, claims_of, print_claims
from keeper.cli.wallet.income import income
from keeper.cli.wallet.withdraw import withdraw
from keeper.common.errors import ConfigError
from keeper.common.hex_input import parse_address_option
from keeper.common.storage.files import read_password
from keeper.network.claims import KeeperClaim
from keeper.settings import config, keys
from keeper.standalone.holdings import (
    ROLE_BY_ACCOUNT_NAME,
    AccountBalances,
    account_name,
    read_holdings,
)
from keeper.transactions.signing.accounts import account_of
from keeper.transactions.signing.addresses import account_addresses
from keeper.transactions.signing.key_derivation import role_key
from keeper.venues.chain_names import unread_text

app = typer.Typer(no_args_is_help=True, help="Show, withdraw and export the keeper's own funds.")


@app.command()
@asynchronous
async def balances(
    token: Annotated[
        list[str] | None, typer.Option(help="Address of another token to look for; repeatable.")
    ] = None,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show what each account holds on each chain, and which account needs gas where.

    In a network, also show the margin account, the bond, unpaid work and transfers in flight.
    """
    settings = config.load(home.expanduser().resolve())
    extra = [parse_address_option(text, "--token") for text in token or ()]
    addresses = account_addresses(settings)
    accounts = {name: addresses[role] for name, role in ROLE_BY_ACCOUNT_NAME.items()}
    holdings = await read_holdings(
        session_of(settings), settings, accounts, evm_chains(settings), extra
    )
    claims, unread = await claims_of(settings, accounts)
    holdings = [replace(row, error=row.error or unread.get(row.chain, "")) for row in holdings]
    if as_json:
        print_json([_holding_json(holding, claims) for holding in holdings])
    else:
        _print(holdings)
        print_claims("outside the wallets", claims)
    if any(holding.error for holding in holdings):
        raise typer.Exit(1)


def _holding_json(holding: AccountBalances, claims: list[KeeperClaim]) -> dict[str, Any]:
    return {
        "account": holding.name,
        "address": to_checksum_address(holding.address),
        "chain": holding.chain,
        "native_wei": None if holding.error else holding.native,
        "tokens": [
            {
                "symbol": token.symbol,
                "address": to_checksum_address(token.address),
                "decimals": token.decimals,
                "units": units,
            }
            for token, units in holding.tokens
        ],
        # `purpose` is why the account needs gas, and `incoming` is still in a bridge to this chain.
        "gas_for": holding.purpose,
        "gas_recommended_wei": holding.recommended,
        "gas_missing_wei": holding.shortfall,
        "incoming_uusd": holding.incoming,
        "claims": [
            claim_json(claim)
            for claim in claims
            if (claim.account, claim.chain) == (holding.name, holding.chain)
        ],
        "error": holding.error,
    }


def _print(holdings: list[AccountBalances]) -> None:
    """Print the guard account, and the others where they hold or need something."""
    out = console()
    for name in ROLE_BY_ACCOUNT_NAME:
        shown = [
            holding
            for holding in holdings
            if holding.name == name
            and not holding.error
            and (name == "guard" or holding.native or holding.tokens or holding.purpose)
        ]
        if not shown:
            continue
        out.print(f"{name} account {to_checksum_address(shown[0].address)}", style="bold")
        rows = [
            (
                known.chain_name(holding.chain),
                amount_text(holding.native, 18),
                holding.tokens_text or "none",
            )
            for holding in shown
        ]
        print_table(("chain", "native token", "tokens"), rows)
        for holding in shown:
            if holding.incoming:
                out.print(holding.incoming_text, markup=False)
            if holding.shortfall:
                out.print(
                    f"Send {amount_text(holding.shortfall, 18)} of the native token to this"
                    f" account on {known.chain_name(holding.chain)}, as gas for {holding.purpose}."
                )
    for chain, error in {
        holding.chain: holding.error for holding in holdings if holding.error
    }.items():
        out.print(unread_text(chain, error), markup=False, soft_wrap=True)


app.command()(income)
app.command()(withdraw)


@app.command()
def export(
    file: Annotated[Path, typer.Argument(help="The keystore to write; it must not exist.")],
    account: Annotated[
        str,
        typer.Option(help="The keeper's account: guard, operator or housekeeping (a spare one)."),
    ] = "guard",
    password_file: Annotated[
        Path | None, typer.Option(help="File with the keystore's password; otherwise it is asked.")
    ] = None,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Write an account's key as an encrypted version 3 keystore, which wallets can import.

    The keys of the other accounts can be derived from the operator's key.
    """
    from eth_account import Account  # takes half a second to import

    settings, name = config.load(home.expanduser().resolve()), account_name(account)
    role, path = ROLE_BY_ACCOUNT_NAME[name], file.expanduser()
    if role.value in settings.signer.accounts:
        raise ConfigError(
            f"the key of the {name} account is held by the remote signer",
            where="[signer]",
            remedy="export it there",
        )
    if path.exists():
        raise ConfigError("the file exists", where=str(path), remedy="choose another name")
    own_keys = keys.load_from_config(settings)
    if password_file is None:
        prompt = "Password for the new keystore"
        password = ask_password(prompt, "give --password-file", confirm=True)
    else:
        password = read_password(password_file.expanduser())
    if not password.strip():
        raise ConfigError("the password is empty", where="the keystore", remedy="choose one")
    keystore = Account.encrypt(role_key(own_keys.operator, role), password, kdf="scrypt")
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as out:
        json.dump(keystore, out)
    value = {
        "account": name,
        "address": to_checksum_address(account_of(own_keys, role)),
        "file": path,
    }
    print_value("The key was exported", value, as_json=as_json)
