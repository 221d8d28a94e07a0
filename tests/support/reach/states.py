"""Every state that a checker could enter, found in the source, so that a new one appears by itself.

| Item | Example |
|---|---|
| A contract's function that changes state | `function Vault.release` |
| A reason for which a venue cancels an order | `cancellation perps: feed unavailable` |
| A reason for which the rules do not serve a request | `refusal credit not_free` |
| A kind of alert | `alert floor` |
"""

import inspect
import re
from typing import Any

from keeper.contracts import artifact
from keeper.node.monitoring.kinds import ALERT_KINDS
from keeper.snapshot.clearing import credit, release
from keeper.snapshot.clearing.pools import lenders
from keeper.snapshot.queries import account_requests
from keeper.snapshot.queries.outcomes import Refusal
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
    """Return the reasons with which `Perps` ends an order without a trade."""
    source = (ARTIFACTS.parent / "Perps.vy").read_text()
    return {f"cancellation {why}" for why in re.findall(r'why = convert\(b"([^"]+)"', source)}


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
