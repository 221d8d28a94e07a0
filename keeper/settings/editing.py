"""Change values in `keeper.toml`, and keep the rest of the file as its owner wrote it.

A *change* is a nested mapping with the shape of the file, as in JSON Merge Patch (RFC 7396):
`{"node": {"mode": "live"}}` sets one value, and None removes a key.
"""

import tomllib
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import tomlkit
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import InlineTable, Table

from keeper.common.errors import ConfigError
from keeper.common.storage.files import read_text
from keeper.settings import config
from keeper.settings.home import write_settings
from keeper.settings.template import value_text

Change = Mapping[str, Any]


def change_settings(home: Path, change: Change) -> config.Config:
    """Write a change into a home's `keeper.toml`, and return the new settings."""
    write_settings(home / "keeper.toml", changed_text(home, change))
    return config.load(home)


def changed_text(home: Path, change: Change) -> str:
    """Return a home's `keeper.toml` with a change. A new section goes to the end of the file.

    Raises:
        ConfigError: the settings would be invalid, or would differ in more than the change.
    """
    path = home / "keeper.toml"
    text = read_text(path)
    expected = tomllib.loads(tomlkit.dumps(_merged(tomllib.loads(text), change)))
    try:
        config.read(home, expected)
    except (msgspec.ValidationError, ValueError) as error:
        raise ConfigError(config.readable_error(str(error)), where=str(path)) from error
    with suppress(TOMLKitError, tomllib.TOMLDecodeError):
        document = tomlkit.parse(text if text.endswith("\n") else text + "\n")
        sections = _apply(document, change)
        edited = tomlkit.dumps(document)
        if sections:
            edited = f"{edited.rstrip()}\n\n{tomlkit.dumps(sections)}"
        if tomllib.loads(edited) == expected:
            return edited
    raise ConfigError(
        "the file's layout does not allow an automatic change; it was left unchanged",
        where=str(path),
        remedy=f"write this into it:\n{tomlkit.dumps(_merged({}, change))}",
    )


def one_section(values: Mapping[str, Any]) -> Change:
    """Return the change that writes values as one section, with their own tables on one line."""
    return {key: tomlkit.value(value_text(value)) for key, value in values.items()}


def _is_section(value: object) -> bool:
    return isinstance(value, Mapping) and not isinstance(value, InlineTable)


def _apply(table: MutableMapping[str, Any], change: Change) -> dict[str, Any]:
    """Edit a table in place, and return the sections that it lacks."""
    sections = {}
    for key, value in change.items():
        if value is None:
            table.pop(key, None)
        elif not _is_section(value):
            _set(table, key, value)
        elif key in table:
            if missing := _apply(table[key], value):
                sections[key] = missing
        elif isinstance(table, InlineTable):
            table[key] = value
        elif section := _merged({}, value):
            sections[key] = section
    return sections


def _set(table: MutableMapping[str, Any], key: str, value: object) -> None:
    """Set a key. A new one goes before the table's last comments, which are about what follows."""
    if key in table or not isinstance(table, Table):
        if table.get(key) != value:
            table[key] = value
        return
    body, comments = table.value.body, list[tuple[Any, Any]]()
    while body and body[-1][0] is None:
        comments.insert(0, body.pop())
    table[key] = value
    body += comments


def _merged(values: Mapping[str, Any], change: Change) -> dict[str, Any]:
    merged = dict(values)
    for key, value in change.items():
        if _is_section(value):
            if section := _merged(values.get(key, {}), value):
                merged[key] = section
            elif key in values:
                merged[key] = {}
        elif value is None:
            merged.pop(key, None)
        else:
            merged[key] = value
    return merged
