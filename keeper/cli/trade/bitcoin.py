"""`keeper trade bitcoin`: deposit and withdraw bitcoin or litecoin as collateral.

The descriptor (`line`) is the address's Bitcoin output descriptor, which `exit` needs too. `ledger`
is set only for a Bitcoin-family chain, and names it. `index` selects one of an owner's margin
accounts.
"""

from contextlib import aclosing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

import typer
from coincurve import PrivateKey

from keeper.chain.bitcoin.daemons import amount_of
from keeper.chain.bitcoin.encoding import locking_script
from keeper.chain.bitcoin.exit import ExitPath, exit_transaction, parse_descriptor
from keeper.chain.bitcoin.hub_events import EXIT_KEY_TOKEN
from keeper.chain.bitcoin.ledger import EXIT_KEY_TOPIC
from keeper.chain.bitcoin.networks import NETWORKS, BitcoinNetwork
from keeper.chain.bitcoin.transactions import Outpoint
from keeper.chain.bitcoin.vault import is_key
from keeper.chain.http import HttpRpc
from keeper.chain.rpc import RpcError
from keeper.cli.common.amounts import exact_units
from keeper.cli.common.loop import run_async
from keeper.cli.common.onchain import read_secret
from keeper.cli.common.options import chain_option
from keeper.cli.common.output import Home, Index, JsonFlag, print_json, print_rows, print_value
from keeper.cli.common.passwords import ask_password
from keeper.cli.common.trader import NetworkOptions, with_network
from keeper.common.amounts import may_have_decimal_comma
from keeper.common.crypto.encrypted_file import write_new
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.storage.files import read_text, replace_file
from keeper.contracts import encode_call
from keeper.contracts.records.vault import balance, withdraw_requests
from keeper.flows.certified_state import CertifiedState, account_id, load_state
from keeper.flows.deposits import deposit_address
from keeper.settings.keys import new_keystore
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.trader.connection.session import Connection, ContractCall

app = typer.Typer(no_args_is_help=True, help="Use coins (bitcoin or litecoin) as collateral.")

DESCRIPTORS_FILE = "trader/descriptors.txt"
SATOSHIS_PER_COIN = 10**8
P2WPKH_SCRIPT_BYTES = 22
"""A version byte, a length byte and the key's hash of 20 bytes."""
PLACEHOLDER_RECEIVER = b"\x01" * 20
WalletKey = Annotated[
    Path,
    typer.Option("--key", envvar="KEEPER_TRADER_KEY", help="The owner's keystore or key file."),
]
UtxoChain = Annotated[
    int, chain_option("The Bitcoin or Litecoin chain, if the network has several.")
]


@app.command()
def key(
    file: Annotated[Path, typer.Argument(help="The key file, which is never overwritten.")],
    show: Annotated[
        bool, typer.Option("--show", help="Show the public key of an existing file.")
    ] = False,
    as_json: JsonFlag = False,
) -> None:
    """Generate an exit key, which can withdraw without keepers, and show its public key.

    The file is an Ethereum keystore. Without a terminal, its password is the first line of input.
    """
    path = file.expanduser()
    secret = read_secret(path) if show else _new_exit_key(path)
    title = "The existing key" if show else "Keep this file and its password"
    print_value(title, {"public": PrivateKey(secret).public_key.format()[1:]}, as_json=as_json)


def _new_exit_key(path: Path) -> bytes:
    if path.exists():
        remedy = "name a new file, or add --show to see an existing key"
        raise ConfigError("cannot write the key: the file exists", where=str(path), remedy=remedy)
    remedy = "run the command in a terminal, or pipe a password into it"
    password = ask_password("Password for the exit key", remedy, confirm=True)
    if not password.strip():
        raise ConfigError("the password is empty", remedy=remedy)
    secret, keystore = new_keystore(password)
    write_new(path, keystore)
    return secret


