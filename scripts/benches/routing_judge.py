"""Measure the routing backtest against whole keepers, and the tutorial's policy on real orders."""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import argparse
import json
import re
import tempfile
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from datetime import UTC, datetime
from multiprocessing import get_context
from pathlib import Path

from policies.api import USD
from policies.backtest.costs import GWEI
from policies.backtest.routing.flow import RoutingOptions
from policies.backtest.routing.results import BUILT_IN, NO_ROUTING
from policies.backtest.routing.runs import FUNDS, backtest_routing
from policies.backtest.trial import Settings
from policies.data import orders
from policies.data.orders import PastOrder
from scripts.benches._figure import at_least, at_most, figure
from tests.support.filler_lives.replay import replay
from tests.support.filler_lives.world import CHAINS, Order, SetUp
from tests.support.shared_data import ROOT

RECORD = ROOT.parent / "shared/cases/routing/orders.csv.xz"
TUTORIAL = ROOT / "docs/tutorials/write-a-routing-policy.md"
RESERVES = 0.1, 0.2, 0.3, 0.4
"""The values among which the first half chooses the tutorial's `reserve`."""
STRETCH_MS = 3 * 3_600_000
KEEPERS_GAS = Settings(chain="ethereum", gas_wei=GWEI)
"""The gas price of the whole keepers' chains."""


def tutorial(policy: str, middle: datetime) -> None:
    """Tune the policy on the record's first half, and judge it on the later one."""
    record = RoutingOptions(RECORD)
    candidates = [f"{policy}@reserve={reserve}" for reserve in RESERVES]
    *tuned, _, _ = backtest_routing(*candidates, orders=record, end=middle).scores
    best = max(range(len(RESERVES)), key=lambda at: tuned[at].net)
    figure("the best reserve on the first half", RESERVES[best], "share")
    for_orders = f"{BUILT_IN},order_value={FUNDS}"
    scores = backtest_routing(candidates[best], for_orders, orders=record, start=middle).scores
    for score in scores:
        figure(f"profit on the later half: {score.policy}", score.net / USD, "USD")
    at_least(
        "the tutorial's policy against the built-in one", scores[0].net / scores[2].net, "×", 1.3
    )


def busiest(past: Sequence[PastOrder]) -> list[PastOrder]:
    """Return the stretch with the most value in orders that the funds can cover."""

    def stretch(first: PastOrder) -> list[PastOrder]:
        return [one for one in past if 0 <= one.at_ms - first.at_ms < STRETCH_MS]

    stretches = map(stretch, past)
    return max(stretches, key=lambda some: sum(one.amount for one in some if one.amount <= FUNDS))


def keepers_profit(routing: str | None, stretch: Sequence[PastOrder]) -> int:
    """Return the µUSD that one whole keeper earns."""
    sections = {"policy": {"routing": {"max_security": 3}}} if routing == "routing" else {}
    start_ms = stretch[0].at_ms
    flow = [
        Order(
            (one.at_ms - start_ms) / 1000, CHAINS[one.origin], CHAINS[one.destination], one.amount,
            one.fee, (one.deadline_ms - one.at_ms) // 1000,
        )
        for one in stretch
    ]  # fmt: skip
    return replay(SetUp((FUNDS // 2,) * 2, routing, sections), flow).profit


def keepers(policy: str, stretch: Sequence[PastOrder], results: Path) -> None:
    """Compare the backtest's profits with those of whole keepers on the same orders."""
    start, end = (datetime.fromtimestamp(at / 1000, UTC) for at in _range_ms(stretch))
    scores = backtest_routing(
        policy, orders=RoutingOptions(RECORD), settings=KEEPERS_GAS, start=start, end=end
    ).scores
    figure(f"orders in the three hours from {start:%Y-%m-%d %H:%M}", len(stretch), "orders")
    routing = {scores[0].policy: policy, BUILT_IN: "routing", NO_ROUTING: None}
    live: dict[str, int] = json.loads(results.read_text()) if results.exists() else {}
    with ProcessPoolExecutor(len(routing), get_context("fork")) as pool:
        missing = (name for name in routing if name not in live)
        running = {name: pool.submit(keepers_profit, routing[name], stretch) for name in missing}
        for name, run in running.items():
            live[name] = run.result()
            results.write_text(json.dumps(live))
    for score in scores:
        figure(f"a whole keeper's profit: {score.policy}", live[score.policy] / USD, "USD")
        error = abs(score.net / live[score.policy] - 1)
        at_most(f"the backtest's error: {score.policy}", 100 * error, "%", 20)
    by_backtest = [score.policy for score in sorted(scores, key=lambda score: score.net)]
    is_same = by_backtest == sorted(live, key=live.__getitem__)
    figure("both rank the policies in the same order", is_same, "", "1", is_same)


def _range_ms(stretch: Sequence[PastOrder]) -> tuple[int, int]:
    return stretch[0].at_ms, stretch[-1].at_ms + 1


def main() -> None:
    """Run the parts that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="append", choices=("tutorial", "keepers"))
    parser.add_argument("--results", type=Path, help="keeps the keepers' profits, to continue")
    options = parser.parse_args()
    if not RECORD.exists():
        parser.exit(1, f"this benchmark needs {RECORD}; see docs/development/outside-data.md\n")
    past, _ = orders.read(RECORD)
    middle_ms = (past[0].at_ms + past[-1].at_ms) // 2
    parts = options.part or ("tutorial", "keepers")
    with tempfile.TemporaryDirectory() as folder:
        source = re.findall(r"```python\n(.*?)```", TUTORIAL.read_text("utf-8"), re.DOTALL)[0]
        (path := Path(folder, "restock.py")).write_text(source, "utf-8")
        policy = f"{path}:Restock"
        if "tutorial" in parts:
            tutorial(policy, datetime.fromtimestamp(middle_ms / 1000, UTC))
        if "keepers" in parts:
            stretch = busiest([one for one in past if one.at_ms >= middle_ms])
            keepers(policy, stretch, options.results or Path(folder, "results.json"))


if __name__ == "__main__":
    main()
