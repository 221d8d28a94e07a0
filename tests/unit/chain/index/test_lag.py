"""Lasting lags behind the agreed cut are reported once, and ordinary ones never."""

from itertools import groupby

import pytest

from keeper.chain.index.lag import CutLag


def reports(indexed_at):
    """Return whether a lag is reported in each second, with a cut at a new block every second."""
    lag, lines = CutLag(), []
    for now in range(300):
        lag.on_cut(now, now)
        lag.on_indexed(indexed_at(now), now)
        lines.append(bool(lag.report(now)))
    return lines


@pytest.mark.parametrize(
    "indexed_at",
    [
        lambda now: now + 1,
        lambda now: now - 1,
        lambda now: now - now % 60 if now % 60 < 14 else now,
    ],
)
def test_short_lags_are_not_reported(indexed_at):
    assert not any(reports(indexed_at))


@pytest.mark.parametrize("behind", [lambda now: now - 5, lambda now: now - now % 20])
def test_a_lasting_or_recurring_lag_is_reported_without_flapping(behind):
    lines = reports(lambda now: behind(now) if now < 200 else now)
    assert [key for key, _ in groupby(lines)] == [False, True, False]
    assert all(lines[25:200])
    assert not any(lines[210:])
