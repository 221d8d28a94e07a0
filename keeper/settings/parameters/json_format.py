"""Convert governance parameters to and from editable JSON, with field names and symbols as text.

    Parameters ─ to_json ─▶ {"margin": {"markets": [{"symbol": "ETH-USD", …}]}, …}
               ◀─ parse ──  no unknown field; only optional fields may be left out

A symbol is the id of a market or an asset: its ASCII name, padded with zeros to 32 bytes.
The JSON is for reading and editing only. Consensus uses the canonical bytes (parameter_set.py).
"""

import dataclasses
from collections.abc import Iterator
from types import GenericAlias
from typing import Any, get_args, get_type_hints

from keeper.common.units import symbol, symbol_text
from keeper.settings.parameters.parameter_set import Parameters, is_optional

RETIRED = {"breakers": "slow_window_ppm", "competition": "rival_ppm"}
"""Section → its field that is no parameter any more. Stored sets have it, and their digests cover
it, so a set carries its value along. Users neither see nor choose it."""


def to_json(value: Any) -> Any:
    """Return a value as dictionaries, lists, numbers and text."""
    if value is None:
        return None
    if dataclasses.is_dataclass(value):
        names = (f.name for f in dataclasses.fields(value) if f.init)
        return {n: to_json(getattr(value, n)) for n in names if n not in RETIRED.values()}
    if isinstance(value, tuple):
        return [to_json(item) for item in value]
    return _symbol_or_hex(value) if isinstance(value, bytes) else int(value)


def parse(value: Any, previous: Parameters | None = None) -> Parameters:
    """Return the set that `to_json` of any release wrote.

    Args:
        value: the JSON. A retired field in it keeps its value, so the set keeps its digest.
        previous: the set that this one replaces, which supplies the retired fields that are absent.
            A new network takes them from the set "devnet".

    Raises:
        ValueError: a field is missing, unknown, of the wrong type, or invalid.
    """
    complete = _with_retired(value, previous or Parameters.devnet())
    parameters = _parse_as(Parameters, complete, "parameters")
    return Parameters.decode(parameters.encode())


def _with_retired(value: Any, previous: Parameters) -> Any:
    if not isinstance(value, dict):
        return value
    return value | {
        section: {name: getattr(getattr(previous, section), name)} | value[section]
        for section, name in RETIRED.items()
        if isinstance(value.get(section), dict)
    }


def differences(old: Any, new: Any, name: str = "") -> Iterator[tuple[str, Any, Any]]:
    """Yield (field, before, after) for each difference. A missing row is None."""
    if dataclasses.is_dataclass(old):
        for field in dataclasses.fields(old):
            if field.init:
                inner = f"{name}.{field.name}".lstrip(".")
                yield from differences(getattr(old, field.name), getattr(new, field.name), inner)
    elif isinstance(old, tuple):
        for at in range(max(len(old), len(new))):
            before, after = (row[at] if at < len(row) else None for row in (old, new))
            if before is None or after is None:
                yield f"{name}[{at}]", to_json(before), to_json(after)
            else:
                yield from differences(before, after, f"{name}[{at}]")
    elif old != new:
        yield name, to_json(old), to_json(new)


def _symbol_or_hex(raw: bytes) -> str:
    try:
        text = symbol_text(raw)
        return text if text.isprintable() and symbol(text) == raw else "0x" + raw.hex()
    except ValueError:
        return "0x" + raw.hex()


def _parse_as(kind: Any, value: Any, name: str) -> Any:
    if dataclasses.is_dataclass(kind) and isinstance(kind, type):
        hints = get_type_hints(kind)
        names = [f.name for f in dataclasses.fields(kind) if f.init]
        present = set(value) if isinstance(value, dict) else set()
        optional = {f.name for f in dataclasses.fields(kind) if is_optional(f)}
        if mismatched := (present - set(names)) | (set(names) - present - optional):
            raise ValueError(f"{name}: {min(mismatched)} is missing or unknown")
        return kind(
            **{n: _parse_as(hints[n], value[n], f"{name}.{n}") for n in names if n in present}
        )
    if isinstance(kind, GenericAlias):
        if not isinstance(value, list):
            raise ValueError(f"{name} is not a list")
        item = get_args(kind)[0]
        return tuple(_parse_as(item, element, f"{name}[{at}]") for at, element in enumerate(value))
    base = getattr(kind, "__supertype__", kind)
    if base is bytes:
        return _parse_bytes(value, name)
    if type(value) is not int or not -(2**63) <= value < 2**63:
        raise ValueError(f"{name} is not a 64-bit integer")
    return value


def _parse_bytes(value: Any, name: str) -> bytes:
    if not isinstance(value, str):
        raise ValueError(f"{name} is not a string")
    try:
        return bytes.fromhex(value[2:]) if value.startswith("0x") else symbol(value)
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from error
