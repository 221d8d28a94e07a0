"""The policies that `keeper policy new` generates do what their settings say."""

import runpy
from pathlib import Path

import pytest

from policies.api import Act, Kind, MarketView, Skip, Wide
from policies.authoring import scaffold
from policies.hedging import Hedging


def test_max_acts_counts_acts_and_not_skips(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    skip = Skip(b"a", "within its band")
    acts = [Act(task, price=0, size=Wide(1), ttl_ms=1, why="") for task in (b"b", b"c")]
    monkeypatch.setattr(Hedging, "decide", lambda _self, _view, state: ([skip, *acts], state))
    scaffold.write(tmp_path, "few_trades", Kind.HEDGING)
    module = runpy.run_path(str(tmp_path / "few_trades" / "few_trades.py"))
    policy = module["FewTrades"](module["FewTradesConfig"](max_acts=1))

    decisions, _ = policy.decide(MarketView(view=1, now_ms=0, seed=0), b"")

    assert decisions == [skip, acts[0], Skip(b"c", "max_acts (1) is reached")]
