"""`keeper network bond`: post, increase, withdraw and inspect a keeper's bond.

`join`, `post` and `claim` use the home's operator key. `leave`, `withdraw` and `unjail` need the
admin's key file.

The operator key is the keeper's hot key, and the admin is a separate, offline key that alone can
withdraw the bond. `chain.ledger` is set only for a Bitcoin-family chain, where a keeper needs no
gas.
"""

from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.cli.common.amounts import exact_units
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import call_view, print_progress, read_secret, send, session_of
from keeper.cli.common.output import Home, JsonFlag, UnusedReceiver, print_json, print_rows
from keeper.cli.common.receiver import check_payment
from keeper.cli.network.bond_locks import find_locks
from keeper.common.amounts import may_have_decimal_comma
from keeper.common.errors import ConfigError, LocalError
from keeper.common.formatting import utc_time
from keeper.common.hex_input import parse_address_option, read_bytes
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.bonds import BondStatus
from keeper.node.earlier_home import clear_imported
from keeper.settings import config, keys, network
from keeper.settings.network import NetworkSpec
from keeper.snapshot.archive import Archive
from keeper.snapshot.committee.rotation import rotation_in
from keeper.snapshot.competition.cooldown import Cooldown, cooldown_of
from keeper.snapshot.state import SnapshotState
from keeper.transactions.calls import BatchCall
from keeper.transactions.request import SenderRole
from keeper.transactions.sessions.session_sender import WouldRevert
from keeper.transactions.signing.key_derivation import role_address

app = typer.Typer(no_args_is_help=True, help="Manage a keeper's bond on the hub chain.")

AdminKey = Annotated[Path, typer.Option(help="File with the admin's private key in hex.")]
KEEP_RUNNING = (
    "This keeper is still in the committee, which needs its votes until a successor takes over."
    " Keep it running until `keeper status` no longer shows the phase `member`, or until all"
    " members end the network."
)
SELECTED = (
    "This keeper is selected for the next committee, and gets that seat although it leaves. Keep it"
    " running until `keeper status` shows neither that wait nor the phase `member`."
)


def parse_wei(text: str, option: str = "--amount") -> int:
    """Parse an amount of the native token into wei.

    Raises:
        ConfigError: the text is not a positive decimal number with at most 18 places.
    """
    wei = exact_units(text, 18)
    if wei is None or wei <= 0 or may_have_decimal_comma(text):
        raise ConfigError(
            f"{text!r} is not a valid amount",
            where=option,
            remedy="use a positive number such as 2.5",
        )
    return wei


def ether_text(wei: int) -> str:
    """Return an amount of the native token as the options take it."""
    return f"{Decimal(wei) / 10**18:f}"


