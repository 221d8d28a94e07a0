"""Run routing policies on one flow of orders beside two baselines, or on many for a verdict."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace as replace_fields
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from msgspec.structs import replace

from keeper.common.formatting import count, utc_time
from keeper.common.routing_limits import RoutingLimits
from policies.api import USD, Kind
from policies.backtest import notebook
from policies.backtest.comparison import PolicyComparison
from policies.backtest.in_process import LocalPolicies
from policies.backtest.judge import CompareRequest, run_all
from policies.backtest.parallel import Run, run_local
from policies.backtest.rival_policies import RivalPolicy
from policies.backtest.routing.flow import OrderFlow, RoutingOptions, SimulatedBridge, read_limits
from policies.backtest.routing.results import BUILT_IN, NO_ROUTING, RoutingResults, assumptions_of
from policies.backtest.score import Score
from policies.backtest.time_range import Moment, range_ms
from policies.backtest.trial import Settings
from policies.backtest.verdict import Outcomes, World
from policies.data import orders as order_data
from policies.data.orders import DAY_MS, PastOrder
from policies.data.series import ReadOptions
from policies.sandbox.discovery import describe, spec_of
from policies.sandbox.process import PolicyFault, PolicySpec
from policies.sandbox.session import run_blocking

FUNDS = 100_000 * USD
DAYS, WORLD_DAYS = 30, 7
"""The length of an invented flow in a backtest, and of each world in a comparison."""
ROUNDS_PER_ORDER = 10
"""An estimate, for the progress and the charts' resolution."""
_INVENTED = "The orders are invented, with the number, sizes and directions of a bridge in 2022."


def backtest_routing(
    *policies: str | PolicySpec | type[Any],
    orders: RoutingOptions | None = None,
    settings: Settings | None = None,
    how: ReadOptions | None = None,
    start: Moment = None,
    end: Moment = None,
    in_process: bool = False,
    progress: Callable[[str, int, int], None] = lambda _name, _done, _all: None,
) -> RoutingResults:
    """Run routing policies on a flow of orders, beside no routing and the built-in policy.

    Args:
        policies: as for `policies.run`.
        orders: the file, the filling policy and the limits; by default invented orders.
        settings: the seed, the funds, the finality and the chain whose gas price applies.
        how: resolves ambiguities of the file.
        start: the time of the first order to play.
        end: orders from this time on are left out.
        in_process: run the routing policies in this process, without the sandbox.
        progress: receives (policy, rounds done, estimated rounds).

    Raises:
        LookupError: there is no such policy.
        OSError: a file cannot be read.
        PolicyFault: a policy crashed, timed out or gave an invalid answer.
        ValueError: a file or a setting is invalid, or a policy is of another kind.
    """
    options, local = orders or RoutingOptions(), LocalPolicies()
    settings = _with_filler(settings or Settings(), options)
    specs = notebook.distinct(
        [notebook.resolve_policy(policy, local, in_process, "") for policy in policies]
    )
    for spec in specs:
        if (kind := notebook.description_of(spec, local)["kind"]) != Kind.ROUTING:
            advice = "; name it with --filling" if kind == Kind.FILLING else ""
            raise ValueError(f"{spec.name} is a {kind} policy, and not one for routing{advice}")
    if options.file is None:
        past, notes = _invented(settings.seed, DAYS, options), [_INVENTED]
    else:
        past, notes = order_data.read(Path(options.file), how, options.fee_ppm)
    flow = _flow_of(_within(past, start, end), past, options)
    runs = [Run(spec, settings) for spec in specs if spec.name != BUILT_IN]
    runs.append(Run(spec_of(BUILT_IN), settings))
    idle = replace_fields(spec_of("observer"), name=NO_ROUTING)
    runs.append(Run(idle, replace(settings, kind=Kind.OBSERVER)))
    scores = _scores_of(runs, flow, local, progress)
    source = "invented orders" if options.file is None else Path(options.file).name
    return RoutingResults(source, flow, settings, scores, (*notes, *assumptions_of(flow, settings)))


def _scores_of(
    runs: Sequence[Run],
    flow: OrderFlow,
    local: LocalPolicies,
    progress: Callable[[str, int, int], None],
) -> tuple[Score, ...]:
    rounds, scores = ROUNDS_PER_ORDER * len(flow.orders), dict[int, Score]()
    others = [at for at, run in enumerate(runs) if run.policy not in local]

    def report(at: int, done: int) -> None:
        progress(runs[at].policy.name, done, max(done, rounds))

    def on_score(index: int, score: Score | PolicyFault) -> None:
        if isinstance(score, PolicyFault):
            raise score
        scores[others[index]] = score

    with TemporaryDirectory(prefix="flowkeeper-") as folder:
        flow.save(path := Path(folder, "orders"))
        for at, run in enumerate(runs):
            if at not in others:
                scores[at] = local.run(run, path, rounds, partial(report, at))
        work = partial(run_local, [runs[at] for at in others], path, rounds, on_score)
        run_blocking(partial(work, progress=lambda index, done: report(others[index], done)))
    return tuple(scores[at] for at in range(len(runs)))


