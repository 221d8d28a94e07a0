"""The nearest-rank quantile, which is always one of the values."""

from collections import Counter
from collections.abc import Iterable

from keeper.common.units import PPM, ceil_div

P50, P95, P99 = 500_000, 950_000, 990_000


def quantile[Number: (int, float)](values: Iterable[Number] | Counter[Number], ppm: int) -> Number:
    """Return the smallest value that at least `ppm` of the values do not exceed, or 0 if empty.

    A `Counter` stands for each of its values as often as it was counted.
    """
    counts = Counter(values)
    rank = ceil_div(counts.total() * min(ppm, PPM), PPM)
    for value in sorted(counts):
        rank -= counts[value]
        if rank <= 0:
            return value
    return 0
