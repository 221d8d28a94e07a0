"""Store a short policy's `memory` in its state, in front of the state that `decide` returns."""

from numbers import Integral, Real
from typing import Any

import msgspec

_PREFIX = b"\xc1memory"
"""No msgpack, JSON or UTF-8 state starts with this byte."""


def unpack_memory(state: bytes) -> tuple[Any, bytes]:
    """Return the memory in a state, or an empty one, and the rest of the state."""
    if not state.startswith(_PREFIX):
        return {}, state
    return msgspec.msgpack.decode(state.removeprefix(_PREFIX), type=tuple[Any, bytes])


def pack_memory(memory: Any, state: bytes) -> bytes:
    """Return the state with a memory. An empty memory leaves it unchanged.

    Raises:
        TypeError: the memory holds a value that cannot be stored.
    """
    if isinstance(memory, dict) and not memory:
        return state
    try:
        return _PREFIX + msgspec.msgpack.encode((_storable(memory), state))
    except OverflowError:
        raise TypeError("self.memory holds an integer of more than 64 bits; use a float") from None


def _storable(value: object) -> object:
    """Convert NumPy's numbers, and refuse values such as sets, which would return as lists."""
    match value:
        case None | bool() | str() | bytes():
            return value
        case Integral():
            return int(value)
        case Real():
            return float(value)
        case list() | tuple():
            return tuple(map(_storable, value))
        case dict():
            return {_storable(key): _storable(item) for key, item in value.items()}
        case _:
            raise TypeError(
                "self.memory holds numbers, text, bytes, lists and dictionaries,"
                f" not {type(value).__name__}"
            )
