"""One frozen `Config` per node: `keeper.toml` and the environment, checked once at start.

    HOME/keeper.toml    this file           HOME/network.json     the network's descriptor
    HOME/keys/          sealed keys         HOME/keeper.db        votes, sign lock, ledger
                                                  HOME/guard.db         accounts under guard

Nothing else reads the environment. A relative path is relative to the home. What all keepers must
share (committee, parameters) comes from the network, never from here.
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
from keeper.common.files import read_password, read_text, toml_of
from keeper.common.units import ChainId, symbol
from keeper.settings.sections import (
    KINDS,
    MODES,
    ChainSection,
    Hex,
    Http,
    LightClientConfig,
    NodeSection,
    Notify,
    P2p,
    RoutingLimits,
    Section,
    SignerSection,
)

LIQUIDATION = "liquidation"
"""The kind of policy that every node runs, and the name of the one it runs where none is named."""
CREDENTIAL = "keeper-password"
"""Name of the credential that a systemd unit loads for this keeper."""


def rungs_text(rungs: Mapping[str, Mapping[str, str]]) -> str:
    """Return policies and how far they go, as people say it."""
    return ", ".join(f"{rung['policy']} in {rung['mode']} mode" for rung in rungs.values())


class EndpointSettings(dict[ChainId, tuple[str, ...]]):
    """RPC endpoints per chain; asked for a chain that the file lacks, it says what to add there."""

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
    """A node's settings: its home, and each section of `keeper.toml`."""

    home: Path
    """The directory of keys and database; never in the file."""
    node: NodeSection
    p2p: P2p = P2p()
    http: Http
    chains: dict[ChainId, ChainSection]
    policies: Annotated[
        dict[str, str],
        msgspec.Meta(
            description="Who decides what this node does, by kind: an installed policy, or "
            "path.py:Class."
        ),
    ] = msgspec.field(default_factory=dict)
    modes: Annotated[
        dict[str, str],
        msgspec.Meta(
            description="How far each policy goes, by kind, where that is less than node.mode; "
            "`keeper policy promote` writes it."
        ),
    ] = msgspec.field(default_factory=dict)
    policy: Annotated[
        dict[str, dict[str, Any]],
        msgspec.Meta(
            description="[policy.KIND]: settings of that policy; `keeper policy schema` lists them."
        ),
    ] = msgspec.field(default_factory=dict)
    venues: Annotated[
        dict[str, dict[str, Any]],
        msgspec.Meta(
            description="[venues.NAME]: third-party markets; see docs/how-to/add-a-venue.md."
        ),
    ] = msgspec.field(default_factory=dict)
    bridges: Annotated[
        dict[str, dict[str, Any]],
        msgspec.Meta(
            description="[bridges.NAME]: bridges that this keeper uses, and whose messages it "
            "carries; see docs/how-to/configure-bridges.md."
        ),
    ] = msgspec.field(default_factory=dict)
    exchanges: Annotated[
        dict[str, dict[str, Any]],
        msgspec.Meta(
            description="[exchanges.NAME]: venues with margin accounts; see "
            "docs/how-to/guard-derivatives.md."
        ),
    ] = msgspec.field(default_factory=dict)
    routing: RoutingLimits = RoutingLimits()
    notify: Notify = Notify()
    signer: SignerSection = SignerSection()
    light_client: dict[ChainId, LightClientConfig] = msgspec.field(default_factory=dict)

    def __post_init__(self) -> None:
        for section in ("policies", "modes", "policy"):
            unknown = set(getattr(self, section)) - set(KINDS)
            if unknown:
                raise ValueError(f"unknown key {min(unknown)!r} in [{section}]: {', '.join(KINDS)}")
        for kind, mode in self.modes.items():
            if mode not in MODES:
                raise ValueError(f"modes.{kind}: {mode!r} is not one of {', '.join(MODES)}")
        strange = set(self.light_client) - set(self.chains)
        if strange:
            raise ValueError(f"light_client.{min(strange)} is no chain with rpc")
        if self.alone:
            return
        for row in self.chains.values():
            symbol(row.coin)
        if "urgent" in self.signer.accounts:
            raise ValueError(
                "signer.accounts.urgent must go: in a network that account's key signs votes and "
                "bids too, several times a second, so it is the one in keys/"
            )

    @property
    def endpoints(self) -> EndpointSettings:
        """RPC endpoints per chain, at least one each."""
        rows = {chain: row.rpc for chain, row in sorted(self.chains.items())}
        return EndpointSettings(rows, self.home / "keeper.toml")

    @property
    def relays(self) -> dict[ChainId, tuple[str, ...]]:
        """Per chain where transactions are sent instead; mostly nothing."""
        return {chain: row.send for chain, row in self.chains.items()}

    @property
    def coins(self) -> dict[ChainId, bytes]:
        """Per chain the market whose price is its native coin's."""
        return {chain: symbol(row.coin) for chain, row in self.chains.items()}

    def settings_of(self, kind: str) -> dict[str, Any]:
        """Return the settings of the policy of a kind."""
        return dict(self.policy.get(kind, {}))

    def mode_of(self, kind: str) -> str:
        """Return how far the policy of a kind goes: by its own mode, never beyond the node's."""
        return min(self.modes.get(kind, self.node.mode), self.node.mode, key=MODES.index)

    @property
    def rungs(self) -> dict[str, dict[str, str]]:
        """The policies of this node by kind: name and mode of each."""
        named = {LIQUIDATION: LIQUIDATION, **self.policies}
        return {kind: {"policy": name, "mode": self.mode_of(kind)} for kind, name in named.items()}

    @property
    def modes_text(self) -> str:
        """The node's mode, and those of policies that do not go as far, as people say it."""
        lower = [
            f", {kind} in {one['mode']} mode"
            for kind, one in self.rungs.items()
            if one["mode"] != self.node.mode
        ]
        return f"{self.node.mode} mode{''.join(lower)}"

    @property
    def alone(self) -> bool:
        """Whether this keeper works without a network."""
        return not self.p2p.listen and not self.network_file.exists()

    @property
    def network_file(self) -> Path:
        """The network's descriptor."""
        return self.home / "network.json"

    @property
    def store_file(self) -> Path:
        """The node's database."""
        return self.home / "keeper.db"

    @property
    def keys(self) -> Path:
        """The directory of sealed keys."""
        return self.home / "keys"

    @property
    def password_file(self) -> Path | None:
        """The file whose first line opens the keys, or None."""
        name = self.node.password_file
        return self.home / Path(name).expanduser() if name else None

    def password(self) -> str:
        """Return the password that opens the keys; a person at a terminal is asked for it, once.

        Raises:
            ConfigError: neither the file nor the environment has one, and nobody is there.
        """
        found = password_given(self.password_file)
        if found is None:
            found = _asked(self.keys)
        if found is None:
            raise ConfigError(
                "no password to open the keys",
                where=str(self.password_file or self.home / "keeper.toml"),
                remedy="name an existing node.password_file, or set KEEPER_PASSWORD",
            )
        return found


