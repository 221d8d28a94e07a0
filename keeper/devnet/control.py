"""Write and read the two files through which other commands reach a running devnet.

devnet.json   pid, chains, keepers        read by the `devnet` commands and `keeper network join`
              assets                      without a network: each chain's test tokens and feeds
prices.json   {"ETH-USD": 264000000000}   written by `devnet shock`, read by the price feeds

The devnet locks its directory while it runs. The lock, not the pid, shows that it is alive, because
another process may have the pid after the devnet has ended.
"""

import json
import os
import shlex
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from keeper.common.errors import ConfigError
from keeper.common.storage.locks import lock_file
from keeper.common.units import ChainId, symbol, symbol_text
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.launch import bootstrap_multiaddr
from keeper.settings import config, network
from keeper.settings.network import ChainSpec, Feed, Token

CONTROL, PRICES = "devnet.json", "prices.json"
SETUP = "setup.json"
"""Only a devnet that can be continued has this file (saved.py)."""
STOPPING = "stopping"
"""An empty file that exists from a request to stop until the next start."""


@dataclass(frozen=True, slots=True)
class Control:
    """The contents of `devnet.json`."""

    folder: Path
    pid: int
    chains: dict[str, str]
    keepers: list[dict[str, Any]]
    coins: tuple[str, ...] = ()
    """The URLs of the Litecoin daemons, if there are any."""
    assets: tuple[ChainSpec, ...] = ()
    """The test tokens and feeds of chains that run without a network."""

    def specs(self) -> Sequence[ChainSpec]:
        """Return every chain with its test tokens and feeds."""
        return self.assets or network.load(self.folder / "network.json").chains

    @property
    def is_standalone(self) -> bool:
        """Whether a keeper runs without a network, as in the scenario `guard`."""
        return bool(self.assets and self.keepers)

    def homes(self) -> list[Path]:
        """Return the homes of the devnet's own keepers, and of those that have joined it."""
        joined = [self.folder / name for name in self.joined_ports()]
        return [*(Path(keeper["home"]) for keeper in self.keepers), *joined]

    def joined_ports(self) -> dict[str, int]:
        """Return the HTTP port of each home that `keeper network join` made, by its name."""
        own, ports = {Path(keeper["home"]).name for keeper in self.keepers}, {}
        for path in sorted(self.folder.glob("*/keeper.toml")):
            if path.parent.name not in own:
                with suppress(ConfigError):  # its keeper cannot run either
                    ports[path.parent.name] = config.load(path.parent).http.port
        return ports

    def refuse_if_standalone(self, command: str) -> None:
        """Raise a `ConfigError` for a command that the scenario `guard` does not support."""
        if self.is_standalone:
            raise ConfigError(
                f"the scenario guard does not support `{command}`",
                where=str(self.folder),
                remedy="it supports `keeper devnet status`, `fund` and `down`;"
                " `keeper devnet up --keep` starts a devnet that supports this command",
            )

    def require_keepers(self) -> None:
        """Raise a `ConfigError` if only the chains run."""
        if not self.keepers:
            raise ConfigError(
                "this devnet runs only chains, without keepers of its own",
                where=str(self.folder),
                remedy="follow docs/tutorials/rehearse-a-network.md,"
                " or use `keeper devnet up --keep`",
            )

    def stop(self) -> None:
        """Ask the devnet to end everything it started.

        Raises:
            ConfigError: the process cannot be signalled.
        """
        try:
            os.kill(self.pid, signal.SIGTERM)
            (self.folder / STOPPING).touch()
        except OSError as error:
            raise ConfigError(
                f"cannot stop process {self.pid}: {error.strerror}",
                where=str(self.folder),
                remedy="run this command as the user who started the devnet, or press Ctrl-C there",
            ) from error


@contextmanager
def _opened(folder: Path) -> Iterator[int]:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def running(folder: Path) -> Iterator[None]:
    """Mark a directory as that of a running devnet inside the context.

    If another devnet is stopping there, this waits for its end.

    Raises:
        ConfigError: another devnet runs there.
    """
    if _is_running(folder) and not (folder / STOPPING).exists():
        raise ConfigError(
            "a devnet is running in this directory",
            where=str(folder),
            remedy=f"stop it with `keeper devnet down {shlex.quote(str(folder))}`, or choose"
            " another --dir",
        )
    with _opened(folder) as descriptor:
        lock_file(descriptor, wait=True)
        (folder / STOPPING).unlink(missing_ok=True)
        yield


