"""A sweep refuses impossible numbers of runs before it starts any."""

import pytest

from policies.backtest.sweeps.search import sweep


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"stretches": 0}, "at least 1"),
        ({"seeds": 0}, "at least 1"),
        ({"stretches": 100}, "ticks into 100 periods"),
        ({"draw": 10**12}, "the limit is 1,000,000"),
    ],
)
def test_impossible_counts_are_refused(tmp_path, options, message):
    (tmp_path / "eth.csv").write_text("time,price\n1700000000,2000\n1700000060,1500\n")
    with pytest.raises(ValueError, match=message):
        sweep(tmp_path / "eth.csv", "closer", {"min_profit": [0]}, **options)
