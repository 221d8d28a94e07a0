"""`keeper init`: create a home with a commented configuration and encrypted keys.

In the JSON output, `lanes` are the keeper's sending accounts. Each role has its own, so that a
stuck transaction delays only that role. The guard sends from the settlement account.
"""

import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.cli.common.amounts import known_chain
from keeper.cli.common.exchanges import Exchanges, exchanges_section
from keeper.cli.common.loop import run_async
from keeper.cli.common.onchain import new_session, read_secret
from keeper.cli.common.output import MODE_HELP, JsonFlag, print_json, print_rows
from keeper.cli.common.passwords import ask_password
from keeper.common import endpoint_url
from keeper.common.crypto.encrypted_file import PRODUCTION_KDF_COST, TEST_KDF_COST
from keeper.common.errors import ConfigError
from keeper.common.storage.files import read_password
from keeper.common.units import ChainId
from keeper.node.earlier_home import mark_imported
from keeper.settings import config, network
from keeper.settings import home as home_folder
from keeper.settings.config import configured_password
from keeper.settings.encryption_key import remember_public_key
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.addresses import remember_addresses
from keeper.transactions.signing.key_derivation import role_address
from keeper.venues.chain_names import chain_id, chain_names
from p2p.identity import peer_id_text

app = typer.Typer()

Address = Annotated[
    str,
    typer.Option(
        help="Public DNS name or IP address of this machine or its router, with an optional "
        ":PORT. Without it, only keepers on this machine can connect."
    ),
]

_URL = re.compile(r"(?:https?|wss?)://|/")
_URL_SEPARATOR = re.compile(rf",\s*(?={_URL.pattern})")
"""Separates two URLs, each of which may contain a comma."""


def parse_endpoints(values: list[str]) -> dict[ChainId, tuple[str, ...]]:
    """Parse `CHAIN=URL[,URL…]` values into endpoints per chain.

    Raises:
        ConfigError: a value has another form, or a URL is malformed.
    """
    endpoints: dict[ChainId, tuple[str, ...]] = {}
    for value in values:
        name, _, url = value.partition("=")
        if url and re.fullmatch(r"\s*[A-Za-z][\w-]{0,15}\s*", name):  # longer text may be a secret
            known_chain(name, "--rpc")
        chain = chain_id(name)
        if chain is None or not url:
            raise ConfigError(
                f"{_without_secrets(value)!r} is not a valid endpoint",
                where="--rpc",
                remedy="write CHAIN=URL[,URL…], for instance 31501=http://127.0.0.1:8545;"
                f" CHAIN is an ID or one of {', '.join(chain_names())}",
            )
        urls = [part.strip() for part in _URL_SEPARATOR.split(url)]
        for endpoint in urls:
            if re.match(r"(https?|wss?)://", endpoint):
                endpoint_url.parse(endpoint)
        endpoints[chain] = (*endpoints.get(chain, ()), *urls)
    return endpoints


def _without_secrets(value: str) -> str:
    """Return the part of a malformed `CHAIN=URL` that is safe to display."""
    chain = re.match(r"[\w-]{1,16}(=|$|[: ](?=\w+://))", value)
    prefix = chain[0] if chain else ""
    url = value.removeprefix(prefix)
    return prefix + (endpoint_url.redact_url(url) if url else "")


