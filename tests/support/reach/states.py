"""Every state that a checker could enter, found in the source, so that a new one appears by itself.

| Item | Example |
|---|---|
| A contract's function that changes state | `function Vault.release` |
| A reason for which a venue cancels an order | `cancellation perps: above the credit` |
| A reason for which the rules do not serve a request | `refusal credit not_free` |
| A kind of alert | `alert floor` |
"""

import inspect
import re
from collections.abc import Iterator
from typing import Any

from keeper.contracts import artifact
from keeper.node.monitoring.kinds import ALERT_KINDS
from keeper.snapshot import account_requests
from keeper.snapshot.clearing import credit, lenders, release
from keeper.snapshot.outcomes import Refusal
from tests.support.reach.recorder import ARTIFACTS

_REFUSING_CODE: dict[str, tuple[Any, ...]] = {
    "credit": (credit,),
    "withdrawal": (release,),
    "pool": (lenders, account_requests.pool_requests),
}


def functions() -> set[str]:
    """Return the functions that change state. The devnet's own contracts hold no user's money."""
    return {
        f"function {path.stem}.{entry['name']}"
        for path in ARTIFACTS.glob("*.json")
        if not path.stem.startswith("Dev")
        for entry in artifact(path.stem).abi
        if entry["type"] == "function" and entry["stateMutability"] not in ("view", "pure")
    }


def cancellations() -> set[str]:
    """Return the revert strings of `Perps.carry_out` and of all that it calls."""
    return {f"cancellation {text}" for text in _revert_strings("Perps", "carry_out", set())}


def _revert_strings(module: str, function: str, visited: set[tuple[str, str]]) -> Iterator[str]:
    path = ARTIFACTS.parent / f"{module}.vy"
    if (module, function) in visited or not path.exists():
        return
    visited.add((module, function))
    source = path.read_text()
    definition = re.search(rf"^def {function}\(.*?(?=^@|\Z)", source, re.MULTILINE | re.DOTALL)
    body = definition[0] if definition else ""
    yield from re.findall(r'"([a-z]+: [^"\n]+)"', body)
    for name, text in re.findall(
        r'^(\w+): constant\(String\[\d+\]\) = "(.+)"', source, re.MULTILINE
    ):
        if re.search(rf"\b{name}\b", body):
            yield text
    if module == "gated":  # it reaches the breaker through `raw_call`
        for called in re.findall(r'method_id\("(\w+)', body):
            yield from _revert_strings("Breaker", called, visited)
    for owner, called in re.findall(r"\b(\w+)\.(\w+)\(", body):
        # An immutable, such as ROUNDS, is named after its contract.
        other = owner.title() if owner.isupper() else owner
        yield from _revert_strings(module if owner == "self" else other, called, visited)


def refusals() -> set[str]:
    """Return each kind of request with each `Refusal` that its rule's source names."""
    return {
        f"refusal {request} {Refusal[name]}"
        for request, parts in _REFUSING_CODE.items()
        for part in parts
        for name in re.findall(r"\bRefusal\.([A-Z_]+)\b", inspect.getsource(part))
    }


def all_states() -> set[str]:
    """Return the items of all four kinds."""
    return functions() | cancellations() | refusals() | {f"alert {kind}" for kind in ALERT_KINDS}