def judge(request: CompareRequest) -> PolicyComparison:
    """Return the comparison of routing policies. Each world is a week of orders."""
    options, settings = request.orders, request.settings
    of_crashes = request.prices, request.against, request.unlimited_bond, request.keep
    if any((*of_crashes, settings.bond, settings.rival_bond, settings.rivals)) or (
        str(request.accounts) != "0"
    ):
        raise ValueError(
            "routing policies are compared on orders; omit the options for prices, accounts,"
            " rivals and bonds, and --keep"
        )
    settings = _with_filler(settings, options)
    weeks, notes = _weeks(request)
    everything = [order for week in weeks.values() for order in week]
    flows = [_flow_of(week, everything, options) for week in weeks.values()]
    kinds = [Kind(description["kind"]) for description in request.descriptions]
    runs = []
    with TemporaryDirectory(prefix="flowkeeper-") as folder:
        for seed, flow in zip(weeks, flows, strict=True):
            flow.save(path := Path(folder, f"orders-{seed}"))
            for spec, kind in zip(request.specs, kinds, strict=True):
                runs.append(Run(spec, replace(settings, seed=seed, kind=kind), str(path)))
        results = run_all(runs, request)
    outcomes, each = [], len(request.specs)
    for at, spec in enumerate(request.specs):
        own = results[at::each]
        profits = (one.net if isinstance(one, Score) else str(one) for one in own)
        outcomes.append(Outcomes(spec.name, tuple(profits)))
        if all(isinstance(one, Score) and one.caveats for one in own):
            notes += (f"In the first world, {text}" for text in getattr(own[0], "caveats", ()))
    worlds = tuple(World(seed, _about(week, options)) for seed, week in weeks.items())
    remarks = (*notes, *assumptions_of(flows[0], settings))
    return PolicyComparison(worlds, tuple(outcomes), "net profit", remarks)


def _weeks(request: CompareRequest) -> tuple[dict[int, list[PastOrder]], list[str]]:
    """Return each world's orders by its seed, and notes on them."""
    options = request.orders
    if options.file is None:
        weeks = {seed: _invented(seed, WORLD_DAYS, options) for seed in request.seeds}
        return weeks, [f"Each world is a week. {_INVENTED}"]
    past, notes = order_data.read(Path(options.file), request.how, options.fee_ppm)
    by_week = defaultdict[int, list[PastOrder]](list)
    for order in past:
        by_week[(order.at_ms - past[0].at_ms) // (WORLD_DAYS * DAY_MS)].append(order)
    weeks = dict(zip(request.seeds, by_week.values(), strict=False))
    notes.append(
        f"The worlds are the first {len(weeks)} of the file's {count(len(by_week), 'week')}. The"
        " intervals hold only for a time whose orders resemble these."
    )
    return weeks, notes


def _about(week: Sequence[PastOrder], options: RoutingOptions) -> str:
    since = "" if options.file is None else f" from {utc_time(week[0].at_ms // 1000)[:10]}"
    return count(len(week), "order") + since


def _invented(seed: int, days: int, options: RoutingOptions) -> list[PastOrder]:
    fee_ppm = order_data.FEE_PPM if options.fee_ppm is None else options.fee_ppm
    return order_data.invent(seed, days, fee_ppm)


def _within(orders: Sequence[PastOrder], start: Moment, end: Moment) -> list[PastOrder]:
    since, until = range_ms(start, end)
    if not (chosen := [order for order in orders if since <= order.at_ms < until]):
        first, last = (utc_time(orders[at].at_ms // 1000) for at in (0, -1))
        raise ValueError(f"the range holds no orders; they run from {first} to {last}")
    return chosen


def _flow_of(
    orders: Sequence[PastOrder], everything: Sequence[PastOrder], options: RoutingOptions
) -> OrderFlow:
    """Return the flow of some orders. The keeper has funds on the chains of all of them."""
    chains = sorted({chain for one in everything for chain in (one.origin, one.destination)})
    limits, bridge = RoutingLimits(), SimulatedBridge()
    if options.limits is not None:
        limits, bridge = read_limits(Path(options.limits))
    return OrderFlow(tuple(orders), tuple(chains), limits, bridge, options.skips_rounds)


def _with_filler(settings: Settings, options: RoutingOptions) -> Settings:
    """Return the settings that select the simulator of orders."""
    settings.costs()  # refuses an unknown chain
    spec = spec_of(options.filling)
    if (kind := describe(spec.target)["kind"]) != Kind.FILLING:
        raise ValueError(f"--filling takes a filling policy, and {spec.name} is a {kind} policy")
    filler = RivalPolicy(spec.name, spec.target, dict(spec.config), role="filling policy")
    funds = settings.funds or FUNDS
    return replace(settings, kind=Kind.ROUTING, on_orders=True, against=(filler,) * 2, funds=funds)
