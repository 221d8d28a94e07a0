"""The reason for refusing a proposal is part of the agreed state, so its wording is fixed."""

import ast
import hashlib
import inspect
from types import ModuleType

import pytest

from keeper.settings.parameters import change_limits, checks, parameter_set

RELEASED_DIGESTS = [
    (checks, "aaaa52b6d8c0aa6b"),
    (change_limits, "63e9679dd5960204"),
    (parameter_set, "484631f095cf1c54"),
]
"""Digests of each module's string literals in release 57c5806, without quoted annotations."""
NO_WORDING = {"_per_hour"}
"""Later literals that are part of no refusal."""
LATER_PARAMETERS = (
    "admitted",
    "borrowing_",
    "venue_initial_ppm",
    "confirmations",
    "allowance",
    "depths",
)
"""The release of the digests has no refusals for these."""


def string_literals(module: ModuleType) -> list[str]:
    """Return a module's distinct string literals, without its docstrings."""
    nodes = list(ast.walk(ast.parse(inspect.getsource(module))))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    values = (
        node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings
    )
    texts = {value for value in values if isinstance(value, str)} - NO_WORDING
    return sorted(text for text in texts if not text.startswith(LATER_PARAMETERS))


@pytest.mark.parametrize(("module", "digest"), RELEASED_DIGESTS)
def test_refusals_are_worded_as_released(module: ModuleType, digest: str) -> None:
    found = hashlib.sha256("\n".join(string_literals(module)).encode()).hexdigest()[:16]
    assert found == digest, "other wording splits a mixed committee, so it needs a new rule set"
