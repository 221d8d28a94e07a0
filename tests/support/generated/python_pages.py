"""The generated pages of the Python interfaces: a policy's types, and the trader's client."""

import ast
import inspect
from collections.abc import Iterable, Iterator
from typing import Any

from keeper import trader as client
from keeper.trader.standby.borrower import Standby
from policies import api

POLICY_OPENING = """\
# Policy types

This page is generated from the declarations of `policies.api`, from which a policy imports all
these names. [Policies](policy-api.md) says how to write, check and run one.

Money is in µUSD (10⁻⁶ USD), prices in 10⁻⁸ USD, and rates in parts per million (ppm). A market or
an asset is its symbol, padded with zeros to 32 bytes. A venue or a bridge is a 20-byte address.
"""
POLICY_SECTIONS = {
    "Short policies": "LiquidationPolicy TaskQuote FillingPolicy OrderQuote RoutingPolicy setting",
    "The full interface": "Policy Manifest Kind Act PlanStep Skip Defer",
    "The view": "MarketView Account Leg Price PastPrices Depth Gas Holding BridgeQuote Breaker"
    " Task Term Order Duty PastAuction Bond BondLock Venue Wide",
    "Functions": "symbol legs_of recent_prices plot",
}
CLIENT_OPENING = """\
# Client methods

This page is generated from the declarations of `keeper.trader`.
[Python client](client.md) has examples, and describes errors and interruptions.
"""


def policy_types() -> str:
    """Return docs/reference/policy-types.md: everything that a policy receives and returns."""
    sections = {
        title: [getattr(api, name) for name in names.split()]
        for title, names in POLICY_SECTIONS.items()
    }
    return _page(POLICY_OPENING, sections)


def client_methods() -> str:
    """Return docs/reference/client-methods.md: the client's methods and their results."""
    exported = [getattr(client, name) for name in client.__all__]
    results = [one for one in exported if not issubclass(one, (client.Client, Exception))]
    return _page(CLIENT_OPENING, {"Operations": [client.Client, Standby], "Results": results})


def _page(opening: str, sections: dict[str, list[Any]]) -> str:
    lines = [opening]
    for title, members in sections.items():
        lines += [f"## {title}", ""]
        for member in members:
            source = inspect.getsource(member)
            shown = _declaration(ast.parse(source).body[0], source.splitlines())
            lines += [f"### {member.__name__}", "", "```python", *shown, "```", ""]
    return "\n".join(lines)


def _declaration(node: ast.stmt, lines: list[str]) -> Iterator[str]:
    """Yield the source of a class or function, without function bodies and private members."""
    assert isinstance(node, ast.ClassDef | ast.FunctionDef)
    first, *rest = node.body
    if isinstance(node, ast.ClassDef):
        yield f"class {node.name}:"
        yield from lines[first.lineno - 1 : first.end_lineno]
        members = list(_members(rest, lines))
        yield from ["", *members] if members and members[0] else members
        return
    start = min([node.lineno, *(one.lineno for one in node.decorator_list)])
    if ast.get_docstring(node) or first.lineno == node.lineno:
        yield from lines[start - 1 : first.end_lineno]
    else:
        yield "\n".join(lines[start - 1 : first.lineno - 1]) + " ..."


def _members(nodes: Iterable[ast.stmt], lines: list[str]) -> Iterator[str]:
    for node in nodes:
        if not isinstance(node, ast.FunctionDef):
            names = (one.id for one in ast.walk(node) if isinstance(one, ast.Name))
            if not any(name.startswith("_") for name in names):
                yield from lines[node.lineno - 1 : node.end_lineno]
        elif node.name == "__init__" or not node.name.startswith("_"):
            yield ""
            yield from _declaration(node, lines)
