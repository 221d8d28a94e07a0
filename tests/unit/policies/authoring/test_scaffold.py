"""The policies that `keeper policy new` generates do what their settings say."""

import runpy
import subprocess
import sys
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


@pytest.mark.slow
def test_the_package_includes_a_module_that_its_author_adds(tmp_path: Path) -> None:
    scaffold.write(tmp_path, "my_bids", Kind.LIQUIDATION)
    folder = tmp_path / "my_bids"
    (folder / "signals.py").touch()
    subprocess.run([sys.executable, "setup.py", "-q", "build_py"], cwd=folder, check=True)
    assert {path.name for path in folder.glob("build/lib/*")} == {"my_bids.py", "signals.py"}
