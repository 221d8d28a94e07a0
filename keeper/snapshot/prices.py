"""Judge the age and the spread of oracle answers.

A price is fresh if its publication time is within the maximum age before the tick, and no further
after it than the allowed clock skew. Many feeds publish only when the price moves or their
heartbeat elapses, so a price stays valid until then.
"""

from collections.abc import Sequence

from keeper.common.units import PPM

CLOCK_SLACK_MS = 15_000
"""Allowed skew of a block timestamp ahead of our clock. Ethereum allows 15 s."""


def is_recent(published_at: int, max_age_ms: float, now_ms: int) -> bool:
    """Return whether an answer of a unix time is fresh."""
    return -CLOCK_SLACK_MS <= now_ms - published_at * 1000 <= max_age_ms


def spread_ppm(ascending: Sequence[int], faults: int) -> int:
    """Return the spread of members' answers without the f lowest and f highest, which may lie."""
    trimmed = ascending[faults : len(ascending) - faults]
    return (trimmed[-1] - trimmed[0]) * PPM // max(1, trimmed[0]) if trimmed else 0
