"""Query the circuit breakers' board as `Breaker.vy` does."""

from collections.abc import Iterable

from keeper.margin.breaker import GLOBAL_SCOPE, Board, BreakerLevel, RestrictedAction, scope_text


def allowed(
    board: Board, action: RestrictedAction, scopes: Iterable[bytes]
) -> tuple[BreakerLevel, tuple[str, ...]]:
    """Return the strictest level of an action over scopes (and everywhere), and why."""
    relevant = {GLOBAL_SCOPE, *scopes}
    level, reasons = BreakerLevel.CLOSED, []
    for trip in board:
        trip_level = dict(trip.grades).get(action, BreakerLevel.CLOSED)
        if trip.scope in relevant and trip_level > BreakerLevel.CLOSED:
            level = max(level, trip_level)
            reasons.append(f"{trip.rule.value} ({scope_text(trip.scope)}): {trip.why}")
    return level, tuple(reasons)