@app.command()
@with_network
def register(
    where: NetworkOptions,
    public: Annotated[str, typer.Argument(help="The public exit key, 64 hex digits.")],
    wallet: WalletKey,
    index: Index = 0,
    as_json: JsonFlag = False,
) -> None:
    """Register an account's exit key. The first key is permanent."""
    try:
        raw = bytes.fromhex(public.strip().lower().removeprefix("0x"))
    except ValueError:
        raw = b""
    raw = raw[1:] if len(raw) == 33 else raw
    if not is_key(raw):
        raise ConfigError(
            f"{public!r} is not a public key",
            where="PUBLIC",
            remedy="`keeper trade bitcoin key` shows one",
        )
    connection = where.connect(wallet)
    if loaded := _account_state(
        where.home, connection, index, "whether the account has an exit key"
    ):
        registered = _exit_key(*loaded)
        if registered is not None and registered != raw:
            raise ConfigError(
                f"this account already has the permanent exit key 0x{registered.hex()}",
                remedy="keep that key's file; another key needs a new account with --index",
            )
    # A registration is a withdrawal request for a pseudo-token, with the key as its amount.
    key_as_amount = int.from_bytes(raw, "big")
    _request_on_hub(connection, index, EXIT_KEY_TOKEN, key_as_amount, PLACEHOLDER_RECEIVER, as_json)


@app.command()
def address(
    name: Annotated[str, typer.Argument(help="Account id (32 bytes) or owner address (20).")],
    home: Home = Path(),
    index: Index = 0,
    chain: UtxoChain = 0,
    as_json: JsonFlag = False,
) -> None:
    """Show the deposit address, and the output descriptor that `exit` takes as LINE.

    Both change with each committee, so run this before every deposit. Each descriptor is added to
    trader/descriptors.txt in the home.
    """
    state = load_state(home)
    if state.staleness_warning:
        raise ConfigError(
            f"this keeper's state is {state.age_s:,} s old, so its address may be an old or a"
            " revoked one",
            remedy="repeat this once `keeper status` shows new views",
        )
    spec = _utxo_chain(state.spec, chain)
    deposit = deposit_address(state, spec, account_id(state.spec, name, index))
    _store_descriptor(home / DESCRIPTORS_FILE, deposit.recovery_descriptor)
    value = {
        "address": deposit.address,
        "line": deposit.recovery_descriptor,
        "least": coins_text(deposit.min_deposit),
    }
    if as_json:
        print_json(value)
        return
    rows = [("address", deposit.address), ("smallest deposit", f"{value['least']} coins")]
    print_rows("Deposit address", rows)
    typer.echo(f"`keeper trade bitcoin exit` needs this descriptor. It is in {DESCRIPTORS_FILE}:")
    typer.echo(deposit.recovery_descriptor)


def _store_descriptor(path: Path, descriptor: str) -> None:
    stored = read_text(path).splitlines() if path.exists() else []
    if descriptor not in stored:
        path.parent.mkdir(mode=0o700, exist_ok=True)
        replace_file(path, "\n".join([*stored, descriptor, ""]).encode())


