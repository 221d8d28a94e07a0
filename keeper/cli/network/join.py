"""`keeper network join`: add a keeper to a network or to a local devnet.

keeper network join network.json --home HOME --bond 2 --admin 0x…
    post the bond and run
keeper network join network.json --home HOME
    enrol a standalone home; send nothing
keeper network join DEVNET
    a new home, funded, bonded and running
keeper network join DEVNET --policy FILE:CLASS                        the same, with a custom policy

The admin is the only account that can withdraw the bond. `chain.ledger` is set only for a
Bitcoin-family chain.
"""

import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated

import typer
from eth_utils.address import to_checksum_address

from keeper.cli.common.exchanges import Exchanges, exchanges_section
from keeper.cli.common.keeper_api import dashboard_url
from keeper.cli.common.loop import run_async
from keeper.cli.common.onchain import read_secret, session_of
from keeper.cli.common.options import AMOUNT, was_given
from keeper.cli.common.output import print_rows
from keeper.cli.devnet.bond import parse_bond
from keeper.cli.init import Address, parse_endpoints
from keeper.cli.network import approve
from keeper.cli.network.bond import (
    check_funds,
    check_posted,
    ether_text,
    fund_settlement,
    has_bond,
    join_bond,
    parse_wei,
)
from keeper.cli.run import log_threshold, run
from keeper.common.crypto.encrypted_file import TEST_KDF_COST, write_new
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.devnet import control, playground
from keeper.devnet.chains import free_port
from keeper.devnet.launch import LIGHT_CLIENTS, PASSWORD
from keeper.devnet.newcomer import fund_newcomer, usual_bond_wei
from keeper.devnet.nodes.litecoind import CHAIN
from keeper.devnet.protocols.lending import VENUES
from keeper.devnet.services.book_server import books_section
from keeper.node import supervisor
from keeper.node.doctor import home as home_checks
from keeper.node.doctor.finding import Grade
from keeper.settings import config, network
from keeper.settings import home as home_folder
from keeper.settings.keys import address_of, load
from p2p.transport.multiaddrs import public_address
from policies.sandbox import discovery

app = typer.Typer()

ADMIN_KEY = "admin.key"
MIN_MEMBERS_FOR_SEAT = 3
"""A new committee must tolerate a faulty newcomer, which takes four seats."""