@app.command()
def init(
    rpc: Annotated[
        list[str] | None,
        typer.Option(
            help="CHAIN=URL[,URL…], with a chain ID or a name such as base; repeatable. A"
            " standalone keeper that guards only exchange accounts needs none."
        ),
    ] = None,
    network_file: Annotated[
        Path | None,
        typer.Option(
            "--network", help="network.json of the network to join. Required unless --standalone."
        ),
    ] = None,
    home: Annotated[
        Path | None,
        typer.Argument(help="A new or empty directory; by default $KEEPER_HOME or ~/.flowkeeper."),
    ] = None,
    standalone: Annotated[
        bool,
        typer.Option(
            "--standalone",
            help="Work without a network; `keeper network join` joins one later.",
        ),
    ] = False,
    mode: Annotated[str, typer.Option(help=MODE_HELP)] = "shadow",
    p2p_port: Annotated[int, typer.Option(help="TCP port for other keepers.")] = 4001,
    address: Address = "",
    http_port: Annotated[
        int,
        typer.Option(help="Port of the dashboard, status and metrics. Each keeper needs its own."),
    ] = 9640,
    bootstrap: Annotated[
        list[str] | None, typer.Option(help="Multiaddr of a bootstrap peer; repeatable.")
    ] = None,
    exchanges: Exchanges = None,
    password_file: Annotated[
        Path | None, typer.Option(help="File whose first line is the keys' password.")
    ] = None,
    operator_key: Annotated[
        Path | None,
        typer.Option(
            help="Import the keeper's main key from a keystore or a file of 64 hex digits."
        ),
    ] = None,
    quick_keys: Annotated[
        bool, typer.Option(help="Use weak, fast key encryption. For devnets only.")
    ] = False,
    as_json: JsonFlag = False,
) -> None:
    """Create a keeper's home: its configuration and encrypted keys. Keys are never overwritten.

    An endpoint that serves another chain is refused. One that does not answer is accepted with
    a warning, so the command works offline.

    A standalone keeper with two or more chains that Circle's CCTP serves gets that bridge for USDC.
    A keeper in a network needs funded accounts and `keeper network bond register` before `keeper
    run`.
    """
    if not standalone and network_file is None:
        raise typer.BadParameter(
            "give --standalone to guard loans or liquidate without a network,"
            " or --network with the network.json of the network to join",
            param_hint="'--network'",
        )
    if not standalone and not rpc:
        raise typer.BadParameter("a keeper in a network needs its chains", param_hint="'--rpc'")
    if standalone and network_file is not None:
        raise ConfigError(
            "these options exclude each other",
            where="--network, --standalone",
            remedy="name the network.json of a network, or use --standalone without one",
        )
    home, endpoints = home or home_folder.default_home(), parse_endpoints(rpc or [])
    unreachable = _check_chain_ids(endpoints, network_file)
    bridged = known.supported("cctp", "USDC", endpoints) if standalone else []
    bridge = ""
    if len(bridged) > 1:
        row = known.section("cctp", "USDC", bridged)
        bridge = known.section_text(known.section_name("cctp", "USDC", bridged), row)
    quotes = exchanges_section(exchanges, network_file, may_ask=not as_json)
    new_keys = home_folder.create(
        home,
        network_file,
        endpoints,
        _password(password_file),
        mode=mode,
        p2p_port=None if standalone else p2p_port,
        address=address,
        sections=bridge + quotes,
        http_port=http_port,
        bootstrap=tuple(bootstrap or ()),
        password_file=password_file,
        work=TEST_KDF_COST if quick_keys else PRODUCTION_KDF_COST,
        operator=None if operator_key is None else read_secret(operator_key),
    )
    if operator_key is not None:
        mark_imported(home.expanduser() / "keys")
    remember_addresses(home.expanduser(), new_keys)
    remember_public_key(home.expanduser(), new_keys.operator)
    value: dict[str, Any] = {
        "home": str(home.expanduser()),
        "address": to_checksum_address(new_keys.address),
    }
    if not standalone:
        value["peer"] = peer_id_text(new_keys.peer_id)
        p2p = config.load(home.expanduser()).p2p
        announced = p2p.announce[0] if p2p.announce else p2p.listen
        value["bootstrap"] = f"{announced}/p2p/{value['peer']}"
        if not address and not as_json:
            typer.echo("Without --address, keepers on other machines cannot connect.", err=True)
        value["lanes"] = {
            role.value: to_checksum_address(role_address(new_keys.operator, role))
            for role in SenderRole
        }
    if as_json:
        print_json(value)
        return
    accounts = value.pop("lanes", {}).items()
    rows = [*value.items(), *((f"{role} account", account) for role, account in accounts)]
    if standalone:
        guard = role_address(new_keys.operator, SenderRole.SETTLEMENT)
        rows.append(("guard account", to_checksum_address(guard)))
    if bridge:
        rows.append(("bridge", f"CCTP for USDC: {', '.join(map(known.chain_name, bridged))}"))
    print_rows("Created a keeper home", rows)
    _print_advice(home.expanduser().resolve(), unreachable, http_port, standalone=standalone)


def _print_advice(
    home: Path, unreachable: list[ChainId], http_port: int, *, standalone: bool
) -> None:
    """Print the problems that would stop the new keeper, and the next step."""
    for chain in unreachable:
        typer.echo(
            f"warning: no endpoint of {known.chain_name(chain)} answers; check rpc under"
            f" [chains.{chain}] in {home / 'keeper.toml'}",
            err=True,
        )
    for other in _homes_with_port(home, http_port):
        typer.echo(
            f"warning: the home {other} also has HTTP port {http_port}; to run both keepers,"
            f" choose another http.port in {home / 'keeper.toml'}",
            err=True,
        )
    option = (
        "" if home == home_folder.find_home().resolve() else f" --home {shlex.quote(str(home))}"
    )
    if standalone:
        typer.echo(f"To guard a loan: keeper guard add ADDRESS --browser{option}")
        typer.echo(f"To liquidate: keeper venue add VENUE{option}")
        typer.echo("`keeper venue list` shows the venues.")
    else:
        typer.echo(f"Next, check what the keeper still needs: keeper doctor{option}")


def _homes_with_port(home: Path, port: int) -> Iterator[Path]:
    """Yield the homes with this HTTP port among the default home and the siblings of `home`."""
    others = {home_folder.default_home().resolve()}
    with suppress(OSError):  # the parent may be unlistable
        others.update(home.parent.iterdir())
    for other in sorted(others - {home}):
        with suppress(ConfigError):  # most of them are not homes
            if config.load(other).http.port == port:
                yield other


def _check_chain_ids(
    endpoints: dict[ChainId, tuple[str, ...]], network_file: Path | None
) -> list[ChainId]:
    """Refuse an endpoint of another chain, and return the chains of which no endpoint answers.

    Bitcoin-family chains (`chain.ledger`) are skipped, because their nodes report no chain ID.
    """
    chains = network.load(network_file).chains if network_file else ()
    ledgers = {chain.id for chain in chains if chain.ledger}
    to_check = {
        chain: urls
        for chain, urls in endpoints.items()
        if chain not in ledgers and all(map(_URL.match, urls))  # the settings refuse other URLs
    }
    return run_async(lambda: new_session(to_check).check_chain_ids(source="--rpc"))


def _password(password_file: Path | None) -> str:
    if password_file is not None:
        return read_password(password_file.expanduser(), for_new_keys=True)
    password = configured_password(None)
    if password is not None:
        return password
    return ask_password(
        "Password for the keys", "set KEEPER_PASSWORD or give --password-file", confirm=True
    )