@app.command()
@with_network
def ask(
    where: NetworkOptions,
    amount: Annotated[str, typer.Argument(help="Coins, like 0.5.")],
    to: Annotated[str, typer.Argument(help="The receiving address (P2WPKH).")],
    wallet: WalletKey,
    index: Index = 0,
    chain: UtxoChain = 0,
    as_json: JsonFlag = False,
) -> None:
    """Request a withdrawal from the keepers. A later request replaces this one."""
    connection = where.connect(wallet)
    spec = _utxo_chain(connection.spec, chain)
    rules = NETWORKS[spec.ledger]
    locking = parse_address(rules, to)
    if len(locking) != P2WPKH_SCRIPT_BYTES:
        raise ConfigError(
            "keepers pay to addresses of a single key (P2WPKH)",
            where=to,
            remedy=f"use one that starts with {rules.prefix}1q and has {len(rules.prefix) + 40}"
            " characters",
        )
    units = parse_coins(amount)
    if units < rules.min_deposit:
        remedy = f"ask for {coins_text(rules.min_deposit)} at least"
        raise ConfigError(
            f"{amount} is too small to cover its transaction fee", where="AMOUNT", remedy=remedy
        )
    token = spec.tokens[0].address
    if loaded := _account_state(where.home, connection, index, "the account's balance"):
        state, account = loaded
        # `tables` are each chain's latest contract events in the agreed state.
        available = balance(spec, state.tables[spec.id], account, token)
        if units > available:
            raise ConfigError(
                f"the account has {coins_text(available)} coins, not {coins_text(units)}",
                where="AMOUNT",
                remedy="give coins, not satoshis, and wait until your deposits count",
            )
    _request_on_hub(connection, index, token, units, locking[2:], as_json)
    typer.echo(
        f"Requested {coins_text(units)} coins for {to.strip()}. Keepers pay from free collateral;"
        " `keeper trade account show` lists the pending decision.",
        err=True,
    )


@app.command("exit")
def exit_(
    line: Annotated[str, typer.Argument(help="The descriptor that `address` showed.")],
    to: Annotated[str, typer.Argument(help="Any segwit address.")],
    key_file: Annotated[
        Path, typer.Option("--key", help="File that `keeper trade bitcoin key` wrote.")
    ],
    daemon: Annotated[str, typer.Option(help="http://USER:PASSWORD@HOST:PORT of a full node.")],
    rate: Annotated[
        int, typer.Option(min=1, max=1_000, help="Fee rate in satoshis per vbyte.")
    ] = 10,
    dry: Annotated[bool, typer.Option(help="Show the transaction, do not send it.")] = False,
    as_json: JsonFlag = False,
) -> None:
    """Withdraw deposits that have not moved for 90 days, without the keepers."""
    try:
        exit_path = parse_descriptor(line)
        secret = read_secret(key_file)
        rules = next(
            network
            for network in NETWORKS.values()
            if to.strip().lower().startswith(network.prefix + "1")
        )
    except StopIteration:
        raise ConfigError(f"{to!r} is not an address of a known chain", where="TO") from None
    except ValueError as error:
        raise ConfigError(str(error), where="LINE") from error
    value = run_async(_exit, exit_path, secret, parse_address(rules, to), daemon, rate, dry)
    if as_json:
        print_json(value)
        return
    rows = [("transaction", value["transaction"]), ("outputs spent", value["coins"])]
    rows.append(("pays", f"{coins_text(value['units'])} coins"))
    print_rows("Not sent" if dry else "Sent", rows)
    typer.echo(value["raw"])


async def _exit(
    exit_path: ExitPath, secret: bytes, to: bytes, daemon: str, rate: int, dry: bool
) -> dict[str, Any]:
    async with aclosing(HttpRpc(daemon)) as rpc:
        descriptors = [{"desc": f"raw({exit_path.locking.hex()})"}]
        scan = await rpc.call("scantxoutset", ["start", descriptors])
        coins = [
            (Outpoint(bytes.fromhex(row["txid"])[::-1], row["vout"]), amount_of(row["amount"]))
            for row in scan["unspents"]
        ]
        if not coins:
            raise ConfigError(
                "this descriptor's address has no unspent outputs",
                where=rpc.name,
                remedy="the committee may have moved the coins: try the next saved descriptor",
            )
        try:
            transaction = exit_transaction(exit_path, coins, secret, to, rate)
        except ValueError as error:
            raise ConfigError(str(error), where="the exit transaction") from error
        if not dry:
            await _broadcast(
                rpc, transaction.encode(), max(row["height"] for row in scan["unspents"])
            )
        return {
            "transaction": transaction.txid[::-1].hex(),
            "coins": len(coins),
            "units": transaction.outputs[0].value,
            "raw": transaction.encode().hex(),
        }


