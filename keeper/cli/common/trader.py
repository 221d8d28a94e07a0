"""The options that a trader's commands share, and the client that is built from them.

The network comes from a `network.json`, or from a keeper's directory (its home).
"""

import inspect
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.keeper_api import dashboard_url
from keeper.cli.common.loop import run_async
from keeper.cli.common.onchain import pending_transactions_of, print_progress, read_secret
from keeper.cli.common.options import DURATION, was_given, with_options
from keeper.cli.common.options import Api as Api
from keeper.cli.common.output import Home, Index, UnusedReceiver
from keeper.common.errors import ConfigError
from keeper.common.text import printable
from keeper.settings import config
from keeper.settings.network import listed_api
from keeper.trader import Client
from keeper.trader.connection.session import Connection, Wallet
from keeper.venues.chain_names import chain_names

Network = Annotated[
    Path | None,
    typer.Option(
        envvar="KEEPER_NETWORK",
        help="network.json or its directory. Without it, the network of --home is used.",
    ),
]
NetworkFile = Annotated[
    Path | None,
    typer.Option(
        "--network",
        help="network.json or its directory. By default that of --home, or else $KEEPER_NETWORK.",
    ),
]
Key = Annotated[
    Path,
    typer.Option("--key", envvar="KEEPER_TRADER_KEY", help="The sender's keystore or key file."),
]
Rpc = Annotated[
    list[str] | None,
    typer.Option(help="CHAIN=URL, if network.json lists no endpoints."),
]
Owner = Annotated[
    str, typer.Option("--owner", metavar="ADDRESS", help="The owner, in place of a key.")
]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        "--key",
        envvar="KEEPER_TRADER_KEY",
        help="The owner's keystore or key file.",
    ),
]
Browser = Annotated[
    str,
    typer.Option(
        metavar="ADDRESS",
        help="Send from this address with a browser wallet instead of a key.",
    ),
]
Timeout = Annotated[str, typer.Option(metavar=DURATION, help="Timeout of each wait, such as 10m.")]
Check = Annotated[
    bool, typer.Option(help="Estimate the margin first, and send nothing if it is too low.")
]
Bridges = Annotated[
    Path | None,
    typer.Option(
        help="A TOML file of bridges. By default those of the home, or bridges.toml beside"
        " network.json, or the public lanes of CCTP and Across."
    ),
]
TokenName = Annotated[str, typer.Argument(help="Symbol or address of the token.")]
BROWSER_PORT = 8547
READER = "0x" + "00" * 19 + "01"
"""The caller of view functions, for a command without an owner."""


def named_network(context: typer.Context, network: Path | None) -> Path | None:
    """Return `--network`. A `--home` on the command line overrides the environment's network."""
    return None if was_given(context, "home") and not was_given(context, "network") else network


def open_client(
    network: Path | None,
    home: Path,
    rpc: list[str] | None,
    key: Path | None,
    browser: str = "",
    *,
    address: str = "",
    api: list[str] | None,
    index: int = 0,
    timeout: str = "1h",
    check: bool = True,
    bridges: Path | None = None,
    unused_receiver: bool = False,
) -> Client:
    """Return the client for a command's options. Progress goes to stderr.

    Raises:
        ConfigError: there is neither a network file nor a home.
    """
    endpoints: dict[int, tuple[str, ...]] = {}
    state_dir, pending, sections = None, None, None
    if network is None:
        try:
            settings = config.load(home.resolve())
        except ConfigError:
            if (home / "keeper.toml").exists():
                raise
            raise ConfigError(
                "no network is given", remedy="add --network network.json, or set KEEPER_NETWORK"
            ) from None
        network, state_dir = settings.network_file, settings.home / "trader"
        pending, sections = pending_transactions_of(settings), settings.bridges or None
        endpoints |= {int(chain): tuple(urls) for chain, urls in settings.endpoints.items()}
        own = dashboard_url(settings.http.host, settings.http.port).removesuffix("/")
        api = api or list(dict.fromkeys([own, *listed_api(network)]))
    if rpc:
        from keeper.cli.init import parse_endpoints

        endpoints |= {int(chain): urls for chain, urls in parse_endpoints(rpc).items()}
    wallet: Wallet | None = None
    if browser:
        from keeper.guard.setup.signing.page_server import send_in_browser

        def in_browser(transaction: dict[str, Any], description: str) -> bytes:
            return run_async(
                send_in_browser, transaction, description, BROWSER_PORT, print_progress
            )

        wallet = in_browser
    secret = None if key is None or browser or address else read_secret(key)
    client = Client(
        network,
        secret,
        address=browser or address,
        wallet=wallet,
        rpc=endpoints,
        api=api or (),
        index=index,
        progress=lambda line: typer.echo(printable(line), err=True),
        timeout=timeout,
        check_margin=check,
        state_dir=state_dir,
        bridges=bridges or sections,
        unused_receiver=unused_receiver,
    )
    client.connection.chain_names = chain_names()
    client.connection.pending = pending or client.connection.pending
    return client


def with_client(**defaults: object) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Replace a command's first parameter, a `Client`, by the options that open one.

    `defaults` adds any of `index`, `timeout`, `check`, `address`, `bridges` and `unused_receiver`.
    """
    shared = {"network": None, "key": None, "browser": "", "rpc": None, "api": None, "home": Path()}
    defaults = shared | defaults
    types = {
        "network": Network, "key": KeyFile, "browser": Browser, "rpc": Rpc, "home": Home,
        "index": Index, "timeout": Timeout, "check": Check, "api": Api, "address": Owner,
        "bridges": Bridges, "unused_receiver": UnusedReceiver,
    }  # fmt: skip

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @wraps(command)
        def run(context: typer.Context, **values: Any) -> None:
            values["network"] = named_network(context, values["network"])
            command(open_client(**{name: values.pop(name) for name in defaults}), **values)

        client, *own = inspect.signature(command).parameters.values()
        parameters = [client.replace(name="context", annotation=typer.Context), *own] + [
            client.replace(name=name, default=default, annotation=types[name])
            for name, default in defaults.items()
        ]
        vars(run)["__signature__"] = inspect.Signature(parameters)
        run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
        return run

    return decorate


@dataclass(frozen=True)
class NetworkOptions:
    """The options that select the network of a command without `--timeout`."""

    network: NetworkFile = None
    rpc: Rpc = None
    api: Api = None
    home: Home = Path()

    @property
    def file(self) -> Path | None:
        """The named network. `$KEEPER_NETWORK` applies only if there is no home."""
        if self.network is None and not (self.home / "keeper.toml").exists():
            return Path(name) if (name := os.environ.get("KEEPER_NETWORK")) else None
        return self.network

    def client(self, key: Path | None = None, *, index: int = 0, timeout: str = "0") -> Client:
        """Return a client. Without a key, it can only read."""
        options: dict[str, Any] = {"api": self.api, "index": index, "timeout": timeout}
        address = "" if key else READER
        return open_client(self.file, self.home, self.rpc, key, address=address, **options)

    def connect(self, key: Path | None = None, *, unused_receiver: bool = False) -> Connection:
        """Return that client's connection."""
        connection = self.client(key).connection
        connection.unused_receiver = unused_receiver
        return connection


with_network = with_options(where=NetworkOptions)
