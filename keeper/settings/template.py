"""Generate the `keeper.toml` template from the declared settings.

A section's first docstring line and each field's description become comments. A setting at its
default is commented out, so the file shows every setting but sets only those that differ.
"""

import json
import textwrap
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from keeper.common.units import ChainId
from keeper.settings.config import Config
from keeper.settings.sections import ChainSection, Http, NodeSection, P2p, Section
from p2p.transport.multiaddrs import is_loopback, public_address, wildcard_for

COMMENT_WIDTH = 100
STANDALONE_POLICY = "closer"
"""The liquidation policy of a new home without a network, where no bid locks a bond."""
MEMBER_POLICY = "pacing"
"""That of a new home on a network. Bids that lock all bonds would stop liquidations in a crash."""
FILE_HEADER = """\
# Flowkeeper node. Every value is checked when the node starts; unknown keys are refused.
# Commented-out settings show their defaults. docs/reference/configuration.md explains them all.
"""


def value_text(value: Any) -> str:
    """Format a value as TOML."""
    if isinstance(value, bytes):
        return f'"0x{value.hex()}"'
    if isinstance(value, bool | str):
        return json.dumps(value, ensure_ascii=False)
    if isinstance(value, Mapping):
        if not value:
            return "{}"
        return "{ " + ", ".join(f'"{k}" = {value_text(v)}' for k, v in value.items()) + " }"
    if isinstance(value, tuple | list):
        return "[" + ", ".join(map(value_text, value)) + "]"
    return str(value)


def section_text(name: str, section: Section, *, comments: bool = True) -> str:
    """Format a section of `keeper.toml`. Defaults are commented out or omitted."""
    lines = [f"[{name}]"]
    if comments:
        lines = [*_comment(summary_of(type(section))), *lines]
    for row in msgspec.structs.fields(section):
        value = getattr(section, row.name)
        is_explicit = row.required or value != default_of(row)
        if comments:
            lines += _comment(description_of(row.type))
        if is_explicit or comments:
            lines.append(f"{'' if is_explicit else '# '}{row.name} = {value_text(value)}")
    return "\n".join(lines) + "\n"


def file_text(config: Config) -> str:
    """Return a commented `keeper.toml` that is read back as these settings."""
    parts = [FILE_HEADER]
    for row in msgspec.structs.fields(config):
        value = getattr(config, row.name)
        if isinstance(value, Section):
            if row.required or value != row.default:
                parts.append(section_text(row.name, value))
        elif isinstance(value, dict):
            parts += _tables(row, value)
    return "\n".join(parts)


def render(
    *,
    mode: str,
    password_file: str,
    p2p_port: int | None,
    bootstrap: tuple[str, ...],
    http_port: int,
    endpoints: Mapping[ChainId, tuple[str, ...]],
    address: str = "",
) -> str:
    """Return the commented `keeper.toml` of a new node. Without a p2p port, it is standalone.

    Raises:
        ValueError: a value is invalid.
    """
    return file_text(
        Config(
            home=Path(),
            node=NodeSection(mode, password_file),
            p2p=P2p() if p2p_port is None else _p2p(p2p_port, bootstrap, address),
            http=Http(http_port),
            chains={chain: ChainSection(urls) for chain, urls in endpoints.items()},
            policies={"liquidation": STANDALONE_POLICY if p2p_port is None else MEMBER_POLICY},
        )
    )


def _p2p(port: int, bootstrap: tuple[str, ...], address: str) -> P2p:
    if not address:
        return P2p(f"/ip4/127.0.0.1/tcp/{port}", bootstrap)
    public = public_address(address, port)
    listen = wildcard_for(public, port)
    if is_loopback(public):
        listen = listen.replace("0.0.0.0", "127.0.0.1").replace("::", "::1")  # noqa: S104 replaced
    return P2p(listen, bootstrap, (public,))


def p2p_text(port: int, bootstrap: tuple[str, ...], address: str) -> str:
    """Return the [p2p] section that a keeper needs to join a network."""
    return section_text("p2p", _p2p(port, bootstrap, address))


def with_member_policy(text: str) -> str:
    """Return a `keeper.toml` with a member's default policy in place of the standalone one."""
    line = '\nliquidation = "{}"\n'
    return text.replace(line.format(STANDALONE_POLICY), line.format(MEMBER_POLICY))


def chain_text(chain: ChainId, urls: tuple[str, ...]) -> str:
    """Return the section of one more chain."""
    return section_text(f"chains.{chain}", ChainSection(urls), comments=False)


def _tables(row: msgspec.structs.FieldInfo, value: Mapping[Any, Any]) -> list[str]:
    """Return a TOML table for each entry, or a single table if the entries are plain values."""
    if value and all(isinstance(entry, Section) for entry in value.values()):
        first, *others = (
            section_text(f"{row.name}.{name}", entry, comments=not at)
            for at, (name, entry) in enumerate(sorted(value.items()))
        )
        return [first, *others]
    comment = "\n".join(_comment(description_of(row.type)))
    if value and not any(isinstance(entry, Mapping) for entry in value.values()):
        lines = [f"{name} = {value_text(entry)}" for name, entry in value.items()]
        return ["\n".join([comment, f"[{row.name}]", *lines, ""])]
    tables = [
        "\n".join(
            [f"[{row.name}.{name}]", *(f"{k} = {value_text(v)}" for k, v in entry.items()), ""]
        )
        for name, entry in value.items()
    ]
    return [f"{comment}\n", *tables] if comment else tables


def default_of(row: msgspec.structs.FieldInfo) -> Any:
    """Return the default of a setting."""
    return row.default if row.default_factory is msgspec.NODEFAULT else row.default_factory()


def constraints_of(kind: Any) -> list[msgspec.Meta]:
    """Return the annotations that hold a setting's range and description."""
    return [note for note in getattr(kind, "__metadata__", ()) if isinstance(note, msgspec.Meta)]


def description_of(kind: Any) -> str:
    """Return the description of a setting."""
    return next((meta.description for meta in constraints_of(kind) if meta.description), "")


def summary_of(kind: type) -> str:
    """Return the first line of a section's docstring."""
    return (kind.__doc__ or "").strip().partition("\n")[0]


def _comment(text: str) -> list[str]:
    return textwrap.wrap(text, COMMENT_WIDTH, initial_indent="# ", subsequent_indent="# ")
