"""Compare policies by one backtest each in every crash world."""

from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from msgspec.structs import replace

from policies.api import Kind
from policies.backtest import assumptions, commands, notebook
from policies.backtest.comparison import PolicyComparison
from policies.backtest.crash_worlds import CrashWorlds, read_crashes
from policies.backtest.judge import CompareRequest, run_all
from policies.backtest.network_terms import bond_value
from policies.backtest.parallel import Run
from policies.backtest.routing.flow import ONLY_ON_ORDERS, RoutingOptions
from policies.backtest.score import Score
from policies.backtest.trial import Settings
from policies.backtest.verdict import Outcomes
from policies.data.sources import accounts_or_count, notes_in
from policies.sandbox.process import PolicyFault

BOND_ETHER = 1


def judge(request: CompareRequest) -> PolicyComparison:
    """Return the comparison of the policies' net profit with rewards; see `compare`."""
    if request.orders != RoutingOptions():
        raise ValueError(ONLY_ON_ORDERS)
    notebook.check_accounts_apply(request.accounts, request.kind)
    settings = _settings_of(request)
    given, notes = read_crashes(request.prices, request.how, request.data)
    drawn = CrashWorlds(settings, given, accounts_or_count(request.accounts, request.how))
    worlds, runs = [], list[Run]()
    with ExitStack() as stack:
        folder = request.keep or Path(stack.enter_context(TemporaryDirectory(prefix="flowkeeper-")))
        folder.mkdir(parents=True, exist_ok=True)
        for seed in request.seeds:
            record = folder / f"world-{seed}.fkrec"
            world, world_settings = drawn.write(seed, record)
            worlds.append(world)
            for spec, description in zip(request.specs, request.descriptions, strict=True):
                policy = notebook.with_accounts(spec, description, record)
                runs.append(Run(policy, world_settings, str(record)))
        first = Path(runs[0].record)
        remarks = [drawn.remark(), *assumptions.common_to_worlds(first, runs[0].settings)]
        remarks += notes
        remarks += (new for new in notes_in(first) if not any(new in note for note in notes))
        results = run_all(runs, request)
    each = len(request.specs)
    outcomes = tuple(
        Outcomes(spec.name, tuple(_outcome_of(result) for result in results[at::each]))
        for at, spec in enumerate(request.specs)
    )
    remarks += assumptions.too_slow([result for result in results if isinstance(result, Score)])
    comparison = partial(PolicyComparison, tuple(worlds), outcomes, "net profit with rewards")
    if request.keep is not None:
        remarks.append(_backtest_of(comparison(), runs, request))
    return comparison(tuple(remarks))


def _settings_of(request: CompareRequest) -> Settings:
    """Return the settings that all worlds share, with only the rivals that the user named."""
    settings = replace(request.settings, kind=request.kind)
    if request.kind is Kind.LIQUIDATION and not request.unlimited_bond:
        settings = replace(settings, bond=settings.bond or bond_value(BOND_ETHER))
    settings.costs()  # refuses an unknown chain
    checked = notebook.with_rival_policies(settings, request.against, request.kind)
    return checked if request.against else settings


def _outcome_of(result: Score | PolicyFault) -> int | str:
    return result.total if isinstance(result, Score) else str(result)


def _backtest_of(comparison: PolicyComparison, runs: Sequence[Run], request: CompareRequest) -> str:
    """Return how to backtest the first world with a fault, or else the leader's worst one."""
    faults = [at for one in comparison.outcomes for at in one.faults]
    if faults:
        at = min(faults)
    else:
        gains = (row for lead in comparison.leads for row in enumerate(lead.by_world))
        at, _ = min(gains, key=lambda row: (row[1] == 0, row[1]))  # a tie shows nothing
    run = runs[at * len(request.specs)]
    words = commands.backtest([run.record], request.specs, run.settings)
    return f"This command shows world {run.settings.seed} in detail: {words}"
