"""Name the view, task and field of a decision that does not fit the policy API."""

import re
from collections.abc import Iterable, Iterator

import msgspec

from policies import api

_STEP_FIELD = re.compile(r"(\$\.steps\[\d+\])\[([0-7])\]")


def invalid_field(view: int, decisions: Iterable[object]) -> str:
    """Return which field of the decisions cannot be encoded and why, or an empty text."""
    for decision in decisions:
        for problem in _problems(decision, type(decision).__name__):
            return f"{_place(view, getattr(decision, 'task', None))}: {problem}"
    return ""


class _Addressed(msgspec.Struct):
    task: bytes


def rejected(view: int, decision: msgspec.Raw, error: Exception) -> str:
    """Return the error of decoding a decision, which names the field, with its view and task."""
    try:
        task = msgspec.msgpack.decode(decision, type=_Addressed).task
    except (msgspec.DecodeError, RecursionError):
        task = None
    return f"{_place(view, task)}: {_STEP_FIELD.sub(_step_field, str(error))}"


def _step_field(found: re.Match[str]) -> str:
    """Name a step's field. Steps are encoded as arrays, so the decoder reports a position."""
    return f"{found[1]}.{api.PlanStep.__struct_fields__[int(found[2])]}"


def _place(view: int, task: object) -> str:
    """Return a view and, if it is known, a task as they appear in an error message."""
    return f"view {view}, task {task.hex()[:12]}" if isinstance(task, bytes) else f"view {view}"


def _problems(value: object, name: str) -> Iterator[str]:
    if isinstance(value, msgspec.Struct):
        for field in value.__struct_fields__:
            yield from _problems(getattr(value, field), f"{name}.{field}")
    elif isinstance(value, tuple | list):
        for at, item in enumerate(value):
            yield from _problems(item, f"{name}[{at}]")
    else:
        try:
            api.encoder().encode(value)
        except (TypeError, OverflowError, ValueError) as error:
            if isinstance(value, int) and isinstance(error, OverflowError):
                bits = 128 if isinstance(value, api.Wide) else 64
                yield f"{name} needs {value.bit_length() + 1} bits, but the field holds {bits}"
            else:
                yield f"{name}: {error}"
