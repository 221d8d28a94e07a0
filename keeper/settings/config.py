"""Read the node's `Config` from `keeper.toml` and the environment, and validate it at startup.

    HOME/keeper.toml    the settings        HOME/network.json     chains and contracts of a network
    HOME/keys/          encrypted keys      HOME/keeper.db        votes, signed digests,
                                                                  transactions
                                            HOME/guard.db         guarded accounts

For each kind of policy, `[policies]` selects the plug-in, `[policy.KIND]` holds its settings, and
`[modes]` limits its mode: off, shadow (decide only), dry (also simulate) or live.

No other module reads the environment. A relative path is relative to the home directory. Values
that all keepers must share (committee, parameters) come from the network, never from this file.
"""

import os
import re
import sys
from collections.abc import Mapping
from functools import cache
from getpass import getpass
from pathlib import Path
from typing import Annotated, Any

import msgspec

from keeper.common.errors import ConfigError
from keeper.common.sections import about, convert
from keeper.common.sections import readable_error as readable_error
from keeper.common.storage.files import parse_toml, read_password, read_text
from keeper.common.units import ChainId, symbol
from keeper.settings.sections import (
    MODES,
    POLICY_KINDS,
    ChainSection,
    FillingLimits,
    GuardSection,
    Hex,
    Http,
    LightClientConfig,
    NodeSection,
    Notify,
    P2p,
    Quotes,
    RoutingLimits,
    Section,
    SignerSection,
)

LIQUIDATION = "liquidation"
"""The policy kind that every node runs. It is also the name of that kind's default policy."""
SYSTEMD_CREDENTIAL = "keeper-password"
"""The name of the systemd credential that holds the keystore password."""


def policy_modes_text(policy_modes: Mapping[str, Mapping[str, str]]) -> str:
    """Return each policy and its mode as text for the operator."""
    return ", ".join(
        f"{policy_mode['policy']} in {policy_mode['mode']} mode"
        for policy_mode in policy_modes.values()
    )


class EndpointSettings(dict[ChainId, tuple[str, ...]]):
    """RPC endpoints by chain. A missing chain raises a `ConfigError` with the remedy."""

    def __init__(self, rows: Mapping[ChainId, tuple[str, ...]], file: Path) -> None:
        super().__init__(rows)
        self._file = file

    def __missing__(self, chain: ChainId) -> tuple[str, ...]:
        raise ConfigError(
            f"no endpoint for chain {chain}",
            where=str(self._file),
            remedy=f'add [chains.{chain}] with rpc = ["http://…"]',
        )


