"""Limit parameter changes: small steps, a timelock, and an expiry for old proposals.

    proposed ──── step_delay_s ────▶ may apply ──── step_expiry_s ────▶ expired

    each number   |new − old| ≤ step_ppm of old, or the minimum step
    rows          keep their order; new markets, assets and chains are appended; none is removed
    depths        a new row has at most the default depth, so it can only raise the price impact
    identifiers   symbols, decimals, groups, chains and classes are fixed for the network
    admitted      any list, because a committee changes only a few seats in each epoch

The limits come from the set in force, so a proposal cannot loosen the limits that apply to it.

The reason for a refusal becomes part of the agreed state (keeper/snapshot/committee/governance.py),
so keepers that word it differently would derive different snapshots. Do not reword the messages.
"""

import dataclasses
from collections.abc import Iterator

from keeper.common.units import PPM
from keeper.settings.parameters.breakers import BreakerParameters
from keeper.settings.parameters.clearing import DEFAULT_DEPTH_UUSD
from keeper.settings.parameters.parameter_set import Parameters

MIN_STEP_PPM = 1_000
"""A rate may always move by a tenth of a percent, so that it can leave zero."""
MIN_STEP = 1
"""Any other number may always move by one."""
MAX_INITIAL_VALUE = 100 * PPM
"""An optional parameter, an amount in µUSD, may be set for the first time to at most this."""
IDENTIFIER_FIELDS = frozenset({"decimals", "group", "chain", "bridge_class"})
"""Numeric fields that are identifiers and not quantities, so they must not change."""

FIXED_FIELDS = frozenset({"committee_ppm", "consistency_ppm", "protocol_ppm", "venue_initial_ppm"})
"""Each venue's contract fixes its ratios and the split of auction prices."""
DECREASE_ONLY_FIELDS = frozenset({"initial_ppm"})
"""Fields that may only decrease.

A venue's contract has a fixed initial margin ratio, and credit is safe only while that ratio is at
least this one.
"""
APPENDABLE_TABLES = frozenset(
    {"underlyings", "assets", "markets", "chains", "settlement_assets", "depths"}
)
"""Tables to which rows may be appended, because no account has a position in a new row yet."""


def refused_step(old: int, new: int, limits: BreakerParameters, min_step: int = 0) -> str | None:
    """Return why a number may not go from old to new in one step, or None."""
    max_step = max(abs(old) * limits.step_ppm // PPM, min_step)
    if abs(new - old) > max_step:
        return f"a step from {old} to {new} is larger than {max_step}"
    return None


def wait_s(proposed_at: int, now: int, limits: BreakerParameters) -> int | None:
    """Return the seconds until a proposal may apply, 0 when it may now, None when it expired."""
    ready = proposed_at + limits.step_delay_s
    if now > ready + limits.step_expiry_s:
        return None
    return max(0, ready - now)


def refused_change(old: Parameters, new: Parameters) -> str | None:
    """Return the reason for the first change that exceeds its limit, or None."""
    added = new.clearing.depths[len(old.clearing.depths) :]
    if any(row.depth > DEFAULT_DEPTH_UUSD for row in added):
        return f"depths: a new row has a depth above {DEFAULT_DEPTH_UUSD}"
    return next(_refusals("", old, new, old.breakers), None)


def _refusals(name: str, old: object, new: object, limits: BreakerParameters) -> Iterator[str]:
    if dataclasses.is_dataclass(old):
        for parameter in dataclasses.fields(old):
            if parameter.init and parameter.name != "admitted":
                inner = f"{name}.{parameter.name}".lstrip(".")
                before, after = getattr(old, parameter.name), getattr(new, parameter.name)
                # A parameter with a default of 0 is unset while it has that value.
                is_unset = parameter.default == before == 0 and parameter.name not in FIXED_FIELDS
                if not (is_unset and after <= MAX_INITIAL_VALUE):
                    yield from _refusals(inner, before, after, limits)
    elif isinstance(old, tuple) and isinstance(new, tuple):
        grows = name.rpartition(".")[2] in APPENDABLE_TABLES
        if len(new) != len(old) and not (grows and len(new) > len(old)):
            yield f"{name} has {len(new)} rows, not {len(old)}"
        for at, (before, after) in enumerate(zip(old, new, strict=False)):
            yield from _refusals(f"{name}[{at}]", before, after, limits)
    elif isinstance(old, int) and isinstance(new, int):
        field = name.rpartition(".")[2].partition("[")[0]
        if field in IDENTIFIER_FIELDS and old != new:
            yield f"{name} names something and cannot change from {old} to {new}"
        elif field in FIXED_FIELDS and old != new:
            yield f"{name} cannot change from {old} to {new}: it is fixed with the venues"
        elif field in DECREASE_ONLY_FIELDS and new > old:
            yield f"{name} cannot rise from {old} to {new}: venues would accept more than it covers"
        elif field not in IDENTIFIER_FIELDS:
            # `scenarios` holds the price moves of the margin stress tests, also in ppm.
            min_step = MIN_STEP_PPM if field.endswith("_ppm") or field == "scenarios" else MIN_STEP
            refused = refused_step(old, new, limits, min_step)
            if refused is not None:
                yield f"{name}: {refused}"
    elif old != new:
        yield f"{name} names something and cannot change"
