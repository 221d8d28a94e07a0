"""Write a record from one price file."""

from pathlib import Path

from policies.data.convert import merge_by_market, write
from policies.data.series import ReadOptions, read


def convert(
    series: Path, out: Path, accounts: int, seed: int, step_ms: int, how: ReadOptions | None = None
) -> int:
    """Write the record of a series file and return how many ticks it has.

    Raises:
        ValueError: the file has too few rows, or holds no prices.
    """
    merged = merge_by_market(read(series, how or ReadOptions()))
    return write(merged, out, accounts, seed, step_ms, series.name)