@app.command()
def join(
    context: typer.Context,
    folder: Annotated[
        Path,
        typer.Argument(help="Directory of `keeper devnet up --keep`, or a network.json."),
    ],
    name: Annotated[
        str, typer.Option(help="On a devnet: the name of the new home in its directory.")
    ] = "joiner",
    existing_home: Annotated[
        Path | None, typer.Option("--home", help="Home of the keeper that joins a network.")
    ] = None,
    rpc: Annotated[
        list[str] | None,
        typer.Option(
            help="CHAIN=URL for a chain that the home lacks, or to replace a devnet's endpoint."
        ),
    ] = None,
    p2p_port: Annotated[int, typer.Option(help="TCP port for other keepers.")] = 4001,
    address: Address = "",
    bootstrap: Annotated[
        list[str] | None, typer.Option(help="Multiaddr of a bootstrap peer; repeatable.")
    ] = None,
    bond: Annotated[
        str,
        typer.Option(
            metavar=AMOUNT,
            help="Bond in the hub's native token, like 2.5: post it, then run."
            " On a devnet, the default is its own --bond, or 100.",
        ),
    ] = "",
    admin: Annotated[
        str, typer.Option(help="With --bond: the only address that may leave and withdraw.")
    ] = "",
    gas: Annotated[
        str,
        typer.Option(
            metavar=AMOUNT,
            help="With --bond: native tokens for the gas of the keeper's settlement account on"
            " each chain, like 0.05.",
        ),
    ] = "",
    policy: Annotated[
        list[str] | None,
        typer.Option(
            help="On a devnet: check this policy (NAME or FILE:CLASS) and run it live. A routing"
            " policy gets the built-in filler, unless you name one."
        ),
    ] = None,
    exchanges: Exchanges = None,
    log_level: Annotated[str, typer.Option(help="debug, info, warning or error.")] = "info",
) -> None:
    """Post a bond and run the keeper, in a network (--home) or in a local devnet.

    The keeper bids as soon as its bond is final. It can enter the committee in a later
    epoch. Stop it with Ctrl-C. The command can be repeated: it posts the bond only once.

    With --home and without --bond, a standalone home is enrolled in the network and nothing is
    sent.
    """
    is_devnet = existing_home is None and folder.is_dir()
    if (admin or gas or (bond and not is_devnet)) and not (bond and admin and existing_home):
        raise ConfigError(
            "--bond, --admin and --home are needed together, and --gas needs all three",
            remedy="keeper network join network.json --home HOME --bond 2 --admin ADDRESS",
        )
    if policy and existing_home is not None:
        raise ConfigError(
            "--policy skips shadow and dry mode, so it is for devnets only",
            remedy="keeper policy promote POLICY --home HOME",
        )
    if exchanges is not None and (
        existing_home is None or not config.load(existing_home.expanduser()).standalone
    ):
        raise ConfigError(
            "--exchanges is for a standalone home that joins a network",
            remedy="name them under [quotes] in keeper.toml; a devnet has exchanges of its own",
        )
    log_threshold(log_level)  # refuse a mistake before anything is sent
    chains, peers = parse_endpoints(rpc or []), tuple(map(str.strip, bootstrap or ()))
    if existing_home is not None:
        home = existing_home.expanduser().resolve()
        descriptor = folder / "network.json" if folder.is_dir() else folder
        if not bond or not config.load(home).network_file.exists():
            home_folder.join_network(
                home,
                descriptor,
                chains,
                p2p_port=p2p_port,
                bootstrap=peers,
                address=address,
                sections=exchanges_section(exchanges, descriptor),
            )
        else:
            _check_repeated_options(home, chains, peers, address, p2p_port)
        if bond:
            run_async(_post_bond, home, descriptor, bond, admin, gas)
            run(home=home, log_level=log_level)
            return
        step = f"keeper network join {folder} --home {home} --bond AMOUNT --admin ADDRESS"
        print_rows("This keeper is in a network now", [("home", home), ("next", step)])
        return
    if not folder.is_dir():
        raise ConfigError(
            "joining a network requires a home",
            where=str(folder),
            remedy="name it: --home HOME; `keeper init --network` makes a new one",
        )
    running = control.read(folder)
    running.refuse_if_standalone("keeper network join")
    running.require_keepers()
    bond_wei = parse_bond(bond) if bond else None
    home = folder / name
    if (home / "keeper.toml").exists():
        if chains or peers or address:
            _check_repeated_options(home, chains, peers, address, p2p_port)
    else:
        port = p2p_port if was_given(context, "p2p_port") else free_port()
        _create_devnet_home(running, home, port, chains, peers, address)
    for policy_name in policy or ():
        _set_live(home, policy_name)
    kinds = config.load(home).policies
    if policy and "routing" in kinds and "filling" not in kinds:  # as in the policy's backtest
        _set_live(home, "filling")
    run_async(_post_devnet_bond, running, home, bond_wei)
    if len(running.keepers) < MIN_MEMBERS_FOR_SEAT:
        typer.echo(
            "This keeper bids, but gets no seat: a committee of fewer than"
            f" {MIN_MEMBERS_FOR_SEAT} cannot safely take a newcomer.",
            err=True,
        )
    http = config.load(home).http
    page = dashboard_url(http.host, http.port)
    typer.echo(f"dashboard of {name}: {page}\nwatch the network: {page}network", err=True)
    # `quick_keys` selects weak, fast key encryption, which is for devnets only.
    run(home=home, log_level=log_level, log_plain=log_level.lower() != "debug", quick_keys=True)


def _check_repeated_options(
    home: Path,
    endpoints: Mapping[ChainId, tuple[str, ...]],
    bootstrap: tuple[str, ...],
    address: str,
    p2p_port: int,
) -> None:
    """Refuse options that differ from the settings of a home that is already in a network."""
    settings = config.load(home)
    matches = {
        "--rpc": all(
            set(urls) <= set(settings.endpoints.get(chain, ())) for chain, urls in endpoints.items()
        ),
        "--bootstrap": set(bootstrap) <= set(settings.p2p.bootstrap),
        "--address": not address or public_address(address, p2p_port) in settings.p2p.announce,
    }
    if different := [option for option, same in matches.items() if not same]:
        raise ConfigError(
            f"this home is already in a network, with another {' and '.join(different)}",
            where=str(home / "keeper.toml"),
            remedy="leave the option out, and change the setting in the file",
        )


def _devnet_admin(home: Path) -> bytes:
    """Return the address of a devnet bond's admin, and create its key file if there is none."""
    path = home / ADMIN_KEY
    if not path.exists():
        write_new(path, f"{secrets.token_hex(32)}\n".encode())
    return address_of(read_secret(path))


