"""The guard's floor for how quickly health falls is what ETH did on 17 August 2023."""

import csv
import lzma

from keeper.guard.volatility import CRASH_PPM, TIMES, pace_of
from tests.support.shared import shared_path


def closes(day: str) -> list[tuple[int, int]]:
    """Return (second of the day, price in 10**-8 USD) of each minute."""
    file = shared_path(f"data/univ3-usdc-weth-polygon-{day}.minute.csv.xz")
    with lzma.open(file, "rt") as rows:
        ticks = [row["closeTick"] for row in csv.DictReader(rows)]
    return [(60 * at, int(1.0001 ** -float(tick) * 1e20)) for at, tick in enumerate(ticks) if tick]


def test_the_floor_is_that_crash() -> None:
    seen = pace_of(closes("2023-08-17")).worst_ppm
    for seconds, crash, worst in zip(TIMES.bucket_s, CRASH_PPM, seen, strict=True):
        if seconds >= 60:
            assert worst <= crash * 102 // 100, f"within {seconds} s it fell {worst} ppm"
            assert crash < 2 * worst or seconds == 60


def test_learnt_from_the_days_before_it_covers_that_day() -> None:
    calm, crash = pace_of(closes("2023-08-16")), pace_of(closes("2023-08-17"))
    for seconds, worst in zip(TIMES.bucket_s, crash.worst_ppm, strict=True):
        assert calm.fall(seconds) >= worst * 98 // 100
