"""A range of a price file gives the results that it gives in the whole converted file."""

import pytest

import policies
from policies.api import LiquidationPolicy, recent_prices
from policies.data.sources import as_record

RANGE = {"start": "2024-10-04T05:00:05", "end": "2024-10-04T05:20"}


class Trend(LiquidationPolicy, history=30, history_step_s=300):
    def bid(self, quote, view):
        return quote.profit - sum(recent_prices(view, "ETH-USD")) % 1_000


@pytest.mark.slow
@pytest.mark.parametrize("path_seed", [None, 1])
def test_a_cut_range_keeps_its_results(tmp_path, path_seed):
    prices = [2_000 + at % 7 - 30 * min(15, max(0, at - 300)) for at in range(400)]
    rows = (f"{1_728_000_000 + 60 * at},{p},{p + 5},{p - 5},{p}" for at, p in enumerate(prices))
    file = tmp_path / "eth.csv"
    file.write_text("\n".join(("time,open,high,low,close", *rows)))
    ((cut,),) = policies.run(file, Trend, random_path=bool(path_seed), **RANGE).scores
    with as_record(file, path_seed=path_seed) as record:
        ((whole,),) = policies.run(record, Trend, **RANGE).scores
    assert cut.executed > 0
    assert cut.table() == whole.table()