class _Bonds:
    """The Bonds contract, accessed with one home's settings and keys."""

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
        self.settlement = role_address(self.keys.operator, SenderRole.SETTLEMENT)

    async def send(self, secret: bytes, function: str, *args: object, value: int = 0) -> str:
        """Send one transaction and return its hash."""
        call = BatchCall(self.contract, encode_call("Bonds", function, *args), value)
        return (await send(self.settings, self.spec.hub, secret, [call]))[0]

    async def read(self, function: str, *args: object) -> Any:
        """Call a view function of the contract."""
        (value,) = await call_view(
            self.settings, self.spec.hub, self.contract, "Bonds", function, *args
        )
        return value

    async def existing(self) -> tuple[int, BondStatus]:
        """Return the time at which the bond's unbonding or jail period ends, and its status.

        Raises:
            ConfigError: the keeper has no bond.
        """
        amount, _, until, _, status = await self.read("stake", self.keys.address)
        # A tombstoned keeper is banned permanently for signing conflicting messages.
        if status == BondStatus.NONE or (status == BondStatus.TOMBSTONED and not amount):
            raise ConfigError(
                "this keeper has no bond: it is already withdrawn or slashed, or was never posted",
                remedy="see `keeper network bond status`",
            )
        return until, BondStatus(status)

    async def withdraw(self, admin: bytes, receiver: bytes, tasks: list[bytes]) -> str:
        """Withdraw the bond, and release its locks if only they prevent that."""
        try:
            return await self.send(admin, "withdraw", self.keys.address, receiver)
        except WouldRevert as error:
            if "bonds: locked" not in error.reason:
                raise
        await self._unlock(admin, tasks)
        return await self.send(admin, "withdraw", self.keys.address, receiver)

    async def _unlock(self, secret: bytes, tasks: list[bytes]) -> None:
        """Release the locks of these tasks and of all that the hub's transactions show.

        Raises:
            LocalError: the task of a lock was not found.
        """
        hub, keeper = self.spec.chain(self.spec.hub), self.keys.address
        _, locked, *_ = await self.read("stake", keeper)
        print_progress(f"{ether_text(locked)} of the bond is locked for awards; searching for them")
        search = partial(
            find_locks, contract=self.contract, keeper=keeper, first=hub.start_block, known=tasks
        )
        locks = await session_of(self.settings).read(hub.id, search)
        for task in locks.amounts:
            await self.send(secret, "unlock", task)
        if (left := locked - sum(locks.amounts.values())) > 0:
            raise LocalError(
                f"{ether_text(left)} of the bond is locked for an award whose task was not found",
                where=", ".join(f"transaction 0x{one.hex()}" for one in locks.transactions[:5]),
                remedy="a block explorer shows `award.task` in the call of `Bonds.lock`;"
                " give it with --unlock TASK",
            )

    async def show(self, transaction: str, as_json: bool) -> None:
        """Print the current state of the bond."""
        keeper = self.keys.address
        amount, locked, until, no_shows, status = await self.read("stake", keeper)
        value: dict[str, Any] = {
            "keeper": to_checksum_address(keeper),
            "admin": to_checksum_address(await self.read("admin", keeper)),
            "status": BondStatus(status).name.lower(),
            "competes": BondStatus(status).can_compete and amount > 0,
            "bond_wei": amount,
            "locked_wei": locked,
            "claimable_wei": await self.read("claimable", keeper),
            "until": until,
            "no_shows": no_shows,
        }
        if (cooldown := self._cooldown(keeper)) is not None:  # its bids rank behind all others
            value |= {"behind_until": cooldown.until, "behind_why": cooldown.reason}
        if transaction:
            value["transaction"] = transaction
        if as_json:
            print_json(value)
            return
        rows: list[tuple[str, object]] = []
        for name, item in value.items():
            if name.endswith("_wei"):
                rows.append((name.removesuffix("_wei"), ether_text(item)))
            elif name.endswith("until"):
                rows += [(name.replace("_", " "), utc_time(item))] if item else []
            elif name == "competes":
                rows.append(("may bid in auctions", "yes" if item else "no"))
            elif name == "no_shows":
                rows.append(("missed awards", item))
            else:
                rows.append((name.replace("_", " "), item))
        print_rows("Bond, in the hub's native token", rows)

    async def warn_if_needed(self) -> None:
        """Say that the keeper must keep running if it has a seat, or is selected for one."""
        if await self.has_seat():
            typer.echo(KEEP_RUNNING, err=True)
            return
        state = self._agreed_state()
        rotation = rotation_in(state.rules) if state else None
        if rotation and any(one.address == self.keys.address for one in rotation.selected):
            typer.echo(SELECTED, err=True)

    async def has_seat(self) -> bool:
        """Return whether the keeper is in the hub's current committee."""
        committee = self.spec.chain(self.spec.hub).contract("Committee") or b""
        read = partial(call_view, self.settings, self.spec.hub, committee, "Committee")
        (epoch,) = await read("current")
        return bool((await read("is_member", epoch, self.keys.address))[0])

    def _cooldown(self, keeper: bytes) -> Cooldown | None:
        """Return the period in which a keeper's bids rank last, as of the latest finalized view."""
        state = self._agreed_state()
        return None if state is None else cooldown_of(self.spec, state, keeper, CLOCK.unix_s())

    def _agreed_state(self) -> SnapshotState | None:
        if not self.settings.store_file.exists():
            return None
        newest = Archive(Store(self.settings.store_file, read_only=True)).newest_state()
        return None if newest is None else newest[1]