class Config(Section, frozen=True, kw_only=True):
    """A node's settings: its home directory and every section of `keeper.toml`."""

    home: Path
    """The directory that holds the keys and the database. It cannot be set in the file."""
    node: NodeSection
    p2p: P2p = P2p()
    http: Http
    chains: dict[ChainId, ChainSection] = msgspec.field(default_factory=dict)
    policies: Annotated[
        dict[str, str],
        about(
            "The policy to run for each kind, such as liquidation or routing: the name "
            "of an installed policy, or path.py:Class, from the working directory or else the "
            "home."
        ),
    ] = msgspec.field(default_factory=dict)
    modes: Annotated[
        dict[str, str],
        about(
            "The mode of each policy kind, if it is lower than node.mode; "
            "`keeper policy promote` writes it."
        ),
    ] = msgspec.field(default_factory=dict)
    policy: Annotated[
        dict[str, dict[str, Any]],
        about("[policy.KIND]: settings of that policy; `keeper policy schema` lists them."),
    ] = msgspec.field(default_factory=dict)
    venues: Annotated[
        dict[str, dict[str, Any]],
        about("[venues.NAME]: third-party markets; see docs/how-to/add-a-venue.md."),
    ] = msgspec.field(default_factory=dict)
    bridges: Annotated[
        dict[str, dict[str, Any]],
        about(
            "[bridges.NAME]: bridges that this keeper uses and whose messages it "
            "relays; see docs/how-to/configure-bridges.md."
        ),
    ] = msgspec.field(default_factory=dict)
    exchanges: Annotated[
        dict[str, dict[str, Any]],
        about(
            "[exchanges.NAME]: venues with margin accounts; see docs/how-to/guard-derivatives.md."
        ),
    ] = msgspec.field(default_factory=dict)
    guard: GuardSection = GuardSection()
    quotes: Quotes = Quotes()
    filling: FillingLimits = FillingLimits()
    routing: RoutingLimits = RoutingLimits()
    notify: Notify = Notify()
    signer: SignerSection = SignerSection()
    light_client: dict[ChainId, LightClientConfig] = msgspec.field(default_factory=dict)

    def __post_init__(self) -> None:
        for section in ("policies", "modes", "policy"):
            unknown = set(getattr(self, section)) - set(POLICY_KINDS)
            if unknown:
                raise ValueError(
                    f"unknown key {min(unknown)!r} in [{section}]: {', '.join(POLICY_KINDS)}"
                )
        for kind, mode in self.modes.items():
            if mode not in MODES:
                raise ValueError(f"modes.{kind}: {mode!r} is not one of {', '.join(MODES)}")
        unmatched = set(self.light_client) - set(self.chains)
        if unmatched:
            raise ValueError(f"light_client.{min(unmatched)} has no matching section in [chains]")
        if self.standalone:
            return
        for row in self.chains.values():
            symbol(row.coin)  # raises ValueError for an invalid symbol
        if "urgent" in self.signer.accounts:  # the sender role of the operator's own account
            raise ValueError(
                "remove signer.accounts.urgent: in a network that account's key signs votes and "
                "bids too, several times a second, so it must be the local key in keys/"
            )

    @property
    def endpoints(self) -> EndpointSettings:
        """The RPC endpoints of each chain; every chain has at least one."""
        rows = {chain: row.rpc for chain, row in sorted(self.chains.items())}
        return EndpointSettings(rows, self.home / "keeper.toml")

    @property
    def relays(self) -> dict[ChainId, tuple[str, ...]]:
        """Each chain's private relays, which receive transactions instead of `rpc`; often none."""
        return {chain: row.send for chain, row in self.chains.items()}

    @property
    def native_token_markets(self) -> dict[ChainId, bytes]:
        """The market that prices each chain's native token."""
        return {chain: symbol(row.coin) for chain, row in self.chains.items()}

    def settings_of(self, kind: str) -> dict[str, Any]:
        """Return the settings of the policy of this kind."""
        return dict(self.policy.get(kind, {}))

    def mode_of(self, kind: str) -> str:
        """Return the mode of the policy of this kind, capped at the node's mode."""
        return min(self.modes.get(kind, self.node.mode), self.node.mode, key=MODES.index)

    @property
    def policy_modes(self) -> dict[str, dict[str, str]]:
        """The name and mode of each of this node's policies, by kind."""
        names = {LIQUIDATION: LIQUIDATION, **self.policies}
        return {kind: {"policy": name, "mode": self.mode_of(kind)} for kind, name in names.items()}

    @property
    def modes_text(self) -> str:
        """The node's mode and any lower policy modes, as text for the operator."""
        lower = [
            f", {kind} in {policy_mode['mode']} mode"
            for kind, policy_mode in self.policy_modes.items()
            if policy_mode["mode"] != self.node.mode
        ]
        return f"{self.node.mode} mode{''.join(lower)}"

    @property
    def standalone(self) -> bool:
        """Whether this keeper runs standalone, without a network."""
        return not self.p2p.listen and not self.network_file.exists()

    @property
    def remote_signer(self) -> SignerSection:
        """`signer`, with the whole paths of its files."""
        files = {"certificate": self.signer.certificate, "authority": self.signer.authority}
        paths = {
            key: str(self.home / Path(name).expanduser()) for key, name in files.items() if name
        }
        return msgspec.structs.replace(self.signer, **paths)

    @property
    def network_file(self) -> Path:
        """The path of the file that lists the network's chains and contracts."""
        return self.home / "network.json"

    @property
    def store_file(self) -> Path:
        """The path of the node's database."""
        return self.home / "keeper.db"

    @property
    def keys(self) -> Path:
        """The directory of encrypted keys."""
        return self.home / "keys"

    @property
    def password_file(self) -> Path | None:
        """The file whose first line is the keystore password, or None."""
        name = self.node.password_file
        return self.home / Path(name).expanduser() if name else None

    def password(self) -> str:
        """Return the keystore password. If none is configured, prompt once at the terminal.

        Raises:
            ConfigError: no password is configured and there is no terminal.
        """
        password = configured_password(self.password_file)
        if password is None:
            password = _prompt_password(self.keys)
        if password is None:
            raise ConfigError(
                "no password to open the keys",
                where=str(self.password_file or self.home / "keeper.toml"),
                remedy="set node.password_file to an existing file, or set KEEPER_PASSWORD",
            )
        return password


