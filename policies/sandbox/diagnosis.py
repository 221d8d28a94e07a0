"""Name the view, task and field of a decision that does not fit the policy API.

A step's `numbers` are its named integer arguments.
"""

import re
from collections.abc import Container, Iterable, Iterator

import msgspec

from policies import api

_STEP_FIELD = re.compile(r"(\$\.steps\[\d+\])\[([0-7])\]")
REQUIRED_NUMBERS = {
    "liquidate": ("size",),
    "reduce": ("size",),
    "open": ("size",),
    "swap": ("amount", "least_out"),
    "bridge": ("amount", "destination", "least_out"),
}
"""The integer arguments that each kind of step needs. `least_out` is the minimum output."""
SIZES = ("size", "amount")


def missing_number(steps: Iterable[api.PlanStep], only: Container[str] | None = None) -> str:
    """Return a message about the first required number that a step lacks, or an empty string."""
    for step in steps:
        present = [name for name, _ in step.numbers]
        for name in REQUIRED_NUMBERS.get(step.kind, ()):
            if name not in present and (only is None or name in only):
                return f"lacks the number {name!r} in step {step.id!r}, which has {present}"
    return ""


def missing_size(view: int, decisions: Iterable[api.Decision]) -> str:
    """Return a message about the first step without its size or amount, or an empty string."""
    for act in decisions:
        if isinstance(act, api.Act) and (problem := missing_number(act.steps, SIZES)):
            return f"{_location(view, act.task)}: the act {problem}"
    return ""


def invalid_field(view: int, decisions: Iterable[object]) -> str:
    """Return a message about the first field that cannot be encoded, or an empty string."""
    for decision in decisions:
        for problem in _problems(decision, type(decision).__name__):
            return f"{_location(view, getattr(decision, 'task', None))}: {problem}"
    return ""


class _TaskOnly(msgspec.Struct):
    task: bytes


def decoding_error(view: int, decision: msgspec.Raw, error: Exception) -> str:
    """Return the error of decoding a decision, which names the field, with its view and task."""
    try:
        task = msgspec.msgpack.decode(decision, type=_TaskOnly).task
    except msgspec.DecodeError, RecursionError:
        task = None
    return f"{_location(view, task)}: {_STEP_FIELD.sub(_step_field, str(error))}"


def _step_field(match: re.Match[str]) -> str:
    """Name a step's field. Steps are encoded as arrays, so the decoder reports a position."""
    return f"{match[1]}.{api.PlanStep.__struct_fields__[int(match[2])]}"


def _location(view: int, task: object) -> str:
    """Return a view and, if it is known, a task as they appear in an error message."""
    return f"view {view}, task {task.hex()[:12]}" if isinstance(task, bytes) else f"view {view}"


def _problems(value: object, name: str) -> Iterator[str]:
    if isinstance(value, msgspec.Struct):
        for field in value.__struct_fields__:
            yield from _problems(getattr(value, field), f"{name}.{field}")
    elif isinstance(value, tuple | list):
        for at, item in enumerate(value):
            yield from _problems(item, f"{name}[{at}]")
    elif value is not msgspec.UNSET:
        try:
            api.encoder().encode(value)
        except (TypeError, OverflowError, ValueError) as error:
            if isinstance(value, int) and isinstance(error, OverflowError):
                # `Wide` marks an integer that is encoded in 16 signed bytes.
                bits = 128 if isinstance(value, api.Wide) else 64
                yield f"{name} needs {value.bit_length() + 1} bits, but the field holds {bits}"
            else:
                yield f"{name}: {error}"
