"""Three whole members in the worst minutes of 2024-08-05, against backtests and with `pacing`."""

from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory

import msgspec

import policies
from keeper.common.formulas.rewards import gas_refund, pool_shares
from keeper.common.units import PPM, WEI_PRICE_PER_MICRO_USD
from keeper.devnet.cluster import Strategy
from keeper.devnet.scenarios.trader_prices import STEP_S, crash_steps
from keeper.settings.parameters import Parameters
from policies.api import COLLATERAL, PERP, USD
from policies.backtest.network_terms import bond_value
from policies.backtest.trial import Settings
from policies.backtest.world import STANDALONE_RIVALS
from policies.data.accounts import HoldingsFile
from policies.data.convert import write_ticks
from policies.data.holdings import AccountHolding
from policies.data.initial_state import ETH, PRICE_UNIT, USDC
from policies.records.auction import AuctionRules
from policies.records.format import RecordedMarket
from scripts.benches._figure import at_least, at_most, figure
from tests.support.shared_data import shared_path
from tests.support.virtual_devnet.competition import CRASH_S, CrashPlan, CrashResult, run_crash

DAY = "data/coinbase_ETH_USD_2024-08-05.jsonl.xz"
BONDS_ETHER = (1, 4)
BIDS_PERCENT = (10, 50, 99)
CLOSER = Strategy("closer", "")
PACING = Strategy("pacing", "")
DEEPER_PPM = 1_700_000
"""The real fall leaves no bad debt even without keepers, so the test of safety deepens it."""
WEI_PER_SIZE_UNIT = 10**10
SIZE_TIMES_PRICE_PER_UUSD = 10**10


@dataclass(frozen=True, slots=True)
class Crashes:
    """Plays each crash once, and keeps its result in a folder."""

    folder: Path

    def _result(
        self, name: str, strategies: tuple[Strategy, ...], bond: int, depth_ppm: int = PPM
    ) -> CrashResult:
        path = self.folder / f"members-{bond}eth-{name}.json"
        if not path.exists():
            real = crash_steps(shared_path(DAY))
            prices = tuple(real[0] - (real[0] - price) * depth_ppm // PPM for price in real)
            plan = CrashPlan(strategies=strategies, bond_ether=bond, prices=prices)
            self.folder.mkdir(parents=True, exist_ok=True)
            with TemporaryDirectory() as homes:
                path.write_bytes(msgspec.json.encode(run_crash(plan, Path(homes))))
        return msgspec.json.decode(path.read_bytes(), type=CrashResult)

    def compare_backtests(self) -> None:
        """Print the profit of fixed bids against two `closer`, among members and in a backtest."""
        for bond in BONDS_ETHER:
            live, tested = {}, {}
            for bid in BIDS_PERCENT:
                setting = f"bid_share_ppm={bid * PPM // 100}"
                own = Strategy("closer", f"\n[policy.liquidation]\n{setting}\n")
                result = self._result(str(bid), (own, CLOSER, CLOSER), bond)
                live[bid] = members_profit(result, 0)
                settings = Settings(bond=bond_value(bond), against=STANDALONE_RIVALS)
                tested[bid] = backtest_profit(result, f"closer@{setting}", CRASH_S, settings)
                figure(f"{bond} ETH, a bid of {bid} %: member", live[bid] // USD, "USD")
                figure(f"{bond} ETH, a bid of {bid} %: backtest", tested[bid] // USD, "USD")
            swapped = sum(live[a] < live[b] and tested[a] >= tested[b] for a in live for b in live)
            at_most(f"{bond} ETH: pairs of bids in another order", swapped, "pairs", 0)
            error = max(abs(tested[bid] - live[bid]) for bid in live) / max(live.values())
            at_most(f"{bond} ETH: the largest error", 100 * error, "% of the best profit", 20)

    def compare_pacing(self) -> None:
        """Print the network's results when all members run `closer`, and when all run `pacing`."""
        measures = (
            ("bad debt", _bad_debt_usd, "USD", at_most),
            ("mean time from a task to its execution", _mean_wait_s, "s", at_most),
            ("liquidations", _liquidations, "tasks", at_least),
        )
        for bond in BONDS_ETHER:
            closer = self._result("closer", (CLOSER,) * 3, bond, DEEPER_PPM)
            pacing = self._result("pacing", (PACING,) * 3, bond, DEEPER_PPM)
            at_least(f"{bond} ETH, no keeper: bad debt", _unattended_debt_usd(closer), "USD", 1)
            for name, measure, unit, check in measures:
                figure(f"{bond} ETH, closer: {name}", measure(closer), unit)
                check(f"{bond} ETH, pacing: {name}", measure(pacing), unit, measure(closer))
            for name, result in (("closer", closer), ("pacing", pacing)):
                prices = sum(task.price for task in result.executions)
                bonuses = sum(task.bonus for task in result.executions)
                figure(f"{bond} ETH, {name}: collected", 100 * prices / bonuses, "% of the bonuses")
                figure(f"{bond} ETH, {name}: lowest equity", min(result.equities) // USD, "USD")


def members_profit(result: CrashResult, keeper: int) -> int:
    """Return µUSD after prices and gas. Rewards are paid much later, so they are computed."""
    rules = Parameters.decode(result.parameters).competition
    executed = Counter[bytes]()
    profit = 0
    for task in result.executions:
        executed[bytes([task.keeper])] += task.bonus
        if task.keeper == keeper:
            gas = task.gas_wei * result.prices[-1] // WEI_PRICE_PER_MICRO_USD
            spent = task.gas_wei // rules.bond_per_unit
            refund = gas_refund(spent, rules.gas_allowance, task.bonus)
            profit += task.bonus - task.price - gas + refund
    pool = sum(task.price for task in result.executions) * AuctionRules().reward_ppm // PPM
    return profit + pool_shares(pool, executed).get(bytes([keeper]), 0)


def backtest_profit(
    result: CrashResult, policy: str, seconds: int, settings: Settings | None = None
) -> int:
    """Return a policy's µUSD in a backtest of a crash's accounts and prices."""
    holdings = []
    for number, long in enumerate(result.longs):
        account = number.to_bytes(32, "big")
        holdings.append(AccountHolding(account, USDC, COLLATERAL, long.collateral))
        holdings.append(AccountHolding(account, ETH, PERP, long.size * WEI_PER_SIZE_UNIT))
    held = result.prices[-1:] * (seconds // STEP_S - len(result.prices))
    ticks = (
        RecordedMarket(1000 * STEP_S * step, ((ETH, price), (USDC, PRICE_UNIT)))
        for step, price in enumerate(result.prices + held)
    )
    with TemporaryDirectory() as folder:
        record = Path(folder, "crash.fkrec")
        write_ticks(ticks, record, HoldingsFile("traders", holdings), {"seed": 1})
        return policies.run(record, policy, settings=settings, in_process=True).scores[0][0].total


def _bad_debt_usd(result: CrashResult) -> float:
    return sum(max(0, -equity) for equity in result.equities) / USD


def _unattended_debt_usd(result: CrashResult) -> float:
    price = result.prices[-1]
    equities = (
        long.collateral + long.quote + long.size * price // SIZE_TIMES_PRICE_PER_UUSD
        for long in result.longs
    )
    return sum(max(0, -equity) for equity in equities) / USD


def _mean_wait_s(result: CrashResult) -> float:
    return mean(task.mined_s - task.listed_s for task in result.executions)


def _liquidations(result: CrashResult) -> float:
    return len(result.executions)
