"""Find likely mistakes in the decisions of a policy that passes its checks."""

import re
from collections import Counter
from collections.abc import Sequence

from keeper.common.text import printable
from policies.api import Act, Decision, Kind

NO_ACTS = (
    "the policy never acted, so its steps are untested; try another --config or --record with"
    " `keeper policy check`"
)
UNIT = "bids are in µUSD, like `quote.profit`, and one dollar is 1,000,000"
TINY_BID_DIVISOR = 1_000
"""A bid in dollars or cents is below the profit divided by this."""


def warning_of(kind: Kind, decisions: Sequence[Decision]) -> str:
    """Return the likely mistake behind all decisions of a run, or an empty string."""
    acts = [decision for decision in decisions if isinstance(decision, Act)]
    if not acts:
        return NO_ACTS + _usual_reason(decisions)
    if kind not in (Kind.LIQUIDATION, Kind.FILLING):
        return ""
    bids = [act for act in acts if act.price > 0 and act.profit > 0]
    for problem, suspects in (
        ("too low to win", [act for act in bids if act.price * TINY_BID_DIVISOR < act.profit]),
        ("so high that a win can lose money", [act for act in bids if act.price > act.profit]),
    ):
        if 2 * len(suspects) > len(bids):
            return (
                f"{len(suspects)} of {len(bids)} bids are {problem}, such as"
                f" {suspects[0].price:,} for a profit of {suspects[0].profit:,}; {UNIT}"
            )
    return ""


def _usual_reason(decisions: Sequence[Decision]) -> str:
    """Return a sentence with the most frequent reason, whatever its numbers."""
    if not decisions:
        return ""
    patterns = [re.sub(r"\d+", "", decision.why) for decision in decisions]
    ((usual, _),) = Counter(patterns).most_common(1)
    reason = printable(decisions[patterns.index(usual)].why)
    return f". Its usual reason: {reason}" + (f"; {UNIT}" if "minimum bid" in reason else "")
