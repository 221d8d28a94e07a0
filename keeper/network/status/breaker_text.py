"""Describe a circuit breaker's rule and scope for the dashboard and for notifications.

A trip's scope is everything, a chain, a market or token, or a bridge class (the bridges that share
one trust model).
"""

from collections.abc import Mapping
from shlex import quote

from keeper.common.amounts import price_dollars
from keeper.common.condition import Condition, Remedy, bad, ok
from keeper.common.formatting import chain_name
from keeper.margin.breaker import DESCRIPTIONS, Trip, TripRule, feed_of, scope_text
from keeper.margin.readings import FEED_EXCLUDED
from keeper.node.dashboard import overview
from keeper.node.monitoring.conditions import Alert
from keeper.snapshot.decisions import AgreedPrice

RULE_NAMES: dict[str, str] = {
    TripRule.ORACLE: "unreliable price",
    TripRule.FEED: "untrusted feed",
    TripRule.STATE_AGE: "stale state",
    TripRule.CURSE: "finality violation",
    TripRule.NEGATIVE: "uncovered bad debt",
    TripRule.CASCADE: "liquidation cascade risk",
    TripRule.OUTFLOW: "large outflow",
    TripRule.EXPOSURE: "high bridge exposure",
    TripRule.PAUSE: "governance pause",
    TripRule.MEMBERS: "pause by the members",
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


def trip_condition(trip: Trip, prices: Mapping[bytes, AgreedPrice]) -> Condition:
    """Return a tripped breaker's alert. An excluded feed has none, because it needs no action."""
    subject = alert_subject(trip)
    explain = f"keeper audit breaker explain {trip.rule}"
    step = Remedy("See what it restricts, and for how long:", explain)
    if trip.rule is not TripRule.FEED:
        return bad("breaker", subject, cause_text(trip), step, tolerated=True)
    if trip.why == FEED_EXCLUDED:
        return ok("breaker", subject)
    chain, market = feed_of(trip.scope)
    name, price = scope_text(market), prices.get(market)
    feed = f"the {name} feed on {chain_name(chain)}"
    answers = {gap.chain: gap.price_e8 for gap in price.gaps} if price else {}
    if price is None or chain not in answers:
        return bad(
            "breaker", subject, f"{feed} has only just stopped disagreeing", step, tolerated=True
        )
    cause = f"{feed} says {price_dollars(answers.pop(chain))}, but "
    if price.in_doubt:
        others = (
            f"{price_dollars(answer)} on {chain_name(other)}" for other, answer in answers.items()
        )
        cause += f"keepers also read {' and '.join(others)}; liquidations and withdrawals may wait"
    else:
        cause += f"the agreed price is {price_dollars(price.price_e8)}"
    advice = "Compare it with an exchange. If this feed stays wrong, approve its exclusion:"
    command = f"keeper network approve exclusion {quote(name)} --chain {chain}"
    return bad("breaker", subject, cause, Remedy(advice, command), tolerated=not price.in_doubt)


def _place(scope: str) -> str:
    match scope.split(":"):
        case ["everywhere"]:
            return "on all chains"
        case ["chain", chain] if chain.isdigit():
            return f"on {chain_name(int(chain))}"
        case ["feed", chain, market] if chain.isdigit():
            return f"for {market} on {chain_name(int(chain))}"
        case ["class", bridge_class]:
            return f"for bridge class {bridge_class}"
        case _:
            return f"for {scope}"
