"""Declare a section of `keeper.toml` as a typed struct, and validate a table against it."""

import re
from collections.abc import Callable, Mapping
from difflib import get_close_matches
from typing import Annotated, Any, get_args, get_origin

import msgspec

Hook = Callable[[type, Any], Any]
"""Parses a value of a type that msgspec does not know."""


def about(description: str, *, ge: int | None = None, le: int | None = None) -> msgspec.Meta:
    """Return the description of a setting, and the range of a number."""
    return msgspec.Meta(description=description, ge=ge, le=le)


class Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A section of the file."""


def section_of[S: Section](row: Mapping[str, Any], kind: type[S]) -> S:
    """Validate one section, such as that of a bridge or a venue.

    Raises:
        ValueError: a key is unknown or missing, or a value is invalid.
    """
    try:
        return convert(row, kind)
    except msgspec.ValidationError as error:
        text = re.sub(r"^unknown section \[(.*)\]", r"unknown key '\1'", readable_error(str(error)))
        raise ValueError(text) from error


def convert[S: Section](row: Mapping[str, Any], kind: type[S], hook: Hook | None = None) -> S:
    """Validate each subsection separately, so that an error can name it, and then the whole.

    Raises:
        msgspec.ValidationError: a key is unknown or missing, or a value is invalid.
    """
    try:
        return _convert(row, kind, hook)
    except msgspec.ValidationError as error:
        message, at, location = str(error).partition(" - at ")
        hint = _hint(message, *_locate(row, kind, location))
        raise msgspec.ValidationError(f"{message}{hint}{at}{location}") from error


def _locate(value: Any, kind: Any, location: str) -> tuple[Any, Any]:
    """Return the value and the declared type at an error's location; each is None if unknown."""
    for name in location.strip("`").split(".")[1:]:
        value = value.get(name) if isinstance(value, Mapping) else None
        kind = _subsection_of(kind) or _field_types(kind).get(name)
    return value, kind


def _field_types(kind: Any) -> dict[str, Any]:
    """Return the type of each key of a section, and nothing for other types."""
    if get_origin(kind) is Annotated:
        kind = get_args(kind)[0]
    if get_origin(kind) or not (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
        return {}
    return {field.encode_name: field.type for field in msgspec.structs.fields(kind)}


def _hint(message: str, value: Any, kind: Any) -> str:
    """Return the number that is out of range, or a known key that resembles the unknown one."""
    if re.fullmatch(r"Expected `int` [<>]= \S+", message) and isinstance(value, int):
        return f", not {value}" if value.bit_length() <= 64 else ""  # str() refuses huge numbers
    unknown = re.fullmatch(r"Object contains unknown field `(.{1,80})`", message)
    similar = get_close_matches(unknown[1].lower(), _field_types(kind), 1) if unknown else []
    return f", did you mean {similar[0]!r}?" if similar else ""


def _convert[S: Section](row: Mapping[str, Any], kind: type[S], hook: Hook | None) -> S:
    for field in msgspec.structs.fields(kind):
        subsection, rows = _subsection_of(field.type), row.get(field.name)
        for name, entry in rows.items() if subsection and isinstance(rows, dict) else ():
            try:
                msgspec.convert(entry, subsection, str_keys=True, dec_hook=hook)
            except msgspec.ValidationError as error:
                text = str(error)
                location = f"`$.{field.name}.{name}"
                text = text.replace("`$", location) if "`$" in text else f"{text} - at {location}`"
                raise msgspec.ValidationError(text) from error
    return msgspec.convert(row, kind, str_keys=True, dec_hook=hook)


def _subsection_of(kind: Any) -> Any:
    """Return the type of a setting's named subsections, or None if it has none."""
    if get_origin(kind) is Annotated:
        kind = get_args(kind)[0]
    entry = get_args(kind)[1] if get_origin(kind) is dict else None
    is_section = isinstance(entry, type) and issubclass(entry, Section)
    return entry if is_section or get_origin(entry) is dict else None


def readable_error(text: str) -> str:
    """Rewrite a msgspec error in terms of the file: section, key and expected value."""
    message, _, location = text.partition(" - at ")
    in_key = location.startswith("`key`")
    location = location.rpartition("`$")[2].strip("`").removeprefix(".")
    quoted = re.search(r"`(.*?)`|'(.*?)'", message)
    named = quoted and (quoted[1] or quoted[2])
    if message.startswith("Object contains unknown field"):
        hint = message.rpartition("`")[2]
        if location:
            return f"unknown key {named!r} in [{location}]{hint}"
        return f"unknown section [{named}]{hint}"
    if message.startswith("Object missing required field"):
        return f"{location + '.' if location else ''}{named} is missing"
    if in_key and location.endswith(".forks"):  # a light client's forks, by beacon chain epoch
        return f'each key of {location} must be an epoch in digits, like "411392"'
    if in_key:
        return f"a section of [{location}] must be named by a numeric chain id"
    message = re.sub(
        r"Expected `(?:array|object)` of length >= (\S+)", r"at least \1 is needed", message
    )
    message = re.sub(r"Expected `int` >= (-?\d+)", r"at least \1 is needed", message)
    message = re.sub(r"Expected `int` <= (-?\d+)", r"at most \1 is allowed", message)
    message = message.replace("Expected", "expected").replace("`object`", "`table`")
    message = message.replace(" | null", "")  # TOML has no null
    return f"{location}: {message}" if location else message