def configured_password(path: Path | None) -> str | None:
    """Return the password from the file, the systemd credential or the environment, or None.

    A trailing newline, which editors and shells often add, is removed. A service uses its
    credential if only root can read the file.
    """
    credential = Path(os.environ.get("CREDENTIALS_DIRECTORY", ""), SYSTEMD_CREDENTIAL)
    has_credential = credential.is_absolute() and credential.exists()
    if path is not None and (os.access(path, os.R_OK) if has_credential else path.exists()):
        return read_password(path)
    if has_credential:
        return read_password(credential)
    password = os.environ.get("KEEPER_PASSWORD")
    return None if password is None else password.rstrip("\r\n")


@cache
def _prompt_password(keys: Path) -> str | None:
    """Prompt for the password. Return None if there is no terminal or its input has ended."""
    if sys.stdin is None or not sys.stdin.isatty():
        return None
    try:
        return getpass(f"Password for {keys}: ")
    except EOFError:
        return None


def load(home: Path) -> Config:
    """Read and validate `HOME/keeper.toml`.

    Raises:
        ConfigError: the file is missing, is not TOML, or has an unknown key or an invalid value.
    """
    path = home / "keeper.toml"
    try:
        text = read_text(path)
    except FileNotFoundError as error:
        raise ConfigError(
            "there is no keeper here",
            where=str(path),
            remedy="name its home with --home, or create one with `keeper init --standalone`;"
            " without --home, commands use the current directory, then $KEEPER_HOME or"
            " ~/.flowkeeper",
        ) from error
    except NotADirectoryError as error:
        raise ConfigError(
            "the home is not a directory",
            where=str(home),
            remedy="--home takes the directory that contains keeper.toml",
        ) from error
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot read the configuration: {getattr(error, 'strerror', None) or error}",
            where=str(path),
            remedy="it must be a text file that this user can read",
        ) from error
    try:
        raw = parse_toml(text)
    except ValueError as error:
        raise ConfigError(
            f"cannot read the configuration: {error}",
            where=str(path),
            remedy=_syntax_remedy(text, str(error)),
        ) from error
    try:
        return read(home, raw)
    except msgspec.ValidationError as error:
        raise ConfigError(
            readable_error(str(error)),
            where=str(path),
            remedy="docs/reference/configuration.md lists every section and key",
        ) from error


def _syntax_remedy(text: str, error: str) -> str:
    """Return how to correct a TOML error. It names a key but no value, which may be a secret."""
    position = re.search(r"at line (\d+)", error)
    line = text.split("\n")[int(position[1]) - 1] if position else ""
    unquoted = re.match(r"""\s*([\w.-]+)\s*=\s*(\[?)\s*[^\s"'\[{]""", line)
    if unquoted and error.startswith("Invalid value"):
        value = '["…"]' if unquoted[2] else '"…"'
        return f"text needs straight quotes: write {unquoted[1]} = {value}"
    return (
        "correct the TOML syntax there; docs/reference/configuration.md lists every section and key"
    )


def read(home: Path, raw: dict[str, Any]) -> Config:
    """Return the `Config` for a parsed TOML file.

    Raises:
        msgspec.ValidationError: a key is unknown or missing, or a value is invalid.
    """
    if "home" in raw:
        raise msgspec.ValidationError("Object contains unknown field `home`")
    if isinstance(guard := raw.get("guard"), dict):  # files up to release 0.7 can have this key
        raw = raw | {"guard": {key: guard[key] for key in guard if key != "search_loans"}}
    return convert(raw | {"home": home}, Config, _hook)


def _hook(kind: type, value: Any) -> Any:
    """Parse fixed-length byte strings, which TOML holds as hexadecimal text."""
    return kind.parse(value) if issubclass(kind, Hex) else value
