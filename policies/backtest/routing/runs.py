"""Run routing policies on one flow of orders beside two baselines, or on many for a verdict."""

from bisect import bisect_right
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
from policies.backtest.assumptions import too_slow
from policies.backtest.in_process import LocalPolicies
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
DAYS = 30
"""The length of an invented flow in a backtest."""
WEEK_MS = 7 * DAY_MS
ROUNDS_PER_ORDER = 10
"""An estimate, for the progress and the charts' resolution."""
_WEEKS = "Each world is a week of one run, so a policy keeps its balances."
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
    built_in = spec_of(BUILT_IN)
    tested = (
        replace_fields(spec, name=f"{BUILT_IN} with --config") if spec.name == BUILT_IN else spec
        for spec in specs
        if spec != built_in
    )
    runs = [Run(spec, settings) for spec in (*tested, built_in)]
    idle = replace_fields(spec_of("observer"), name=NO_ROUTING)
    runs.append(Run(idle, replace(settings, kind=Kind.OBSERVER)))
    scores = _scores_of(runs, flow, local, progress)
    source = "invented orders" if options.file is None else Path(options.file).name
    remarks = (*notes, *assumptions_of(flow, settings), *too_slow(scores))
    return RoutingResults(source, flow, settings, scores, remarks)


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


class OrderWorlds:
    """Weeks of orders, which a policy plays in one run.

    Separate runs would each start with even balances, which is the work that routing pays for.

    Args:
        options: the orders and the keeper.
        seeds: those of invented weeks, or the numbers of a file's weeks, from 1.
        settings: the funds, the finality and the gas.
        how: resolves ambiguities of the file.
        against: the rival fillers; none: the default ones.

    Raises:
        OSError: a file cannot be read.
        ValueError: a file or a setting is invalid, or the file has none of these weeks.
    """

    def __init__(
        self,
        options: RoutingOptions,
        seeds: range,
        settings: Settings | None = None,
        how: ReadOptions | None = None,
        against: Sequence[str] | str = (),
    ) -> None:
        self._settings = _with_filler(replace(settings or Settings(), seed=seeds[0]), options)
        self._weeks, notes = _weeks(options, seeds, how)
        played = [order for week in self._weeks.values() for order in week]
        self._flow = _flow_of(played, played, options)
        self.worlds = tuple(World(at, _about(week, options)) for at, week in self._weeks.items())
        self.headline = "Weeks of orders."
        self.remarks = (*notes, *assumptions_of(self._flow, self._settings))

    def runs(self, specs: Sequence[PolicySpec], kind: Kind, folder: Path) -> list[Run]:
        """Return one run for each policy of a kind, and write their record into a folder."""
        self._flow.save(path := folder / f"orders-{self._settings.seed}")
        return [Run(spec, replace(self._settings, kind=kind), str(path)) for spec in specs]

    def outcomes(self, name: str, result: Score | PolicyFault) -> Outcomes:
        """Return a run's net profit in each world, or its fault."""
        return Outcomes(name, _by_week(result, list(self._weeks.values())))


def count_weeks(options: RoutingOptions, how: ReadOptions | None = None) -> int | None:
    """Return the number of a file's last week, or None for invented orders, which never end."""
    return None if options.file is None else max(_weeks(options, range(1, 1 << 62), how)[0])


def _weeks(
    options: RoutingOptions, seeds: range, how: ReadOptions | None
) -> tuple[dict[int, list[PastOrder]], list[str]]:
    """Return each world's orders by its seed, and notes. A file's first week has the seed 1."""
    weeks = dict[int, list[PastOrder]]()
    if options.file is None:
        for at, seed in enumerate(seeds):
            weeks[seed] = [
                replace(
                    one, at_ms=one.at_ms + at * WEEK_MS, deadline_ms=one.deadline_ms + at * WEEK_MS
                )
                for one in _invented(seed, WEEK_MS // DAY_MS, options)
            ]
        return weeks, [f"{_WEEKS} {_INVENTED}"]
    past, notes = order_data.read(Path(options.file), how, options.fee_ppm)
    for order in past:
        weeks.setdefault(1 + (order.at_ms - past[0].at_ms) // WEEK_MS, []).append(order)
    if not (chosen := {seed: week for seed, week in weeks.items() if seed in seeds}):
        raise ValueError(
            f"the file has the weeks 1 to {max(weeks)}; --seed names the first to play"
        )
    notes.append(
        f"{_WEEKS} These are the weeks {min(chosen)} to {max(chosen)} of the file's {max(weeks)}."
        " The intervals treat them as independent, and hold only for orders that resemble these."
    )
    return chosen, notes


def _by_week(
    result: Score | PolicyFault, weeks: Sequence[Sequence[PastOrder]]
) -> tuple[int | str, ...]:
    """Return the profit from each week's first order until the next week's."""
    if isinstance(result, PolicyFault):
        return (str(result),) * len(weeks)
    starts, profits = [week[0].at_ms for week in weeks[1:]], [0] * len(weeks)
    for at_ms, profit in result.earnings:
        profits[bisect_right(starts, at_ms)] += profit
    return tuple(profits)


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
    return OrderFlow(tuple(orders), tuple(chains), limits, bridge)


def _with_filler(settings: Settings, options: RoutingOptions) -> Settings:
    """Return the settings that select the simulator of orders."""
    settings.costs()  # refuses an unknown chain
    spec = spec_of(options.filling or "filling")
    if (kind := describe(spec.target)["kind"]) != Kind.FILLING:
        raise ValueError(f"--filling takes a filling policy, and {spec.name} is a {kind} policy")
    filler = RivalPolicy(spec.name, spec.target, dict(spec.config), role="filling policy")
    funds = settings.funds or FUNDS
    return replace(settings, kind=Kind.ROUTING, on_orders=True, against=(filler,) * 2, funds=funds)
