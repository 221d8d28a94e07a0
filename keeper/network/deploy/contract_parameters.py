"""Name the parameters that a deployment copies into contracts, where no proposal changes them."""

from collections.abc import Iterable

_LANE = "each Breaker keeps its limit until a quorum calls its `set_lane`"
_OUTFLOW = (
    "each Breaker keeps its limit on withdrawals until a quorum calls its `set_outflow`;"
    " only the keepers' own breaker changes"
)
_STEPS = "each Breaker keeps its deployed value for changes of its own limits"
_VENUE = "each venue keeps its deployed value"
_KEPT = {
    **dict.fromkeys(("lane_capacity", "lane_rate"), _LANE),
    **dict.fromkeys(("outflow_window_s", "outflow_retained_ppm", "outflow_begin"), _OUTFLOW),
    **dict.fromkeys(("step_ppm", "step_delay_s", "step_expiry_s"), _STEPS),
    **dict.fromkeys(("public_after_blocks", "bonus_max_ppm"), _VENUE),
    **dict.fromkeys(("initial_ppm", "venue_initial_ppm", "maintenance_ppm"), _VENUE),
}


def contract_warnings(fields: Iterable[str]) -> list[str]:
    """Return a warning for each such field, given paths like `breakers.lane_rate`."""
    return [
        f"{field} changes no contract: {kept}"
        for field in fields
        if (kept := _KEPT.get(field.rpartition(".")[2]))
    ]
