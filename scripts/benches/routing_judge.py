"""Measure the backtest on orders against itself and whole keepers, and the tutorial's policy."""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import argparse
import itertools
import json
import re
import tempfile
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from datetime import UTC, datetime
from multiprocessing import get_context
from pathlib import Path

from msgspec.structs import replace

from keeper.devnet.playground import FILLER_TOKENS
from policies.api import USD, Kind, MarketView, RoutingPolicy
from policies.backtest.costs import GWEI
from policies.backtest.in_process import LocalPolicies
from policies.backtest.routing.flow import RoutingOptions
from policies.backtest.routing.results import BUILT_IN, NO_ROUTING
from policies.backtest.routing.runs import backtest_routing
from policies.backtest.routing.world import FUNDS, NO_RIVAL, OrderSetUp
from policies.backtest.trial import Settings
from policies.data import orders
from policies.data.orders import PastOrder
from policies.sandbox.discovery import spec_of
from scripts.benches._figure import at_least, at_most, figure
from tests.support.filler_lives import rivalry
from tests.support.filler_lives.replay import replay
from tests.support.filler_lives.world import CHAINS, Order, SetUp
from tests.support.shared_data import ROOT

RECORD = ROOT.parent / "shared/cases/routing/orders.csv.xz"
TUTORIAL = ROOT / "docs/tutorials/write-a-routing-policy.md"
PARTS = "idle", "timer", "rivals", "tutorial", "keepers"
RESERVES = 0.1, 0.2, 0.3, 0.4
"""The values among which the first half chooses the tutorial's `reserve`."""
STRETCH_MS = 3 * 3_600_000
KEEPERS_GAS = Settings(chain="ethereum", gas_wei=GWEI)
"""The gas price of the whole keepers' chains."""
RIVALRY_SEEDS, RIVALRY_ORDERS, ORDER_GAP_MS, ORDER_LIFE_MS = (1, 2, 3), 30, 20_000, 300_000
KEEN = "\n[policy.filling]\nleast_profit_ppm = 50\n"
"""The first of the whole keepers bids a little more than its rivals."""


class Idle(RoutingPolicy):
    """Never moves funds."""

    def targets(self, view: MarketView) -> dict[tuple[int, bytes], int]:
        """Return no target."""
        return {}


class Timer(RoutingPolicy):
    """Moves funds for the orders that have waited eight minutes."""

    max_security, refill_ppm = 3, 1_000_000

    def targets(self, view: MarketView) -> dict[tuple[int, bytes], int]:
        """Return what those orders need."""
        ids = [order.order.hex() for order in view.orders]
        self.memory = {order: self.memory.get(order, view.now_ms) for order in ids}
        needs = Counter[tuple[int, bytes]]()
        for order in view.orders:
            if view.now_ms - self.memory[order.order.hex()] >= 480_000:
                needs[order.destination, order.asked] += order.asked_amount
        return needs


def idle() -> None:
    """Compare a policy that never acts with no routing, on a month of orders at 0.1 %."""
    never, _, without = backtest_routing(Idle, orders=RoutingOptions(fee_ppm=1_000)).scores
    figure("the profit without routing", without.net / USD, "USD", "> 0", without.net > 0)
    goal = f"{without.net / USD}"
    figure("a policy that never acts", never.net / USD, "USD", goal, never.net == without.net)


def timer(folder: Path) -> None:
    """Compare profits with those of a round every five seconds."""
    starts = (orders.INVENTED_START_MS + hour * 3_600_000 for hour in range(0, 24, 2))
    day = [PastOrder(at, 8453, 42161, 25_000 * USD, 50 * USD, at + orders.LIFE_MS) for at in starts]
    local = LocalPolicies()
    timed, built_in = local.add_class(Timer), spec_of(BUILT_IN)
    local.import_spec(built_in)
    cases = (
        ("a timer, without rivals", timed, day, NO_RIVAL),
        ("a timer, in three invented days", timed, orders.invent(1, 3), ()),
        ("the built-in policy, in three invented days", built_in, orders.invent(1, 3), ()),
    )
    for name, policy, past, against in cases:
        set_up, profits = OrderSetUp(RoutingOptions(), Settings(), against), []
        for skips in (True, False):
            replace(set_up.flow(past, past), skips_rounds=skips).save(path := folder / "flow")
            profits.append(local.run(set_up.run(policy, Kind.ROUTING), path, 1 << 62).net / USD)
        figure(f"{name}: with every round", profits[1], "USD")
        at_most(f"{name}: the error", 100 * abs(profits[0] / profits[1] - 1), "%", 5)


def rivals(folder: Path) -> None:
    """Compare a filler's profit among three rivals with that of a whole keeper."""
    totals = [0, 0]
    for seed in RIVALRY_SEEDS:
        starts = itertools.count(orders.INVENTED_START_MS, ORDER_GAP_MS)
        past = [
            replace(one, at_ms=at, deadline_ms=at + ORDER_LIFE_MS)
            for one, at in zip(orders.invent(seed, 7)[:RIVALRY_ORDERS], starts, strict=False)
        ]
        with ProcessPoolExecutor(1, get_context("fork")) as child:
            live = child.submit(rivalry.play, past, KEEN).result()
        (folder / "keeper.toml").write_text(live.settings)
        rows = (
            f"{one.at_ms},{one.origin},{one.destination},{one.amount / USD},{one.deadline_ms}\n"
            for one in past
        )
        (file := folder / "orders.csv").write_text("time,from,to,amount,deadline\n" + "".join(rows))
        settings = Settings(
            funds=2 * FILLER_TOKENS * USD, finality_s=rivalry.FINALITY_S, chain="base",
            gas_wei=live.gas_wei,
        )  # fmt: skip
        home = RoutingOptions(file, limits=folder)
        net = backtest_routing(orders=home, settings=settings).scores[0].net
        figure(f"world {seed}: a whole keeper among three rivals", live.profits[0] / USD, "USD")
        figure(f"world {seed}: its backtest", net / USD, "USD")
        totals = [totals[0] + net, totals[1] + live.profits[0]]
    at_most("the backtest's error among rivals", 100 * abs(totals[0] / totals[1] - 1), "%", 25)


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
        policy,
        orders=RoutingOptions(RECORD),
        settings=KEEPERS_GAS,
        against=NO_RIVAL,
        start=start,
        end=end,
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
    parser.add_argument("--part", action="append", choices=PARTS)
    parser.add_argument("--results", type=Path, help="keeps the keepers' profits, to continue")
    options = parser.parse_args()
    parts = options.part or PARTS
    with tempfile.TemporaryDirectory() as folder:
        if "idle" in parts:
            idle()
        if "timer" in parts:
            timer(Path(folder))
        if "rivals" in parts:
            rivals(Path(folder))
        if {"tutorial", "keepers"}.isdisjoint(parts):
            return
        if not RECORD.exists():
            parser.exit(1, f"this benchmark needs {RECORD}; see docs/development/outside-data.md\n")
        past, _ = orders.read(RECORD)
        middle_ms = (past[0].at_ms + past[-1].at_ms) // 2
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
