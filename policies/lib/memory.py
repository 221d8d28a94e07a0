"""Store a short policy's `memory` in its state, in front of the state that `decide` returns."""

from collections.abc import Callable
from functools import cached_property, wraps
from inspect import getattr_static, unwrap
from types import FunctionType
from typing import Any

import msgspec

from policies.interface.view import MarketView

_PREFIX = b"\xc1memory"
"""No msgpack, JSON or UTF-8 state starts with this byte."""
_MAX_INT_BITS = 63
_Decide = Callable[[Any, MarketView, bytes], object]


class WithMemory:
    """A policy with a stored `memory`. One that creates that attribute itself keeps its own."""

    _memory_is_stored = False
    _memory_state: bytes | None = None
    """The state of the view in progress; None between views."""
    _memory_at_start: bytes | None = None
    """What `__init__` has put into the memory, packed."""

    @cached_property
    def memory(self) -> dict[Any, Any]:
        """A dictionary that is stored after each view."""
        if _probes_for_memory(type(self)):
            raise AttributeError("this policy tests whether it has `memory`, so it must create it")
        self._memory_is_stored = True
        memory: dict[Any, Any] = unpack_memory(self._memory_state or b"")[0]
        return memory


def _probes_for_memory(policy_class: type[Any]) -> bool:
    """Return whether a method tests for the attribute, as in policies from before it existed."""
    return any(
        "memory" in method.__code__.co_consts
        and not {"hasattr", "getattr"}.isdisjoint(method.__code__.co_names)
        for base in policy_class.__mro__
        for member in vars(base).values()
        if isinstance(method := unwrap(member), FunctionType)
    )


def store_memory_of(policy_class: type[Any]) -> None:
    """Make a class's `decide`, which may come from a mixin, load and store the memory."""
    decide = getattr_static(policy_class, "decide")
    if isinstance(decide, FunctionType) and not hasattr(decide, "stores_memory"):
        policy_class.decide = _with_memory(decide)
        policy_class.decide.stores_memory = True


def _with_memory(decide: _Decide) -> _Decide:
    @wraps(decide)
    def remembering(policy: WithMemory, view: MarketView, state: bytes) -> object:
        if policy._memory_state is not None:  # a call of `super().decide`
            return decide(policy, view, state)
        if policy._memory_at_start is None:
            policy._memory_at_start = _pack(policy.memory, b"") if policy._memory_is_stored else b""
        memory, rest = unpack_memory(state)
        if policy._memory_is_stored:
            policy.memory = unpack_memory(policy._memory_at_start)[0] | memory
        policy._memory_state = state
        try:
            answer = decide(policy, view, rest)
        finally:
            policy._memory_state = None
        if policy._memory_is_stored:
            memory = policy.memory
        if isinstance(answer, tuple | list) and len(answer) == 2 and isinstance(answer[1], bytes):
            return answer[0], _pack(memory, answer[1])
        return answer  # the caller explains what is wrong with it

    return remembering


class _LargeInt(int):
    """An integer that msgpack cannot hold, such as a size with 18 decimals."""


_ENCODER = msgspec.msgpack.Encoder(enc_hook=lambda large: msgspec.msgpack.Ext(0, b"%x" % large))
_DECODER = msgspec.msgpack.Decoder(
    tuple[dict[Any, Any], bytes], ext_hook=lambda _, digits: int(bytes(digits), 16)
)


def unpack_memory(state: bytes) -> tuple[dict[Any, Any], bytes]:
    """Return the memory in a state, or an empty one, and the rest of the state."""
    if not state.startswith(_PREFIX):
        return {}, state
    return _DECODER.decode(state.removeprefix(_PREFIX))


def _pack(memory: object, state: bytes) -> bytes:
    """Return the state with a memory. An empty memory leaves it unchanged."""
    if not isinstance(memory, dict):
        raise TypeError(f"self.memory must stay a dictionary, but is a {type(memory).__name__}")
    return _PREFIX + _ENCODER.encode((_storable(memory), state)) if memory else state


def _storable(value: Any) -> object:
    """Convert NumPy's numbers, and refuse values such as sets, which would return as lists."""
    if type(value).__module__ == "numpy" and getattr(value, "shape", None) == ():
        value = value.item()
    if value is None or isinstance(value, bool | float | str | bytes):
        return value
    if isinstance(value, int):
        return _LargeInt(value) if value.bit_length() > _MAX_INT_BITS else int(value)
    if type(value) in (list, tuple):
        return tuple(map(_storable, value))
    if type(value) is dict:
        return {_storable(key): _storable(item) for key, item in value.items()}
    raise TypeError(
        "self.memory holds numbers, text, bytes, and plain lists and dictionaries,"
        f" not {type(value).__name__}"
    )
