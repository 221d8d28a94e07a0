"""Tell from the reason of a `Skip` whether the policy is hindered, or has nothing to do.

A `Skip` has only its text, so the built-in policies and the base classes mark it with a phrase.
"""

import hashlib

SHORT = "no bridge can refill it within limits"
NO_BALANCE = "this keeper has no balance of"
"""A routing policy's reason has one of these if a target stays unmet."""
CLOSED_LANES = "the keeper's limits or a fault leave its lanes no capacity"
"""A node replaces this phrase with the limit or the fault, which a policy does not see."""
TOO_LATE, NO_FUNDS = "the deadline is only", "held there"
"""Two reasons of a filling policy."""

NOTHING_TO_DO = (
    "the account is healthy",
    "the account is not in the view",
    "nothing in this market",
    "health is already at the target",
    "past its deadline",
    TOO_LATE,
    "it would lose",
    "would earn -",
    "profit -",
    "the policy is paused",
)
_OBSTACLES = {
    NO_FUNDS: "add funds there, or let a routing policy move them",
    "is above the limit of": "see most_value",
    "needs a bond lock": "add to the bond",
    "no free ": "add funds there",
    "leave nothing to close": "see max_volume and max_impact_ppm",
    "volume or price impact": "see max_volume and max_impact_ppm",
    "volume and price impact": "see max_volume and max_impact_ppm",
    " ms old": "see max_age_ms",
    "no price for": "",
    "has no price": "",
    "no gas price": "",
    "a breaker stops": "",
    "no route that sells": "",
    "no position to reduce": "",
    "the account needs collateral": "",
}
SETTINGS = _OBSTACLES | {
    "would earn": "see least_profit and least_profit_ppm",
    "and minimum profit": "see min_profit",
}


def refill_task(chain: int, asset: bytes) -> bytes:
    """Return the task id of a routing policy's decisions on one balance."""
    return hashlib.sha256(b"routing" + chain.to_bytes(8, "big") + asset).digest()


def is_shortfall(why: str) -> bool:
    """Return whether a routing policy says that it cannot meet a target."""
    return SHORT in why or NO_BALANCE in why


def has_nothing_to_do(why: str) -> bool:
    """Return whether no policy should do the work, because it is needless or would lose money."""
    return any(phrase in why for phrase in NOTHING_TO_DO)


def is_hindered(why: str) -> bool:
    """Return whether a limit, or a lack of funds or prices, keeps the policy from its work."""
    return any(phrase in why for phrase in _OBSTACLES)


def with_setting(why: str) -> str:
    """Return a reason with the setting or the funds that decide it, if they are known."""
    hints = (hint for phrase, hint in SETTINGS.items() if phrase in why)
    return "; ".join(filter(None, (why, next(hints, ""))))
