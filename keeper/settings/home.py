"""Create and find a keeper's home: the data directory that `keeper init` and `keeper run` use.

keeper.toml  network.json  keys/  keeper.db  keeper.log (if a supervisor writes it)

network.json, the descriptor, lists a network's chains and contracts; a standalone keeper has none.
Nothing is written until every value has been checked.
"""

import os
import shutil
import stat
import tomllib
from pathlib import Path

import msgspec

from keeper.common.crypto.encrypted_file import PRODUCTION_KDF_COST, KdfCost
from keeper.common.errors import ConfigError, LocalError, as_config_error
from keeper.common.storage.files import read_text, replace_file
from keeper.common.units import ChainId
from keeper.settings import config, keys, network, template
from keeper.settings.keys import Keys
from keeper.settings.sections import ChainSection, P2p
from p2p.transport.multiaddrs import endpoint, read_address


def default_home() -> Path:
    """Return the home that `keeper init` creates by default: $KEEPER_HOME or ~/.flowkeeper."""
    return Path(os.path.expanduser(os.environ.get("KEEPER_HOME") or "~/.flowkeeper"))


def find_home() -> Path:
    """Return the home of a command without `--home`: the current directory, or else the default."""
    default = default_home()
    if Path("keeper.toml").exists():
        return Path()
    return default if os.environ.get("KEEPER_HOME") or os.path.isdir(default) else Path()


def create(
    home: Path,
    network_file: Path | None,
    endpoints: dict[ChainId, tuple[str, ...]],
    password: str,
    *,
    mode: str,
    p2p_port: int | None,
    http_port: int,
    bootstrap: tuple[str, ...] = (),
    password_file: Path | None = None,
    work: KdfCost = PRODUCTION_KDF_COST,
    operator: bytes | None = None,
    address: str = "",
    sections: str = "",
) -> Keys:
    """Write the configuration, descriptor and encrypted keys into an empty or new directory.

    Args:
        home: the directory.
        network_file: the descriptor of the network to join; None for a standalone keeper.
        endpoints: RPC URLs by chain.
        password: encrypts the keys.
        mode: transactions are refused (off), logged (shadow), simulated (dry) or sent (live).
        p2p_port: the port for peer connections; None for a standalone keeper.
        http_port: the port for health checks and status.
        bootstrap: the addresses of bootstrap peers.
        password_file: the file that contains the password, if any.
        work: the key derivation cost of the key files.
        operator: an existing private key for the keeper's account; None generates a new one.
        address: the public address of this keeper; empty for loopback only.
        sections: TOML to append to the configuration.

    Raises:
        ConfigError: the home is not empty, the password is empty, or a value is invalid.
        KeyFileError: a key file cannot be written.
    """
    home = home.expanduser()
    if not password.strip():
        raise ConfigError("the password is empty", remedy="choose one: it encrypts the keys")
    if os.path.isfile(home / "keeper.toml"):
        raise ConfigError(
            "the home is not empty: a keeper exists there",
            where=str(home),
            remedy="keep using it, or create another one with `keeper init DIR` and these options",
        )
    if home.exists() and (
        not home.is_dir() or any(path.name != "lost+found" for path in home.iterdir())
    ):  # a freshly formatted volume has lost+found
        raise ConfigError(
            "the home is not empty", where=str(home), remedy="name a new or empty directory"
        )
    if network_file is not None:
        spec = network.load(network_file)
        missing = [chain.id for chain in spec.chains if chain.id not in endpoints]
        if missing:
            raise ConfigError(
                f"no endpoint for chain {missing[0]}",
                where="--rpc",
                remedy="give one for each chain",
            )
    for urls in filter(None, endpoints.values()):
        remedy = "for instance, 31501=http://127.0.0.1:8545"
        with as_config_error(ValueError, where="--rpc", remedy=remedy):
            ChainSection(rpc=urls)
    if p2p_port is not None and not 1 <= p2p_port <= 65_535:
        raise ConfigError(
            f"{p2p_port} is not a valid port", where="--p2p-port", remedy="1 to 65535"
        )
    if p2p_port == http_port:
        raise ConfigError(
            f"both ports are {http_port}", where="--http-port", remedy="choose another one"
        )
    try:
        text = template.render(
            mode=mode,
            password_file=str(password_file.expanduser().resolve()) if password_file else "",
            p2p_port=p2p_port,
            bootstrap=bootstrap,
            http_port=http_port,
            endpoints=endpoints,
            address=address,
        )
        text += sections
        check_addresses(config.read(home, tomllib.loads(text)).p2p, "the command line")
    except (msgspec.ValidationError, ValueError) as error:
        raise ConfigError(
            config.readable_error(str(error)),
            where="the command line",
            remedy="`keeper init --help` describes each option",
        ) from error
    home.mkdir(parents=True, exist_ok=True)
    new_keys = keys.create(home / "keys", password, work, operator)
    if network_file is not None:
        shutil.copyfile(network_file, home / "network.json")
    write_settings(home / "keeper.toml", text)
    return new_keys