@app.command("register")
@asynchronous
async def join(
    admin: Annotated[str, typer.Option(help="The only address that may leave and withdraw.")],
    amount: Annotated[str, typer.Option(help="First bond in the hub's native token, such as 2.5.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Register as a keeper with this home's peer id, and post the first bond.

    The admin key must differ from the operator key. Keep it offline.
    """
    owner = to_checksum_address(parse_address_option(admin, "--admin"))
    typer.echo(f"Only {owner} will be able to withdraw this bond", err=True)
    sent = await join_bond(home, admin, amount)
    await _Bonds(home).show(sent, as_json)


async def join_bond(home: Path, admin: str, amount: str) -> str:
    """Send a home's `join` transaction and return its hash."""
    owner, value = parse_address_option(admin, "--admin"), parse_wei(amount)
    bonds = _Bonds(home)
    minimum, *_ = await call_view(
        bonds.settings, bonds.spec.hub, bonds.contract, "Bonds", "parameters"
    )
    if value < minimum:
        raise ConfigError(
            f"the bond of {amount} is below the minimum of {ether_text(minimum)}",
            remedy="post at least that much of the hub's native token",
        )
    had_seat = await bonds.has_seat()  # a seat can outlast a withdrawn bond
    sent = await bonds.send(bonds.keys.operator, "join", owner, bonds.keys.peer_id, value=value)
    if not had_seat:
        clear_imported(bonds.settings.keys)
    return sent


async def _balance(bonds: _Bonds, chain: ChainId, account: bytes) -> int:
    async def read(client: EvmChain) -> int:
        params = [to_checksum_address(account), "latest"]
        return int(await client.endpoints.call("eth_getBalance", params), 16)

    return await session_of(bonds.settings).read(chain, read)


async def _top_up_wei(bonds: _Bonds, chain: ChainId, target_wei: int) -> int:
    """Return what the settlement account lacks of the target, or 0 if it holds half of that."""
    balance = await _balance(bonds, chain, bonds.settlement)
    return target_wei - balance if 2 * balance < target_wei else 0


async def check_funds(home: Path, bond: str, gas: str) -> None:
    """Check that the operator's account covers the bond and the top-ups of `fund_settlement`.

    Raises:
        ConfigError: it holds too little on a chain.
    """
    bond_wei, target_wei, bonds = parse_wei(bond, "--bond"), parse_wei(gas, "--gas"), _Bonds(home)
    for chain in [chain.id for chain in bonds.spec.chains if not chain.ledger]:
        needed = await _top_up_wei(bonds, chain, target_wei)
        needed += bond_wei if chain == bonds.spec.hub else 0
        held = await _balance(bonds, chain, bonds.keys.address)
        if needed and held <= needed:
            raise ConfigError(
                f"joining needs {ether_text(needed)} plus fees on chain {chain}, and the account"
                f" holds {ether_text(held)}",
                remedy="send more of the native token to "
                + to_checksum_address(bonds.keys.address),
            )


async def fund_settlement(home: Path, amount: str) -> None:
    """Top up the settlement account on every chain from the operator's account.

    It sends all of the keeper's transactions that are not urgent. A chain on which it holds at
    least half of the amount is skipped, so a repeat sends nothing.
    """
    target_wei, bonds = parse_wei(amount, "--gas"), _Bonds(home)
    for chain in [chain.id for chain in bonds.spec.chains if not chain.ledger]:
        if value := await _top_up_wei(bonds, chain, target_wei):
            top_up = BatchCall(bonds.settlement, value=value)
            await send(bonds.settings, chain, bonds.keys.operator, [top_up])


async def check_posted(home: Path, admin: str, amount: str) -> None:
    """Compare an existing bond with the options of a repeated `keeper network join`.

    Raises:
        ConfigError: the bond has another admin, which cannot be changed.
    """
    bonds = _Bonds(home)
    actual = to_checksum_address(await bonds.read("admin", bonds.keys.address))
    if actual != to_checksum_address(parse_address_option(admin, "--admin")):
        raise ConfigError(
            f"this keeper already has a bond, and its admin is {actual}, not {admin}",
            where="--admin",
            remedy=f"give that address, or start the keeper with `keeper run --home {home}`",
        )
    posted = (await bonds.read("stake", bonds.keys.address))[0]
    if posted != parse_wei(amount, "--bond"):
        notice = f"This keeper already has a bond of {ether_text(posted)}"
        typer.echo(
            f"{notice}, so --bond is ignored. `keeper network bond post` adds to it.", err=True
        )


async def has_bond(home: Path) -> bool:
    """Return whether the keeper of a home has joined."""
    bonds = _Bonds(home)
    return BondStatus((await bonds.read("stake", bonds.keys.address))[-1]) is not BondStatus.NONE


@app.command()
@asynchronous
async def post(
    amount: Annotated[str, typer.Option(help="Amount in the hub's native token, such as 2.5.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Add to the bond."""
    value, bonds = parse_wei(amount), _Bonds(home)
    await bonds.show(
        await bonds.send(bonds.keys.operator, "post", bonds.keys.address, value=value), as_json
    )


@app.command()
@asynchronous
async def leave(admin_key: AdminKey, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Start unbonding. The bond can still be slashed during the unbonding period."""
    bonds = _Bonds(home)
    until, status = await bonds.existing()
    if status == BondStatus.LEAVING:
        raise ConfigError(
            "this bond is already unbonding",
            remedy=f"keeper network bond withdraw, from {utc_time(until)}",
        )
    await bonds.show(await bonds.send(read_secret(admin_key), "leave", bonds.keys.address), as_json)
    await bonds.warn_if_needed()


@app.command()
@asynchronous
async def withdraw(
    admin_key: AdminKey,
    to: Annotated[str, typer.Option(help="Address to pay.")],
    unused_receiver: UnusedReceiver = False,
    home: Home = Path(),
    as_json: JsonFlag = False,
    unlock: Annotated[
        list[str] | None,
        typer.Option(metavar="TASK", help="Also release this lock, if the command cannot find it."),
    ] = None,
) -> None:
    """Withdraw the bond after the unbonding period."""
    try:
        tasks = [read_bytes(task, 32) for task in unlock or ()]
    except ValueError as error:
        raise ConfigError(str(error), where="--unlock") from error
    receiver, bonds = parse_address_option(to, "--to"), _Bonds(home)
    until, status = await bonds.existing()
    if status.can_compete:
        raise ConfigError("this bond is not unbonding", remedy="keeper network bond leave")
    await check_payment(bonds.settings, receiver, [bonds.spec.hub], may_be_unused=unused_receiver)
    try:
        sent = await bonds.withdraw(read_secret(admin_key), receiver, tasks)
    except WouldRevert as error:
        if "bonds: still unbonding" not in error.reason:  # the contract's revert reason
            raise
        raise LocalError(
            f"the bond is unbonding until {utc_time(until)}", remedy="repeat the command after that"
        ) from error
    await bonds.show(sent, as_json)
    await bonds.warn_if_needed()


@app.command()
@asynchronous
async def unjail(admin_key: AdminKey, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """End the jail that three penalties caused, once its time has passed.

    The hub jails a keeper after three penalties, such as for awards that it did not execute. A
    jailed keeper can still bid. It needs this only for hub tasks that are open to all keepers.
    """
    bonds = _Bonds(home)
    await bonds.existing()
    await bonds.show(
        await bonds.send(read_secret(admin_key), "unjail", bonds.keys.address), as_json
    )


@app.command()
@asynchronous
async def claim(
    to: Annotated[str, typer.Option(help="Address to pay.")],
    unused_receiver: UnusedReceiver = False,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Claim the rewards for reporting faults and for taking over other keepers' tasks."""
    receiver, bonds = parse_address_option(to, "--to"), _Bonds(home)
    await check_payment(bonds.settings, receiver, [bonds.spec.hub], may_be_unused=unused_receiver)
    await bonds.show(await bonds.send(bonds.keys.operator, "claim", receiver), as_json)


@app.command()
@asynchronous
async def status(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show the bond."""
    await _Bonds(home).show("", as_json)
