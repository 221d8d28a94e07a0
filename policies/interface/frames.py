"""The msgpack messages (frames) between a keeper (the host) and a policy's process (the child).

Their layout has the version `API`. Appending a field with a default does not change the version,
because older frames and recordings still decode.
"""

from collections.abc import Callable, Sequence
from typing import Annotated, Any, SupportsIndex

import msgspec

from policies.interface.decisions import Decision
from policies.interface.policy import Kind
from policies.interface.units import Wide
from policies.interface.view import MAX_HISTORY, MarketView


class Request(msgspec.Struct, frozen=True, array_like=True):
    """Host to child: a view to decide on, with the state of the previous answer."""

    view: MarketView
    state: bytes


class Ready(msgspec.Struct, frozen=True, tag="ready", omit_defaults=True):
    """Child to host, once: the plug-in was loaded and configured."""

    api: str
    kind: Kind
    budget_ms: int
    mem_mb: int
    wants: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()
    history: Annotated[int, msgspec.Meta(ge=0, le=MAX_HISTORY)] = 0
    history_step_s: Annotated[int, msgspec.Meta(ge=1)] = 60


class Answer(msgspec.Struct, frozen=True, tag="answer", omit_defaults=True):
    """Child to host: the decisions on one view."""

    view: int
    decisions: tuple[Decision, ...]
    state: bytes
    plotted: dict[str, float] = {}


class Fault(msgspec.Struct, frozen=True, tag="fault", omit_defaults=True):
    """Child to host: the cause of a failure. The child exits after sending it."""

    cause: str
    detail: str
    trace: str = ""
    """The traceback, from the policy's first frame."""


Reply = Ready | Answer | Fault


def _encode_wide(value: object) -> object:
    if isinstance(value, Wide):
        return int.to_bytes(value, 16, "big", signed=True)
    if isinstance(value, SupportsIndex):  # such as NumPy's integers
        return value.__index__()
    if isinstance(value, Sequence):  # such as the accounts of a backtest's view
        return tuple(value)
    raise TypeError(f"a policy frame holds integers, bytes and text, not {type(value).__name__}")


def _decode_wide(kind: type, value: object) -> object:
    if kind is Wide and isinstance(value, int):
        return Wide(value)
    if kind is Wide and isinstance(value, bytes) and len(value) == 16:
        return Wide(int.from_bytes(value, "big", signed=True))
    raise ValueError(f"expected 16 bytes or an integer for {kind.__name__}")


def encoder() -> msgspec.msgpack.Encoder:
    """Return an encoder that knows `Wide`."""
    return msgspec.msgpack.Encoder(enc_hook=_encode_wide)


def decoder(kind: Any) -> Callable[..., Any]:
    """Return the function that strictly decodes a bytes-like object as the frame type `kind`."""
    return msgspec.msgpack.Decoder(kind, dec_hook=_decode_wide).decode