def new_start(folder: Path) -> str:
    """Return the advice for a directory whose devnet cannot be continued."""
    removal = f"`rm -r {shlex.quote(str(folder))}`"
    return f"start a new devnet with another `keeper devnet up --dir`, or after {removal}"


def continuation(folder: Path) -> str:
    """Return the command that continues a stopped devnet."""
    return f"keeper devnet up --dir {shlex.quote(str(folder))}"


def _is_running(folder: Path) -> bool:
    with _opened(folder) as descriptor:
        return not lock_file(descriptor, shared=True)


def _keeper_row(keeper: KeeperProcess) -> dict[str, Any]:
    row = {"index": keeper.index, "home": str(keeper.home), "http_port": keeper.http_port}
    return row | {"address": bootstrap_multiaddr(keeper)} if keeper.peer else row


def write(cluster: Cluster) -> None:
    """Write the control file of a running devnet."""
    urls = {chain: anvil.url for chain, anvil in cluster.chains.items()}
    coins = [coin.url for coin in cluster.litecoin_daemons]
    write_chains(cluster.folder, urls, (), coins, cluster.keepers)


def write_chains(
    folder: Path,
    urls: Mapping[ChainId, str],
    assets: Sequence[ChainSpec],
    coins: Sequence[str] = (),
    keepers: Sequence[KeeperProcess] = (),
) -> None:
    """Write the control file. Only chains that run without a network need their `assets`."""
    rows = [
        {
            "chain": chain.id,
            "tokens": [[symbol_text(t.asset), t.address.hex(), t.decimals] for t in chain.tokens],
            "feeds": [[symbol_text(feed.market), feed.address.hex()] for feed in chain.feeds],
        }
        for chain in assets
    ]
    value = {
        "pid": os.getpid(),
        "chains": urls,
        "keepers": [_keeper_row(keeper) for keeper in keepers],
        "assets": rows,
        "coins": coins,
    }
    (folder / CONTROL).write_text(json.dumps(value, indent=2) + "\n")


def _assets(row: Mapping[str, Any]) -> ChainSpec:
    return ChainSpec(
        row["chain"],
        contracts=(),
        tokens=tuple(Token(symbol(name), bytes.fromhex(at), n) for name, at, n in row["tokens"]),
        feeds=tuple(Feed(symbol(name), bytes.fromhex(at)) for name, at in row["feeds"]),
    )


def read(folder: Path) -> Control:
    """Read the control file.

    Raises:
        ConfigError: there is no devnet in this directory, it takes no commands, or it has ended.
    """
    path = folder / CONTROL
    try:
        value = json.loads(path.read_text())
        control = Control(
            folder,
            value["pid"],
            value["chains"],
            value["keepers"],
            tuple(value.get("coins", ())),
            tuple(map(_assets, value.get("assets", ()))),
        )
    except (OSError, ValueError, KeyError) as error:
        if os.access(folder, os.R_OK) and _is_running(folder):
            raise ConfigError(
                "the devnet is still starting, or its scenario (basis, founding) takes no commands",
                where=str(folder),
                remedy="repeat the command later, or stop the devnet with Ctrl-C in its terminal",
            ) from error
        raise ConfigError(
            "there is no devnet here",
            where=str(path),
            remedy="name the --dir of `keeper devnet up --keep` or `keeper devnet chains`",
        ) from error
    if not _is_running(folder):
        can_continue = (folder / SETUP).exists()
        remedy = f"continue it: {continuation(folder)}" if can_continue else new_start(folder)
        raise ConfigError("the devnet has ended", where=str(path), remedy=remedy)
    return control


def request_price(folder: Path, market: str, price_e8: int) -> None:
    """Ask the running feeds to publish a price."""
    (folder / PRICES).write_text(json.dumps({market: price_e8}))


def take_price_requests(folder: Path) -> dict[str, int]:
    """Return and remove the requested prices."""
    path = folder / PRICES
    try:
        value = json.loads(path.read_text())
        path.unlink()
    except OSError, ValueError:
        return {}
    return {str(market): int(price) for market, price in value.items()}
