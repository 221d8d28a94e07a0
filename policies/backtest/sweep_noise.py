"""Test whether a sweep's best settings stay ahead of the next best with other accounts.

A search uses one set of accounts, and another set can reverse its ranking. The test draws new
accounts and new bids of the rivals, so the luck that made a setting the best does not count again.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from keeper.common.formatting import count
from policies.api import Kind
from policies.backtest.in_process import LocalPolicies
from policies.backtest.parallel import Run
from policies.backtest.score import Score
from policies.backtest.sweep_sources import PriceSource
from policies.backtest.verdict import (
    CONFIDENCE_PERCENT,
    MIN_WORLDS,
    Outcomes,
    PolicyVerdict,
    World,
    dollars,
)
from policies.records.format import ACCOUNTS_SOURCE_KEY, head_of
from policies.sandbox.process import PolicyFault, PolicySpec

DRAWS = 10
_SEED_OFFSET = 1_000_000
"""The draws' seeds are above those of any search."""
_ADVICE = "`keeper policy compare` tests settings in many crashes."


@dataclass(frozen=True, slots=True)
class NoiseTest:
    """Whether the lead of the best settings is within the noise; None if that is unknown."""

    within_noise: bool | None
    sentence: str


NOT_TESTED = NoiseTest(None, f"The best settings' lead was not tested against noise. {_ADVICE}")
ONE_RECORD = NoiseTest(
    None, f"A record is one history, so the best settings' lead may be noise. {_ADVICE}"
)
NO_LEAD = NoiseTest(None, "No other settings earned a different amount, so none is the best.")


def check_draws(draws: int) -> None:
    """Refuse a number of draws that gives no interval.

    Raises:
        ValueError: they are too few.
    """
    if draws and draws < MIN_WORLDS:
        raise ValueError(
            f"the test against noise needs {MIN_WORLDS} draws or more, or 0 to skip it"
        )


def measure_noise(
    candidates: Mapping[str, PolicySpec],
    source: PriceSource,
    record: Path,
    seeds: range,
    goal: str,
    local: LocalPolicies,
    on_run: Callable[[], None],
) -> NoiseTest:
    """Run the best and the next best settings, given by their names, once for each seed."""
    if len(candidates) < 2:
        return NO_LEAD
    if not seeds:
        return NOT_TESTED
    # A deleverage policy's settings name its accounts, and some kinds use none.
    has_accounts = source.settings.kind in (Kind.LIQUIDATION, Kind.PROTECTION)
    draws_accounts = has_accounts and ACCOUNTS_SOURCE_KEY not in head_of(record)
    drawn = [_SEED_OFFSET + seed for seed in seeds]
    runs = [
        Run(spec, replace(source.settings, seed=seed, accounts_seed=seed * draws_accounts))
        for spec in candidates.values()
        for seed in drawn
    ]
    results: list[int | str] = [0] * len(runs)

    def on_result(at: int, result: Score | PolicyFault) -> None:
        results[at] = getattr(result, goal) if isinstance(result, Score) else str(result)
        on_run()

    source.run(runs, local, on_result)
    outcomes = tuple(
        Outcomes(name, tuple(results[at * len(drawn) :][: len(drawn)]))
        for at, name in enumerate(candidates)
    )
    what = "accounts" if draws_accounts else "the simulator's random choices"
    fixed = "prices" if draws_accounts or not has_accounts else "prices and accounts"
    draws = f"{count(len(drawn), 'other draw')} of {what} on the same {fixed}"
    return _judged(PolicyVerdict(tuple(map(World, drawn)), outcomes), draws)


def _judged(verdict: PolicyVerdict, draws: str) -> NoiseTest:
    for one in verdict.outcomes:
        for fault in one.faults.values():
            return NoiseTest(None, f"{one.policy} failed in {len(one.faults)} of {draws}: {fault}")
    best, next_best = (one.policy for one in verdict.outcomes)
    (difference,) = verdict.differences
    if len(set(difference.by_world)) == 1 and difference.mean:
        return NoiseTest(None, f"The lead is equal in {draws}, so its noise is unknown. {_ADVICE}")
    assert difference.interval is not None
    sign = 1 if difference.ahead == best else -1
    low, high = sorted(sign * end for end in difference.interval)
    outcome = {best: "holds", next_best: "is reversed", None: "is within the noise"}[verdict.winner]
    return NoiseTest(
        verdict.winner != best,
        f"The lead of {best} over {next_best} {outcome}: in"
        f" {draws}, it is {dollars(sign * difference.mean)} ({CONFIDENCE_PERCENT} % interval:"
        f" {dollars(low)} to {dollars(high)}). {_ADVICE}",
    )
