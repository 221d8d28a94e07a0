"""Check the verdict of `keeper policy compare`, and fixed bids, among whole keepers."""

from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from keeper.devnet.cluster import Strategy
from keeper.devnet.scenarios.trader_prices import STEP_S, crash_steps
from policies.api import USD
from scripts.benches._competition_members import DAY
from scripts.benches._figure import at_least, at_most, figure
from tests.support.shared_data import shared_path
from tests.support.virtual_devnet.competition import CrashPlan, CrashResult, run_crash

CAPPED = "tests.support.virtual_devnet.capped_policy:Capped"
LIMIT, RIVALS_LIMIT = 20 * USD, 15 * USD
LAST_AWARDS_S = 40
"""How long a run continues after its last price."""


def _played(plan: CrashPlan, path: Path) -> CrashResult:
    """Return the result that is kept in a file, or play the crash."""
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory() as homes:
            path.write_bytes(msgspec.json.encode(run_crash(plan, Path(homes))))
    return msgspec.json.decode(path.read_bytes(), type=CrashResult)


def _capped(limit: int, *, fixed: bool) -> Strategy:
    return Strategy(CAPPED, f"\n[policy.liquidation]\nlimit={limit}\nfixed_bids={fixed}\n".lower())


def fixed_bids(runs: Path) -> None:
    """Print how many wins cost more than a policy of at most $20 has asked for."""
    prices, rival = crash_steps(shared_path(DAY)), _capped(RIVALS_LIMIT, fixed=False)
    for name, fixed in (("scaled", False), ("fixed", True)):
        strategies = _capped(LIMIT, fixed=fixed), rival, rival
        plan = CrashPlan(strategies, 4, prices, seconds=len(prices) * STEP_S + LAST_AWARDS_S)
        executions = _played(plan, runs / f"{name}.json").executions
        wins = [task for task in executions if task.keeper == 0]
        dearer = sum(task.price > task.asked for task in wins)
        at_least(f"live awards won with a {name} bid", len(wins), "awards", 1)
        figure(f"highest price of a {name} bid", max(task.price for task in wins) / USD, "USD")
        if fixed:
            at_most("live awards that cost more than a policy's fixed bid", dearer, "awards", 0)
        else:
            figure("live awards that cost more than a policy's scaled bid", dearer, "awards")