def password_given(path: Path | None) -> str | None:
    """Return what opens the keys: of a file, of systemd's credential, of the environment, or None.

    An editor or a shell may have added a line end: it is no part of any of them.
    """
    if path is not None and path.exists():
        return read_password(path)
    credential = Path(os.environ.get("CREDENTIALS_DIRECTORY", ""), CREDENTIAL)
    if credential.is_absolute() and credential.exists():
        return read_password(credential)
    found = os.environ.get("KEEPER_PASSWORD")
    return None if found is None else found.rstrip("\r\n")


@cache
def _asked(keys: Path) -> str | None:
    """Return what whoever sits at the terminal says, or None where nobody does."""
    if sys.stdin is None or not sys.stdin.isatty():
        return None
    try:
        return getpass(f"Password for {keys}: ")
    except EOFError:
        return None


def load(home: Path) -> Config:
    """Read and check `HOME/keeper.toml`.

    Raises:
        ConfigError: the file is missing, is no TOML, has an unknown key or an impossible value.
    """
    path = home / "keeper.toml"
    try:
        raw = toml_of(read_text(path))
    except FileNotFoundError as error:
        raise ConfigError(
            "there is no keeper here", where=str(path), remedy="make one with `keeper init`"
        ) from error
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot read the configuration: {error}", where=str(path), remedy="mend the file"
        ) from error
    try:
        return read(home, raw)
    except msgspec.ValidationError as error:
        raise ConfigError(
            plain(str(error)),
            where=str(path),
            remedy="docs/reference/configuration.md lists every section and key",
        ) from error


def read(home: Path, raw: dict[str, Any]) -> Config:
    """Return the settings that a parsed file says.

    Raises:
        msgspec.ValidationError: a key is unknown or missing, or a value is impossible.
    """
    if "home" in raw:
        raise msgspec.ValidationError("Object contains unknown field `home`")
    for section, kind in _ROWS.items():
        rows = raw.get(section)
        for name, row in rows.items() if isinstance(rows, dict) else ():
            try:
                msgspec.convert(row, kind, str_keys=True, dec_hook=_hook)
            except msgspec.ValidationError as error:
                text = str(error)
                place = f"`$.{section}.{name}"
                text = text.replace("`$", place) if "`$" in text else f"{text} - at {place}`"
                raise msgspec.ValidationError(text) from error
    return msgspec.convert(raw | {"home": home}, Config, str_keys=True, dec_hook=_hook)


_ROWS: dict[str, Any] = {
    "chains": ChainSection,
    "light_client": LightClientConfig,
    "policy": dict[str, Any],
    "venues": dict[str, Any],
    "bridges": dict[str, Any],
    "exchanges": dict[str, Any],
}
"""Sections that hold others; what is wrong in one of these is said with its name."""


def _hook(kind: type, value: Any) -> Any:
    """Make what a file can only write as text."""
    return kind.parse(value) if issubclass(kind, Hex) else value


def plain(text: str) -> str:
    """Return what is wrong in words of the file: its section, its key, what is expected."""
    said, _, place = text.partition(" - at ")
    in_key = place.startswith("`key`")
    place = place.rpartition("`$")[2].strip("`").removeprefix(".")
    quoted = re.search(r"`(.*?)`|'(.*?)'", said)
    named = quoted and (quoted[1] or quoted[2])
    if said.startswith("Object contains unknown field"):
        return f"unknown key {named!r} in [{place}]" if place else f"unknown section [{named}]"
    if said.startswith("Object missing required field"):
        return f"{place + '.' if place else ''}{named} is missing"
    if in_key:
        return f"a section of [{place}] is named by the number of a chain"
    said = re.sub(r"Expected `(?:array|object)` of length >= (\S+)", r"at least \1 is needed", said)
    said = re.sub(r"Expected `int` >= (\S+)", r"at least \1 is needed", said)
    said = re.sub(r"Expected `int` <= (\S+)", r"at most \1 is possible", said)
    said = said.replace("Expected", "expected").replace("`object`", "`table`")
    return f"{place}: {said}" if place else said
