"""Check the shape of msgpack values from untrusted peers."""

from typing import Any


class MalformedField(Exception):
    """A field has the wrong shape."""


def as_uint(value: Any, bits: int = 64) -> int:
    """Return an unsigned integer of at most `bits` bits. A boolean is not one."""
    if type(value) is not int or not 0 <= value < 1 << bits:
        raise MalformedField
    return value


def as_bytes(value: Any, size: int) -> bytes:
    """Return exactly `size` bytes."""
    if type(value) is not bytes or len(value) != size:
        raise MalformedField
    return value


def as_list(value: Any, minimum: int, maximum: int) -> list[Any]:
    """Return a list whose length is within the bounds."""
    if type(value) is not list or not minimum <= len(value) <= maximum:
        raise MalformedField
    return value
