"""Describe a circuit breaker's rule and scope for the dashboard and for notifications.

A trip's scope is everything, a chain, a market or token, or a bridge class (the bridges that share
one trust model).
"""

from keeper.common.formatting import chain_name
from keeper.margin.breaker import DESCRIPTIONS, Trip, TripRule, scope_text
from keeper.node.dashboard import overview
from keeper.node.monitoring.conditions import Alert

RULE_NAMES: dict[str, str] = {
    TripRule.ORACLE: "unreliable price",
    TripRule.STATE_AGE: "stale state",
    TripRule.CURSE: "finality violation",
    TripRule.NEGATIVE: "uncovered bad debt",
    TripRule.CASCADE: "liquidation cascade risk",
    TripRule.OUTFLOW: "large outflow",
    TripRule.EXPOSURE: "high bridge exposure",
    TripRule.PAUSE: "governance pause",
}


def alert_subject(trip: Trip) -> str:
    """Return the subject of a breaker's alert. It is released as a Prometheus label value."""
    return f"{trip.rule.value} {scope_text(trip.scope)}"


def subject_text(subject: str) -> str:
    """Return an `alert_subject` in words: uncovered bad debt on chain 31502."""
    rule, _, scope = subject.partition(" ")
    return f"{RULE_NAMES.get(rule, rule)} {_place(scope)}"


def history_subject(alert: Alert, resolved: bool) -> str:
    """Return the subject of any alert of a network node, for the history."""
    if alert.kind != "breaker":
        return overview.subject_text(alert, resolved)
    text = subject_text(alert.about)
    return f"it had tripped because of {text}" if resolved else text


def cause_text(trip: Trip) -> str:
    """Return a clause with the scope and the cause of a tripped breaker."""
    return f"{_place(scope_text(trip.scope))}, {DESCRIPTIONS[trip.rule]}"


def _place(scope: str) -> str:
    match scope.split(":"):
        case ["everywhere"]:
            return "on all chains"
        case ["chain", chain] if chain.isdigit():
            return f"on {chain_name(int(chain))}"
        case ["class", bridge_class]:
            return f"for bridge class {bridge_class}"
        case _:
            return f"for {scope}"
