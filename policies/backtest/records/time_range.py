"""Select the part of a record between two times."""

import math
from collections.abc import Iterable, Mapping
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

import msgspec

from policies.backtest.trial import Settings, load
from policies.data.convert import NeededPrices
from policies.sandbox.discovery import describe, spec_of

Moment = str | date | None
"""A date or a time, also as ISO 8601 text. Without a zone it is in UTC."""


def range_ms(start: Moment, end: Moment) -> tuple[float, float]:
    """Return a range in unix milliseconds. It includes `start`, and excludes `end`.

    Raises:
        ValueError: a time cannot be read, or they are not in order.
    """
    since, until = _ms(start) if start else -math.inf, _ms(end) if end else math.inf
    if since >= until:
        raise ValueError(f"the range ends at {end}, which is not after its start, {start}")
    return since, until


def _ms(moment: str | date) -> float:
    try:
        time = datetime.fromisoformat(str(moment).strip())
    except ValueError:
        raise ValueError(
            f"{moment!r} is not a time; write 2024-08-05 or 2024-08-05T01:30"
        ) from None
    return time.replace(tzinfo=time.tzinfo or UTC).timestamp() * 1000


def needed_prices(
    start: Moment, end: Moment, manifests: Iterable[Mapping[str, Any]], rivals: Iterable[str]
) -> NeededPrices:
    """Return what policies and their rivals need of a price file, to play a range."""
    described = [*manifests, *(describe(spec_of(name).target) for name in rivals if start)]
    histories = tuple((one["history"], one["history_step_s"]) for one in described)
    return NeededPrices(*range_ms(start, end), histories)


def within(record: Path, settings: Settings, start: Moment, end: Moment) -> Settings:
    """Return the settings that play only a range of a record of prices.

    Raises:
        ValueError: the range is invalid, or holds no tick.
    """
    if not (start or end):
        return settings
    since, until = range_ms(start, end)
    times = [tick.at_ms for tick in load(record)[1]]
    before, last = sum(at < since for at in times), sum(at < until for at in times)
    # The accounts are opened at the tick `first`, and the backtest begins with the next one.
    first = max(1, before - 1) if before else 0
    ticks = last - first - bool(first)
    if ticks <= 0:
        ends = (
            f"{datetime.fromtimestamp(at / 1000, UTC):%Y-%m-%dT%H:%M}"
            for at in times[:1] + times[-1:]
        )
        raise ValueError(f"the range holds no prices; they run from {' to '.join(ends)} UTC")
    return msgspec.structs.replace(settings, first=first, ticks=ticks)
