"""Run several policies in the same many worlds, and say which is better.

    policies ─▶ the worlds of their kind ─▶ a profit per policy and world ─▶ PolicyComparison

judge.py draws the worlds and runs the policies. verdict.py holds the statistics.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from policies.backtest import commands, notebook
from policies.backtest.comparison import PolicyComparison
from policies.backtest.in_process import LocalPolicies
from policies.backtest.judge import Runner, judge, seeds_of, write_worlds
from policies.backtest.world import ON_ORDERS, WorldOptions
from policies.sandbox.process import PolicySpec

WORLDS = 60
MAX_POLICIES = 8
"""Every pair has an interval. More candidates belong in a sweep."""


def compare(
    *policies: str | PolicySpec | type[Any],
    worlds: int = WORLDS,
    seed: int = 1,
    prices: Sequence[Path | str] | Path | str = (),
    keep: Path | str | None = None,
    on: str = "",
    at_once: int = 0,
    progress: Callable[[int, int], None] = lambda _done, _all: None,
    world: WorldOptions | None = None,
    **changes: Any,
) -> PolicyComparison:
    """Run policies of one kind in the same worlds, and return the verdict.

    Args:
        policies: names, `module:Class` or `file.py:Class`, optionally with `@setting=value`. A
            class runs in this process.
        worlds: the number of worlds.
        seed: the first world's seed. The others follow it.
        prices: price files or named days whose crashes replace the invented ones.
        keep: a folder for the worlds' records. The result then says how to backtest the worst.
        on: the address of a Ray cluster, or `ray` to start one here.
        at_once: processes on this machine; 0: one per core.
        progress: receives (runs done, total runs).
        world: what all worlds share; by default, a new network.
        changes: single fields of `WorldOptions`, such as `against` or `settings`.

    Raises:
        LookupError: there is no such policy.
        OSError: a file cannot be read or written.
        PolicyFault: a policy did not load, or a rival failed.
        ValueError: the policies are too few, too many or of several kinds, or an option is invalid.
    """
    if not 2 <= len(policies) <= MAX_POLICIES:
        raise ValueError(f"a comparison takes 2 to {MAX_POLICIES} policies, not {len(policies)}")
    seeds, options = seeds_of(seed, worlds), replace(world or WorldOptions(), **changes)
    local = LocalPolicies()
    specs = notebook.distinct([notebook.resolve_policy(one, local, False, on) for one in policies])
    names = [spec.name for spec in specs]
    if repeated := [name for name in names if names.count(name) > 1]:
        raise ValueError(f"{repeated[0]} is named twice; give each policy once")
    described = [(spec, notebook.description_of(spec, local)) for spec in specs]
    kind = notebook.kind_of([description["kind"] for _, description in described])
    if keep and kind in ON_ORDERS:
        raise ValueError(f"{kind} policies are judged on orders; omit --keep")
    with TemporaryDirectory(prefix="flowkeeper-") as temporary:
        drawn = write_worlds(options, kind, seeds, notebook.listed(prices), Path(keep or temporary))
        comparison = judge(drawn, described, Runner(local, on, at_once), progress)
    if not keep:
        return comparison
    run = drawn.runs_of(*described[0])[_worst_world(comparison)]
    words = commands.backtest([run.record], specs, run.settings, options.rivals)
    remark = f"This command shows world {run.settings.seed} in detail: {words}"
    return replace(comparison, remarks=(*comparison.remarks, remark))


def _worst_world(comparison: PolicyComparison) -> int:
    """Return the index of the first world with a fault, or else of the leader's worst one."""
    if faults := [at for one in comparison.outcomes for at in one.faults]:
        return min(faults)
    gains = (row for lead in comparison.leads for row in enumerate(lead.by_world))
    return min(gains, key=lambda row: (row[1] == 0, row[1]))[0]  # a tie shows nothing
