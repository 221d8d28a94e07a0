"""The nearest-rank quantile."""

from collections import Counter

import numpy as np
import pytest

from keeper.common.formulas.quantile import P50, P95, quantile


@pytest.mark.parametrize("count", [1, 2, 19, 20, 21, 100])
@pytest.mark.parametrize("ppm", [0, P50, P95, 1_000_000])
def test_the_quantile_matches_numpy_for_plain_and_counted_values(count, ppm):
    values = [at * 37 % 11 for at in range(count)]
    expected = np.quantile(values, ppm / 1e6, method="inverted_cdf")
    assert quantile(values, ppm) == quantile(Counter(values), ppm) == expected


def test_no_values_give_zero():
    assert quantile([], P50) == 0