async def _broadcast(rpc: HttpRpc, raw: bytes, newest: int) -> None:
    """Send an exit whose newest output is in the block at height `newest`."""
    try:
        await rpc.call("sendrawtransaction", [raw.hex()])
    except RpcError as error:
        if "non-BIP68-final" not in error.message:
            raise
        header = await rpc.call("getblockheader", [await rpc.call("getblockhash", [newest])])
        day = datetime.fromtimestamp(header["mediantime"], UTC) + timedelta(days=90)
        raise ConfigError(
            "the outputs have moved within the last 90 days",
            remedy=f"repeat this after {day:%Y-%m-%d}, or use `keeper trade bitcoin ask`",
        ) from error


def _account_state(
    home: Path, connection: Connection, index: int, purpose: str
) -> tuple[CertifiedState, bytes] | None:
    """Return the home's agreed state and the wallet's account, or warn that there is no state."""
    try:
        state = load_state(home)
        if state.spec.id != connection.spec.id:
            raise ConfigError("the home belongs to another network")
    except FlowkeeperError as error:
        typer.echo(f"warning: could not check {purpose}: {error}", err=True)
        return None
    return state, state.spec.account(connection.owner, index)


def _exit_key(state: CertifiedState, account: bytes) -> bytes | None:
    """Return the account's exit key: the registered one, or else one that it has requested."""
    for chain in state.spec.chains:
        exit_key = state.tables[chain.id].get(chain.vault, EXIT_KEY_TOPIC, account)
        if chain.ledger and exit_key is not None:
            return exit_key
    hub = state.spec.chain(state.spec.hub)
    for request in withdraw_requests(hub, state.tables[hub.id], {account}):
        if request.token == EXIT_KEY_TOKEN and is_key(key := request.amount.to_bytes(32, "big")):
            return key
    return None


def _utxo_chain(spec: NetworkSpec, chain: int) -> ChainSpec:
    matching = [
        candidate for candidate in spec.chains if candidate.ledger and chain in (0, candidate.id)
    ]
    if len(matching) != 1:
        known = ", ".join(f"{chain.id} ({chain.ledger})" for chain in spec.chains if chain.ledger)
        raise ConfigError(
            "this network has several UTXO chains"
            if matching
            else "this network has no such Bitcoin chain",
            where="--chain",
            remedy=f"choose one of {known}" if known else "",
        )
    return matching[0]


def parse_address(rules: BitcoinNetwork, text: str) -> bytes:
    """Return the locking script of an address."""
    try:
        return locking_script(rules, text)
    except ValueError as error:
        raise ConfigError(str(error), where="the address") from error


def coins_text(units: int) -> str:
    """Return base units as a decimal number of coins."""
    return f"{(Decimal(units) / SATOSHIS_PER_COIN).normalize():f}"


def parse_coins(text: str) -> int:
    """Parse an amount of coins into base units.

    Raises:
        ConfigError: it is not a positive number with at most 8 decimals.
    """
    units = exact_units(text, 8)
    if units is not None and 0 < units < 1 << 63 and not may_have_decimal_comma(text):
        return units
    raise ConfigError(
        f"{text!r} is not a valid amount", where="AMOUNT", remedy="use a number such as 0.5"
    )


def _request_on_hub(
    connection: Connection, index: int, token: bytes, amount: int, to: bytes, as_json: bool
) -> None:
    """Send a withdrawal request to the hub's vault, where keepers read requests for UTXO chains."""
    spec = connection.spec
    vault = spec.chain(spec.hub).contract("Vault")
    if vault is None or not spec.has_bitcoin_chain:
        raise ConfigError("this network does not accept bitcoin or litecoin")
    data = encode_call("Vault", "request_withdraw", index, token, amount, to)
    sent = connection.transact(spec.hub, [ContractCall(vault, data)], "send the request")
    print_value("Sent on the hub", {"transaction": sent[0]}, as_json=as_json)
