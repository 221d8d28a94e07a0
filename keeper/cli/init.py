"""`keeper init`: a new node home with a commented configuration and sealed keys."""

import re
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.cli.common.onchain import read_secret
from keeper.cli.common.output import JsonFlag, print_json, print_rows
from keeper.common.errors import ConfigError
from keeper.common.files import read_password
from keeper.common.units import ChainId
from keeper.settings import config
from keeper.settings import home as home_folder
from keeper.settings.config import password_given
from keeper.transactions.key_derivation import lane_address
from keeper.transactions.request import SenderRole
from p2p.frost.keyfile import QUICK, SAFE
from p2p.identity import peer_id_text

app = typer.Typer()

Address = Annotated[
    str,
    typer.Option(
        help="Public DNS name or IP address of this machine or its router, with an optional "
        ":PORT. Without it, only keepers on this machine can connect."
    ),
]

NOWHERE = Path()
"""The network of a keeper that works alone."""


_BETWEEN = re.compile(r",\s*(?=(?:https?|wss?)://|/)")
"""Between two addresses: one may have a comma inside."""


def parse_endpoints(values: list[str]) -> dict[ChainId, tuple[str, ...]]:
    """Return endpoints per chain of `CHAIN=URL[,URL…]` texts.

    Raises:
        ConfigError: a text has another form.
    """
    found: dict[ChainId, tuple[str, ...]] = {}
    for value in values:
        chain, equals, url = value.partition("=")
        if not equals or not chain.isdigit() or not url:
            raise ConfigError(
                f"{value!r} is no endpoint",
                where="--rpc",
                remedy="write CHAIN=URL[,URL…], for instance 31501=http://127.0.0.1:8545",
            )
        several = [part.strip() for part in _BETWEEN.split(url)]
        found[ChainId(int(chain))] = (*found.get(ChainId(int(chain)), ()), *several)
    return found


def _alone(context: typer.Context, alone: bool) -> bool:
    """Let `--network` be missing with `--alone`, and only then."""
    if alone:
        context.default_map = {"network_file": NOWHERE}
    return alone


@app.command()
def init(
    home: Annotated[Path, typer.Argument(help="Directory to make; it must not exist or be empty.")],
    rpc: Annotated[
        list[str], typer.Option(help="CHAIN=URL[,URL…] of a chain's endpoints; repeat for more.")
    ],
    network_file: Annotated[
        Path, typer.Option("--network", help="network.json of the network to join, or --alone.")
    ],
    alone: Annotated[
        bool,
        typer.Option(
            "--alone",
            is_eager=True,
            callback=_alone,
            help="Work without a network; `keeper join` joins one later.",
        ),
    ] = False,
    mode: Annotated[str, typer.Option(help="off, shadow, dry or live.")] = "shadow",
    p2p_port: Annotated[int, typer.Option(help="TCP port for other keepers.")] = 4001,
    address: Address = "",
    http_port: Annotated[int, typer.Option(help="Port of health and status.")] = 9640,
    bootstrap: Annotated[
        list[str] | None, typer.Option(help="Address of a keeper to start from; repeat for more.")
    ] = None,
    password_file: Annotated[
        Path | None, typer.Option(help="File whose first line opens the keys.")
    ] = None,
    operator_key: Annotated[
        Path | None,
        typer.Option(
            help="An operator key that you have: a keystore, or 64 hex digits, in a file."
        ),
    ] = None,
    quick_keys: Annotated[
        bool, typer.Option(help="Cheap key files, for devnets whose keys guard nothing.")
    ] = False,
    as_json: JsonFlag = False,
) -> None:
    """Make a node home: configuration, network descriptor and sealed keys.

    Keys are never overwritten. Afterwards: fund the printed addresses, `keeper bond join`, then
    `keeper run`. A keeper that works alone needs no bond: `keeper run` is all.
    """
    if alone and network_file != NOWHERE:
        raise ConfigError(
            "one of two ways is needed, and not both",
            where="--network, --alone",
            remedy="name the network.json of a network, or say --alone to work without one",
        )
    made = home_folder.make(
        home,
        None if alone else network_file,
        parse_endpoints(rpc),
        _password(password_file),
        mode=mode,
        p2p_port=None if alone else p2p_port,
        address=address,
        http_port=http_port,
        bootstrap=tuple(bootstrap or ()),
        password_file=password_file,
        work=QUICK if quick_keys else SAFE,
        operator=None if operator_key is None else read_secret(operator_key),
    )
    value: dict[str, Any] = {
        "home": str(home.expanduser()),
        "address": to_checksum_address(made.address),
    }
    if not alone:
        value["peer"] = peer_id_text(made.peer_id)
        p2p = config.load(home.expanduser()).p2p
        announced = p2p.announce[0] if p2p.announce else p2p.listen
        value["bootstrap"] = f"{announced}/p2p/{value['peer']}"
        if not address and not as_json:
            typer.echo("Without --address, keepers on other machines cannot connect.", err=True)
        value["lanes"] = {
            lane.value: to_checksum_address(lane_address(made.operator, lane))
            for lane in SenderRole
        }
    if as_json:
        print_json(value)
        return
    lanes = value.pop("lanes", {}).items()
    rows = [*value.items(), *((f"{lane} account", account) for lane, account in lanes)]
    print_rows("A keeper was made", rows)


def _password(password_file: Path | None) -> str:
    if password_file is not None:
        return read_password(password_file.expanduser())
    given = password_given(None)
    if given is not None:
        return given
    return str(typer.prompt("Password for the keys", hide_input=True, confirmation_prompt=True))
