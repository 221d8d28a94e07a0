"""`keeper bond`: put a bond at stake, add to it, leave, withdraw, claim, look at it.

join, post ────────▶ operator's key, of the home      leave, withdraw, unjail ─▶ admin's key file
claim ─────────────▶ operator's key: what reports and stepping in earned
"""

import time
from datetime import UTC, datetime
from decimal import Decimal, InvalidOperation
from pathlib import Path
from typing import Annotated, Any

import trio
import typer
from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import over
from keeper.cli.common.onchain import ask, read_secret, send
from keeper.cli.common.output import Home, JsonFlag, address_of, print_json, print_rows
from keeper.common.errors import ConfigError
from keeper.common.store import Store
from keeper.contracts import encode_call
from keeper.contracts.records.bonds import BondStatus
from keeper.settings import config, keys, network
from keeper.settings.network import NetworkSpec
from keeper.snapshot.archive import Archive
from keeper.snapshot.competition.cooldown import Cooldown, cooldown_of
from keeper.transactions.batch_sender import BatchCall
from keeper.transactions.key_derivation import lane_address
from keeper.transactions.request import SenderRole

app = typer.Typer(no_args_is_help=True, help="Bonds on the hub chain.")

AdminKey = Annotated[Path, typer.Option(help="File with the admin's private key in hex.")]
BOND = "100"
"""What a devnet's keepers put at stake."""


def wei_of(text: str, option: str = "--amount") -> int:
    """Return an amount of coin in wei.

    Raises:
        ConfigError: the text is no positive decimal number with at most 18 places.
    """
    try:
        wei = Decimal(text) * 10**18
    except InvalidOperation:
        wei = Decimal(0)
    if not wei.is_finite() or wei <= 0 or wei != wei.to_integral_value():
        raise ConfigError(f"{text!r} is no amount of coin", where=option, remedy="like 2.5")
    return int(wei)


class _Bonds:
    """The bond of one home."""

    def __init__(self, home: Path) -> None:
        self.settings = config.load(home.resolve())
        self.spec: NetworkSpec = network.load(self.settings.network_file)
        contract = self.spec.chain(self.spec.hub).contract("Bonds")
        if contract is None:
            raise ConfigError(
                "the hub has no Bonds contract", where=str(self.settings.network_file)
            )
        self.contract = contract
        self.keys = keys.load(self.settings.keys, self.settings.password())

    def send(self, secret: bytes, function: str, *args: object, value: int = 0) -> str:
        """Send one transaction and return its hash."""
        one = BatchCall(self.contract, encode_call("Bonds", function, *args), value)
        return send(self.settings, self.spec.hub, secret, [one])[0]

    def ask(self, function: str, *args: object) -> Any:
        """Return what the contract answers."""
        (value,) = ask(self.settings, self.spec.hub, self.contract, "Bonds", function, *args)
        return value

    def show(self, transaction: str, as_json: bool) -> None:
        """Print the bond as it is now."""
        keeper = self.keys.address
        amount, locked, until, no_shows, status = self.ask("stake", keeper)
        value: dict[str, Any] = {
            "keeper": to_checksum_address(keeper),
            "admin": to_checksum_address(self.ask("admin", keeper)),
            "status": BondStatus(status).name.lower(),
            "competes": BondStatus(status).stays and amount > 0,
            "bond_wei": amount,
            "locked_wei": locked,
            "claimable_wei": self.ask("claimable", keeper),
            "until": until,
            "no_shows": no_shows,
        }
        if (rest := self._rest(keeper)) is not None:
            value |= {"behind_until": rest.until, "behind_why": rest.why}
        if transaction:
            value["transaction"] = transaction
        if as_json:
            print_json(value)
            return
        for name in ("until", "behind_until"):
            if value.get(name):
                at = datetime.fromtimestamp(value[name], UTC)
                value[name] = at.isoformat(timespec="minutes")
        print_rows("Bond", value.items())

    def _rest(self, keeper: bytes) -> Cooldown | None:
        """Return what the newest final view of this home, if it has one, holds against a keeper."""
        if not self.settings.store_file.exists():
            return None
        held = Archive(Store(self.settings.store_file, read_only=True)).newest_book()
        return None if held is None else cooldown_of(self.spec, held[1], keeper, int(time.time()))