def check_addresses(p2p: P2p, where: str) -> None:
    """Refuse a multiaddr with which the node cannot start.

    Loading the settings does not check this, so that such a home can still withdraw its bond.

    Raises:
        ConfigError: an address is invalid.
    """
    for key, addresses, parse in (
        ("listen", (p2p.listen,) if p2p.listen else (), endpoint),
        ("announce", p2p.announce, endpoint),
        ("bootstrap", p2p.bootstrap, read_address),
    ):
        for address in addresses:
            try:
                parse(address)
            except LocalError as error:
                raise ConfigError(
                    f"p2p.{key} has {address!r}: {error.what}", where=where, remedy=error.remedy
                ) from error


def write_settings(path: Path, text: str) -> None:
    """Atomically replace `keeper.toml`, preserving its permissions."""
    mode = stat.S_IMODE(path.stat().st_mode) if path.exists() else 0o600  # it may hold API keys
    replace_file(path, text.encode(), 0o600)
    path.chmod(mode)


def join_network(
    home: Path,
    network_file: Path,
    endpoints: dict[ChainId, tuple[str, ...]],
    *,
    p2p_port: int,
    bootstrap: tuple[str, ...],
    address: str = "",
    sections: str = "",
) -> None:
    """Convert a standalone keeper into a network keeper with the same keys.

    The settings that the network needs are appended to the existing `keeper.toml`, and a member's
    default policy replaces the standalone one. An interrupted call can safely be repeated.

    Args:
        home: the home of a standalone keeper.
        network_file: the descriptor of the network.
        endpoints: RPC URLs for chains that are not configured yet.
        p2p_port: the port for peer connections.
        bootstrap: the addresses of bootstrap peers.
        address: the public address of this keeper; empty for loopback only.
        sections: TOML to append with the peer-to-peer settings.

    Raises:
        ConfigError: the keeper is already in a network, or a chain has no endpoint.
    """
    settings, path = config.load(home), home / "keeper.toml"
    listens = bool(settings.p2p.listen)
    if listens and settings.network_file.exists():
        raise ConfigError("this keeper is in a network already", where=str(path))
    spec = network.load(network_file)
    added = {chain: urls for chain, urls in endpoints.items() if chain not in settings.chains}
    missing = [chain.id for chain in spec.chains if chain.id not in {*settings.chains, *added}]
    if missing:
        raise ConfigError(
            f"no endpoint for chain {missing[0]}",
            where=str(path),
            remedy=f"give one: --rpc {missing[0]}=URL",
        )
    parts = [read_text(path).rstrip() + "\n"]
    if not listens:
        if not settings.settings_of("liquidation"):  # tuned settings show a deliberate choice
            parts[0] = template.with_member_policy(parts[0])
        parts.append(template.p2p_text(p2p_port, bootstrap, address) + sections)
    parts += [template.chain_text(chain, urls) for chain, urls in added.items()]
    text = "\n".join(parts)
    try:
        where = str(path) if listens else "the command line"
        check_addresses(config.read(home, tomllib.loads(text)).p2p, where)
    except (msgspec.ValidationError, ValueError) as error:
        raise ConfigError(
            config.readable_error(str(error)),
            where=str(path),
            remedy="correct the file or the option",
        ) from error
    write_settings(path, text)
    replace_file(settings.network_file, network_file.read_bytes())