def _set_live(home: Path, policy: str) -> None:
    """Check a policy, and make it the home's live policy of its kind."""
    from keeper.cli.policy.app import failed_check  # loads the backtester
    from keeper.cli.policy.options import user_errors
    from keeper.settings.promotion import promote_home

    with user_errors():
        name = discovery.absolute_name(policy)
        kind = discovery.describe(discovery.spec_of(name).target)["kind"]
        if failure := failed_check(name, home, kind):
            raise ConfigError(
                f"{policy} does not pass its checks: {failure}",
                where="--policy",
                remedy=f"keeper policy check {policy}",
            )
        for mode in ("shadow", "dry", "live"):  # decide only, also simulate, also send
            promote_home(home, kind, name, mode, lambda: "")
    typer.echo(f"{policy} is the live {kind} policy of {home}", err=True)


def _check_can_start(settings: config.Config) -> None:
    """Refuse a home whose keeper could not start, because a bond takes weeks to withdraw."""
    with supervisor.locked(settings.home):
        findings = [
            *home_checks.ports(settings, running=False),
            home_checks.database(settings),
            home_checks.policies(settings),
        ]
    for finding in findings:
        if finding.grade is Grade.FAILURE:
            raise ConfigError(
                f"no bond was posted, because the keeper could not start: {finding.message}",
                remedy=finding.remedy,
            )


async def _post_devnet_bond(running: control.Control, home: Path, bond_wei: int | None) -> None:
    if not await has_bond(home):  # an earlier attempt may have stopped before bonding
        keys = load(home / "keys", PASSWORD)
        bonded = to_checksum_address(keys.address)
        typer.echo("the devnet's members run `keeper network approve member`", err=True)
        for member_home in running.homes():
            approve.member(bonded, home=member_home)
        admin_address = _devnet_admin(home)
        bond_wei = bond_wei or usual_bond_wei(running)
        await fund_newcomer(running, keys.operator, admin_address, bond_wei)
        await join_bond(home, to_checksum_address(admin_address), ether_text(bond_wei))
        typer.echo(f"{bonded} is bonded; the admin's key is in {home / ADMIN_KEY}", err=True)
    elif bond_wei:
        await check_posted(home, to_checksum_address(_devnet_admin(home)), ether_text(bond_wei))


async def _post_bond(home: Path, descriptor: Path, bond: str, admin: str, gas: str) -> None:
    """Post the bond unless there is one, and fund the settlement account."""
    settings = config.load(home)
    spec = network.load(settings.network_file)
    if spec.id != network.load(descriptor).id:
        raise ConfigError(
            f"this home belongs to another network than {descriptor}",
            where=str(settings.network_file),
            remedy="make a home for that network: keeper init --network",
        )
    parse_wei(bond, "--bond")  # refuse a mistake before anything is sent
    if gas:
        parse_wei(gas, "--gas")
    await session_of(settings).check_chain_ids(
        chain.id for chain in spec.chains if not chain.ledger
    )
    if await has_bond(home):
        await check_posted(home, admin, bond)
    else:
        _check_can_start(settings)
        if gas:
            await check_funds(home, bond, gas)
        await join_bond(home, admin, bond)
        typer.echo(f"The bond of {bond} is posted. Only {admin} can withdraw it.", err=True)
    if gas:
        await fund_settlement(home, gas)


def _create_devnet_home(
    running: control.Control,
    home: Path,
    p2p_port: int,
    endpoints: Mapping[ChainId, tuple[str, ...]],
    bootstrap: tuple[str, ...],
    address: str,
) -> None:
    """Create a home. The given endpoints and bootstrap peers replace the devnet's own."""
    # `running.coins` are the URLs of the Litecoin daemons, and `CHAIN` is their chain's id.
    defaults: dict[ChainId, tuple[str, ...]] = {
        ChainId(int(chain)): (url,) for chain, url in running.chains.items()
    } | ({CHAIN: running.coins} if running.coins else {})
    if unknown := sorted(endpoints.keys() - defaults.keys()):
        raise ConfigError(
            f"this devnet has no chain {unknown[0]}",
            where="--rpc",
            remedy=f"its chains are {', '.join(map(str, defaults))}",
        )
    # These files hold the bridge, venue and light client settings of all keepers of the devnet.
    shared = [running.folder / name for name in (playground.BRIDGES, VENUES, LIGHT_CLIENTS)]
    home_folder.create(
        home,
        running.folder / "network.json",
        {**defaults, **endpoints},
        PASSWORD,
        mode="live",
        p2p_port=p2p_port,
        http_port=free_port(),
        bootstrap=bootstrap or (running.keepers[0]["address"],),
        address=address,
        password_file=running.folder / "password",
        work=TEST_KDF_COST,
        sections="".join(path.read_text() for path in shared if path.exists())
        + books_section(running.folder),
    )
