"""The JSON report of a backtest."""

from policies.api import Kind
from policies.backtest.report import as_json
from policies.backtest.score import Score
from policies.backtest.trial import Settings


def test_the_values_per_seed_include_the_rows_of_the_policys_kind():
    scores = [[Score("hedging", tracking=1, net=3), Score("hedging", tracking=2, net=4)]]
    (policy,) = as_json(scores, Settings(kind=Kind.HEDGING), "day")["policies"]
    assert (policy["seeds"]["tracking"], policy["seeds"]["net"]) == ([1, 2], [3, 4])
