"""Run several policies in the same many worlds, and say which is better.

    policies ─▶ the judge of their kind ─▶ a profit per policy and world ─▶ PolicyComparison

A judge draws the worlds and runs the policies. verdict.py holds the statistics.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from policies.api import Kind
from policies.backtest import crash_judge, notebook
from policies.backtest.comparison import PolicyComparison
from policies.backtest.in_process import LocalPolicies
from policies.backtest.judge import CompareRequest, Judge
from policies.backtest.routing import runs as routing_runs
from policies.backtest.routing.flow import RoutingOptions
from policies.backtest.trial import Settings
from policies.data.series import ReadOptions
from policies.sandbox.process import PolicySpec

WORLDS = 60
MAX_WORLDS = 5_000
"""A world's record takes up to 250 kB on disk, and all are written first."""
MAX_POLICIES = 8
"""Every pair has an interval. More candidates belong in a sweep."""
JUDGES: Mapping[Kind, Judge] = {
    Kind.LIQUIDATION: crash_judge.judge,
    Kind.DELEVERAGE: crash_judge.judge,
    Kind.FILLING: routing_runs.judge,
    Kind.PROTECTION: crash_judge.judge,
    Kind.ROUTING: routing_runs.judge,
}


def compare(
    *policies: str | PolicySpec | type[Any],
    worlds: int = WORLDS,
    seed: int = 1,
    settings: Settings | None = None,
    unlimited_bond: bool = False,
    against: Sequence[str] | str = (),
    prices: Sequence[Path | str] | Path | str = (),
    how: ReadOptions | None = None,
    data: Path | str = "",
    accounts: int | Path | str = 0,
    orders: RoutingOptions | None = None,
    keep: Path | str | None = None,
    on: str = "",
    at_once: int = 0,
    progress: Callable[[int, int], None] = lambda _done, _all: None,
) -> PolicyComparison:
    """Run policies of one kind in the same worlds, and return the verdict.

    Args:
        policies: names, `module:Class` or `file.py:Class`, optionally with `@setting=value`. A
            class runs in this process.
        worlds: the number of worlds.
        seed: the first world's seed. The others follow it.
        settings: the simulator's settings. Without a bond, a liquidation policy gets 1 ETH.
        unlimited_bond: give it none instead, so that it also bids on loans.
        against: the rival policies of every world; none: each world draws its own.
        prices: price files or named days whose crashes replace the invented ones.
        how: resolves ambiguities of a price file.
        data: the folder with the files of real days; empty: the current one.
        accounts: a number of random accounts, or a file of accounts; 0: each world draws a number.
        orders: for routing and filling policies, whose worlds are weeks of orders.
        keep: a folder for the worlds' records. The result then says how to backtest the worst.
        on: the address of a Ray cluster, or `ray` to start one here.
        at_once: processes on this machine; 0: one per core.
        progress: receives (runs done, total runs).

    Raises:
        LookupError: there is no such policy.
        OSError: a file cannot be read or written.
        PolicyFault: a policy did not load, or a rival failed.
        ValueError: the policies are too few, too many or of several kinds, or an option is invalid.
    """
    if not 2 <= len(policies) <= MAX_POLICIES:
        raise ValueError(f"a comparison takes 2 to {MAX_POLICIES} policies, not {len(policies)}")
    if not 0 < worlds <= MAX_WORLDS:
        raise ValueError(f"the number of worlds must be 1 to {MAX_WORLDS:,}, not {worlds:,}")
    if not 0 <= seed < 2**62:
        raise ValueError(f"the seed must be 0 to 2**62, not {seed}")
    local = LocalPolicies()
    specs = notebook.distinct([notebook.resolve_policy(one, local, False, on) for one in policies])
    names = [spec.name for spec in specs]
    if repeated := [name for name in names if names.count(name) > 1]:
        raise ValueError(f"{repeated[0]} is named twice; give each policy once")
    descriptions = [notebook.description_of(spec, local) for spec in specs]
    kind = notebook.kind_of([description["kind"] for description in descriptions])
    if kind not in JUDGES:
        raise ValueError(
            f"profit alone cannot rank {kind} policies; use `keeper policy backtest --vs`"
        )
    request = CompareRequest(
        specs=specs,
        descriptions=descriptions,
        local=local,
        kind=kind,
        seeds=range(seed, seed + worlds),
        settings=settings or Settings(),
        unlimited_bond=unlimited_bond,
        against=against,
        prices=[prices] if isinstance(prices, str | Path) else prices,
        how=how or ReadOptions(),
        data=data,
        accounts=accounts,
        orders=orders or RoutingOptions(),
        keep=None if keep is None else Path(keep),
        on=on,
        at_once=at_once,
        progress=progress,
    )
    return JUDGES[kind](request)
