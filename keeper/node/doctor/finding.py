"""The result of a check: a grade, the measured values, and a remedy."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum


class Grade(StrEnum):
    """The severity of a finding. A node with a `BAD` finding cannot work."""

    FINE = "fine"
    ODD = "odd"
    BAD = "bad"


@dataclass(frozen=True, slots=True)
class Finding:
    """One check's result. Every finding that is not fine has a remedy."""

    check: str
    grade: Grade
    says: str
    remedy: str = ""


def fine(check: str, says: str) -> Finding:
    """Return a passed check."""
    return Finding(check, Grade.FINE, says)


def odd(check: str, says: str, remedy: str) -> Finding:
    """Return a warning, with which the node can still work."""
    return Finding(check, Grade.ODD, says, remedy)


def bad(check: str, says: str, remedy: str) -> Finding:
    """Return an error that prevents the node from working."""
    return Finding(check, Grade.BAD, says, remedy)


def fit(found: Iterable[Finding]) -> bool:
    """Return whether a node can start."""
    return all(finding.grade is not Grade.BAD for finding in found)
