"""The result of a `keeper doctor` check: a grade, the measured values, and a remedy."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

RpcCall = Callable[[str, str, Sequence[Any]], Awaitable[Any]]
"""(endpoint, method, params) → result, or RemoteFault."""
EndpointCall = Callable[..., Awaitable[Any]]
"""An `RpcCall` that is bound to one endpoint: (method, params…) → result."""
ContractRead = Callable[..., Awaitable[tuple[Any, ...]]]
"""Calls a view function: (address, contract name, function, arguments…) → decoded results."""


class Grade(StrEnum):
    """The severity of a finding. A node with a `FAILURE` finding cannot work."""

    OK = "fine"
    WARNING = "odd"
    FAILURE = "bad"


@dataclass(frozen=True, slots=True)
class Finding:
    """One check's result. Every finding that is not OK has a remedy."""

    check: str
    grade: Grade
    message: str
    remedy: str = ""
    is_note: bool = False


def ok(check: str, message: str) -> Finding:
    """Return a passed check."""
    return Finding(check, Grade.OK, message)


def note(check: str, message: str) -> Finding:
    """Return information that is neither a passed check nor a reason for `--strict` to fail."""
    return Finding(check, Grade.OK, message, is_note=True)


def advice(check: str, message: str, remedy: str) -> Finding:
    """Return a warning that loses no funds and that the operator cannot end. It is a note."""
    return Finding(check, Grade.WARNING, message, remedy, is_note=True)


def warning(check: str, message: str, remedy: str) -> Finding:
    """Return a warning, with which the node can still work."""
    return Finding(check, Grade.WARNING, message, remedy)


def failure(check: str, message: str, remedy: str) -> Finding:
    """Return an error that prevents the node from working."""
    return Finding(check, Grade.FAILURE, message, remedy)


def can_start(findings: Iterable[Finding]) -> bool:
    """Return whether a node can start."""
    return all(finding.grade is not Grade.FAILURE for finding in findings)