@app.command()
def join(
    admin: Annotated[str, typer.Option(help="Address that alone may leave and withdraw.")],
    amount: Annotated[str, typer.Option(help="First bond in the hub's coin, like 2.5.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Become a keeper: register the peer id and put the first bond at stake.

    The admin key must be another key than the operator's: keep it offline.
    """
    owner = to_checksum_address(address_of(admin, "--admin"))
    typer.echo(f"{owner} alone will be able to take this bond out", err=True)
    sent = join_bond(home, admin, amount)
    _Bonds(home).show(sent, as_json)


def join_bond(home: Path, admin: str, amount: str) -> str:
    """Send the joining transaction of a home and return its hash."""
    owner, value = address_of(admin, "--admin"), wei_of(amount)
    bonds = _Bonds(home)
    return bonds.send(bonds.keys.operator, "join", owner, bonds.keys.peer_id, value=value)


def fund_senders(home: Path, amount: str) -> None:
    """Top up the settlement and housekeeping accounts on every chain from the operator's account.

    An account that holds at least half of the amount is skipped, so a repeat sends nothing.
    """
    wanted, bonds = wei_of(amount, "--gas"), _Bonds(home)
    operator = bonds.keys.operator
    accounts = [
        lane_address(operator, role) for role in SenderRole if role is not SenderRole.URGENT
    ]

    async def balances(port: EvmChain) -> list[int]:
        asked = [[to_checksum_address(account), "latest"] for account in accounts]
        return [int(await port.endpoints.call("eth_getBalance", one), 16) for one in asked]

    for chain in [chain.id for chain in bonds.spec.chains if not chain.ledger]:
        held = trio.run(over, bonds.settings.endpoints[chain], chain, balances)
        sends = [
            BatchCall(account, value=wanted - balance)
            for account, balance in zip(accounts, held, strict=True)
            if 2 * balance < wanted
        ]
        if sends:
            send(bonds.settings, chain, operator, sends)


def has_bond(home: Path) -> bool:
    """Return whether the keeper of a home has joined."""
    bonds = _Bonds(home)
    return BondStatus(bonds.ask("stake", bonds.keys.address)[-1]) is not BondStatus.NONE


@app.command()
def post(
    amount: Annotated[str, typer.Option(help="To add, in the hub's coin, like 2.5.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Add to the bond."""
    value, bonds = wei_of(amount), _Bonds(home)
    bonds.show(bonds.send(bonds.keys.operator, "post", bonds.keys.address, value=value), as_json)


@app.command()
def leave(admin_key: AdminKey, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Begin to leave: the bond stays at stake for the unbonding period."""
    bonds = _Bonds(home)
    bonds.show(bonds.send(read_secret(admin_key), "leave", bonds.keys.address), as_json)


@app.command()
def withdraw(
    admin_key: AdminKey,
    to: Annotated[str, typer.Option(help="Address to pay.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Take the bond out after the unbonding period."""
    receiver, bonds = address_of(to, "--to"), _Bonds(home)
    sent = bonds.send(read_secret(admin_key), "withdraw", bonds.keys.address, receiver)
    bonds.show(sent, as_json)


@app.command()
def unjail(admin_key: AdminKey, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Leave the jail of a hub contract that knows one, after its time.

    Such a keeper competes all the same: only tasks of the hub that stand open to everybody need it.
    """
    bonds = _Bonds(home)
    bonds.show(bonds.send(read_secret(admin_key), "unjail", bonds.keys.address), as_json)


@app.command()
def claim(
    to: Annotated[str, typer.Option(help="Address to pay.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Take out what reports and stepping in for others earned."""
    receiver, bonds = address_of(to, "--to"), _Bonds(home)
    bonds.show(bonds.send(bonds.keys.operator, "claim", receiver), as_json)


@app.command()
def status(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show the bond."""
    _Bonds(home).show("", as_json)
