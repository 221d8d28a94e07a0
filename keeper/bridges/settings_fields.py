"""Parse the fields that all `[bridges.NAME]` sections share."""

from collections.abc import Mapping, Sequence
from typing import Any

from keeper.bridges.port import LaneTiming
from keeper.settings.parameters import BridgeClass


def known(row: Mapping[str, Any], keys: set[str]) -> None:
    """Reject unknown keys.

    Raises:
        ValueError: a key is unknown.
    """
    unknown = set(row) - keys
    if unknown:
        raise ValueError(f"unknown key {min(unknown)!r}")


def address(text: str) -> bytes:
    """Return the 20 bytes of an address.

    Raises:
        ValueError: it is malformed, or is the zero address, which no contract or signer has.
    """
    raw = bytes.fromhex(text.removeprefix("0x"))
    if len(raw) != 20 or not any(raw):
        raise ValueError(f"{text!r} is not an address")
    return raw


def whole(row: Mapping[str, Any], key: str, without: int | None = None) -> int:
    """Return a whole number that is not negative.

    Args:
        row: a section.
        key: which of its fields.
        without: the default, if the field is optional.

    Raises:
        ValueError: it is another type or is negative.
        KeyError: it is missing.
    """
    value = row[key] if without is None else row.get(key, without)
    if type(value) is not int or value < 0:
        raise ValueError(f"{key} is a whole number, not {value!r}")
    return value


def signers(texts: Sequence[str], threshold: int, called: str) -> tuple[bytes, ...]:
    """Return the signers' addresses.

    Raises:
        ValueError: two are the same, or they cannot reach the threshold.
    """
    found = tuple(address(text) for text in texts)
    if len(set(found)) != len(found) or not 0 < threshold <= len(found):
        raise ValueError(f"{called} are different, and at least as many as the threshold")
    return found


def security(row: Mapping[str, Any]) -> BridgeClass | None:
    """Return the risk class of a bridge that others secure, as the operator names it, or None.

    Raises:
        ValueError: there is no such class.
    """
    if "security" not in row:
        return None
    name = str(row["security"]).strip().upper()
    if name not in BridgeClass.__members__:
        raise ValueError(f"security is one of {', '.join(BridgeClass.__members__).lower()}")
    return BridgeClass[name]


def timing(row: Mapping[str, Any]) -> LaneTiming:
    """Return the advertised times: `p95_s`, and `p50_s` or half of it.

    Raises:
        ValueError: the times are invalid.
        KeyError: `p95_s` is missing.
    """
    p95_ms = whole(row, "p95_s") * 1000
    p50_ms = whole(row, "p50_s") * 1000 if "p50_s" in row else p95_ms // 2
    if not 0 < p50_ms <= p95_ms:
        raise ValueError("p50_s is above 0 and at most p95_s")
    return LaneTiming(p50_ms, p95_ms)
