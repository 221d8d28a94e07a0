"""Repeat comparisons with disjoint seeds, and count how often their verdicts are right.

A small world has 200 accounts, and only the 20 minutes around the low. The usual bond runs out in
few of them, so a policy that ignores half of its tasks is known to be worse; with a much smaller
bond, it might gain by saving it.

A comparison here has half of the default number of worlds.
"""

import hashlib
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from statistics import fmean

from policies.api import PPM, LiquidationPolicy, MarketView, TaskQuote
from policies.backtest.compare import compare
from policies.backtest.network_terms import bond_value
from policies.backtest.parallel import cores
from policies.backtest.trial import Settings
from policies.backtest.verdict import PolicyVerdict
from scripts.benches._figure import at_least, at_most, figure

COMPARISONS, WORLDS, ACCOUNTS = 40, 30, 200
SMALL = Settings(bond=bond_value(1), first=660, ticks=120)


def _draw_ppm(salt: bytes, name: bytes) -> int:
    return int.from_bytes(hashlib.sha256(salt + name).digest()) % PPM


class RandomBid(LiquidationPolicy):
    """Bids a random 90 to 100 % of each task's profit."""

    salt = b"one"

    def bid(self, quote: TaskQuote, view: MarketView) -> int | None:
        """Return the bid."""
        return quote.profit - quote.profit * _draw_ppm(self.salt, quote.task.task) // PPM // 10


class OtherRandomBid(RandomBid):
    """The same policy with other random numbers."""

    salt = b"other"


class HalfAbsent(RandomBid):
    """The same policy, except that it ignores a random half of the accounts."""

    def bid(self, quote: TaskQuote, view: MarketView) -> int | None:
        """Return the bid, or None to skip the task."""
        is_ignored = _draw_ppm(b"absent", quote.task.account) < PPM // 2
        return None if is_ignored else super().bid(quote, view)


def run_comparison(number: int, first_seed: int) -> PolicyVerdict:
    """Return the outcomes of the three policies in the worlds of one comparison."""
    return compare(
        RandomBid, OtherRandomBid, HalfAbsent, worlds=WORLDS, seed=first_seed + number * WORLDS,
        settings=SMALL, accounts=ACCOUNTS, rivals="mixed",
    )  # fmt: skip


def _gain(verdict: PolicyVerdict) -> float:
    first, second = verdict.outcomes
    return fmean(first.profits) - fmean(second.profits)


def _covering(verdicts: Sequence[PolicyVerdict]) -> int:
    """Return how many intervals of two policies contain their mean difference over all worlds."""
    mean, covering = fmean(map(_gain, verdicts)), 0
    for verdict in verdicts:
        (difference,) = verdict.differences
        assert difference.interval is not None
        low, high = difference.interval
        covering += low <= (mean if difference.ahead == "randombid" else -mean) <= high
    return covering


def print_figures(results: Sequence[PolicyVerdict]) -> None:
    """Judge each pair of policies alone, so that no correction for a third widens its interval."""
    equal = [PolicyVerdict(one.worlds, one.outcomes[:2]) for one in results]
    unequal = [PolicyVerdict(one.worlds, one.outcomes[::2]) for one in results]
    unit = f"of {len(results)}"
    at_least("verdict_intervals_with_the_mean", min(map(_covering, (equal, unequal))), unit, 34)
    at_most("verdict_winners_among_equals", sum(bool(one.winner) for one in equal), unit, 4)
    named = sum(one.winner == "randombid" for one in unequal)
    at_least("verdict_names_the_better_policy", named, unit, 30)
    at_most("verdict_names_the_worse", sum(one.winner == "halfabsent" for one in unequal), unit, 0)
    better = fmean(fmean(one.outcomes[0].profits) for one in results)
    figure("verdict_worse_policy_earns_less_by", 100 * fmean(map(_gain, unequal)) / better, "%")


def main(first_seed: int) -> None:
    """Run all comparisons on all cores, and print the figures."""
    with ProcessPoolExecutor(cores()) as pool:
        print_figures(
            list(pool.map(partial(run_comparison, first_seed=first_seed), range(COMPARISONS)))
        )
