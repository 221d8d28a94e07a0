"""Run routing or filling policies on one flow of orders beside baselines, or on many weeks."""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import replace as replace_fields
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from msgspec.structs import replace

from keeper.common.formatting import count, utc_time
from policies.api import Kind
from policies.backtest import notebook
from policies.backtest.assumptions import too_slow
from policies.backtest.in_process import LocalPolicies
from policies.backtest.parallel import Run
from policies.backtest.records.time_range import Moment, range_ms
from policies.backtest.routing.flow import OrderFlow, RoutingOptions
from policies.backtest.routing.results import BUILT_IN, NO_ROUTING, RoutingResults
from policies.backtest.routing.world import OrderSetUp
from policies.backtest.score import Score
from policies.backtest.trial import Settings
from policies.backtest.verdict import Outcomes, World
from policies.data import orders as order_data
from policies.data.orders import DAY_MS, PastOrder
from policies.data.series import ReadOptions
from policies.sandbox.discovery import spec_of
from policies.sandbox.process import PolicyFault, PolicySpec

DAYS = 30
"""The length of an invented flow in a backtest."""
WEEK_MS = 7 * DAY_MS
ROUNDS_PER_ORDER = 50
"""An estimate, for the progress and the charts' resolution."""
_KINDS = Kind.ROUTING, Kind.FILLING
_WEEKS = "Each world is a week of one run, so a policy keeps its balances."
_INVENTED = "The orders are invented, with the number, sizes and directions of a bridge in 2022."


def backtest_routing(
    *policies: str | PolicySpec | type[Any],
    orders: RoutingOptions | None = None,
    settings: Settings | None = None,
    against: Sequence[str] | str = (),
    how: ReadOptions | None = None,
    start: Moment = None,
    end: Moment = None,
    in_process: bool = False,
    progress: Callable[[str, int, int], None] = lambda _name, _done, _all: None,
) -> RoutingResults:
    """Run routing or filling policies on orders, beside the built-in one and no routing.

    Args:
        policies: as for `policies.run`; none: the home's routing policy, or else its filler.
        orders: the file, the filling policy and the home; by default invented orders.
        settings: the seed, the funds, the finality, and the gas of chains that have none built in.
        against: the rival fillers, or "none"; by default three that run `filling`.
        how: resolves ambiguities of the file.
        start: the time of the first order to play.
        end: orders from this time on are left out.
        in_process: run the tested policies in this process, without the sandbox.
        progress: receives (policy, rounds done, estimated rounds).

    Raises:
        LookupError: there is no such policy.
        OSError: a file cannot be read.
        PolicyFault: a policy crashed, timed out or gave an invalid answer.
        ValueError: a file or a setting is invalid, or a policy is of another kind.
    """
    options, local = orders or RoutingOptions(), LocalPolicies()
    set_up = OrderSetUp(options, settings or Settings(), against)
    if not policies and options.limits is not None:
        own = set_up.keeper.policies
        policies = tuple(own[kind] for kind in _KINDS if kind in own)[:1]
        if not (policies or options.filling):
            raise ValueError(
                f"{options.limits} runs no policy for orders; judge its liquidations with"
                f" `keeper policy backtest --home {options.limits} --scenario sample`"
            )
    specs = notebook.distinct(
        [notebook.resolve_policy(policy, local, in_process, "") for policy in policies]
    )
    kinds = [notebook.description_of(spec, local)["kind"] for spec in specs]
    kind = Kind.ROUTING if set(kinds) <= {Kind.OBSERVER} else notebook.kind_of(kinds)
    if kind not in _KINDS:
        raise ValueError(f"orders judge routing and filling policies, and not {kind} policies")
    if options.file is None:
        past, notes = set_up.invent(set_up.settings.seed, DAYS), [_INVENTED]
    else:
        past, notes = order_data.read(Path(options.file), how, options.fee_ppm)
    flow = set_up.flow(_within(past, start, end), past)
    runs = _with_baselines([set_up.run(spec, kind) for spec in specs], set_up, kind)
    scores = _scores_of(runs, flow, local, progress)
    source = "invented orders" if options.file is None else Path(options.file).name
    remarks = (*notes, *set_up.assumptions(flow), *too_slow(scores))
    return RoutingResults(
        source, flow, runs[0].settings, scores, remarks, set_up.headline(flow, kind)
    )


def _with_baselines(tested: Sequence[Run], set_up: OrderSetUp, kind: Kind) -> list[Run]:
    """Return the runs, then that of the built-in policy, and for routing one without any."""
    built_in = spec_of(BUILT_IN if kind is Kind.ROUTING else kind.value)
    settings = set_up.run(built_in, kind).settings
    specs = [
        replace_fields(spec, name=f"{spec.name} with your settings")
        if spec.name == built_in.name
        else spec
        for spec in (run.policy for run in tested)
        if spec != built_in
    ]
    idle = [replace_fields(spec_of("observer"), name=NO_ROUTING)] if kind is Kind.ROUTING else []
    return [Run(spec, settings) for spec in (*specs, built_in, *idle)]


def _scores_of(
    runs: Sequence[Run],
    flow: OrderFlow,
    local: LocalPolicies,
    progress: Callable[[str, int, int], None],
) -> tuple[Score, ...]:
    rounds = ROUNDS_PER_ORDER * len(flow.orders)

    def report(at: int, done: int) -> None:
        progress(runs[at].policy.name, done, max(done, rounds))

    with TemporaryDirectory(prefix="flowkeeper-") as folder:
        flow.save(path := Path(folder, "orders"))
        return tuple(notebook.scores_of(runs, path, rounds, local, report))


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
        self._set_up = OrderSetUp(options, replace(settings or Settings(), seed=seeds[0]), against)
        if options.file is None:
            self._weeks, notes = _invented_weeks(self._set_up, seeds), [f"{_WEEKS} {_INVENTED}"]
        else:
            self._weeks, notes = _weeks_of(options, seeds, how)
        played = [order for week in self._weeks.values() for order in week]
        self._flow = self._set_up.flow(played, played)
        self.worlds = tuple(World(at, _about(week, options)) for at, week in self._weeks.items())
        source = "invented orders" if options.file is None else Path(options.file).name
        self.headline = f"Weeks of {source}; {self._set_up.headline(self._flow)}"
        self.remarks = (*notes, *self._set_up.assumptions(self._flow))

    def runs(self, specs: Sequence[PolicySpec], kind: Kind, folder: Path) -> list[Run]:
        """Return one run for each policy of a kind, and write their record into a folder."""
        self._flow.save(path := folder / f"orders-{self._set_up.settings.seed}")
        return [self._set_up.run(spec, kind, str(path)) for spec in specs]

    def outcomes(self, name: str, result: Score | PolicyFault) -> Outcomes:
        """Return a run's net profit in each world, or its fault."""
        return Outcomes(name, _by_week(result, list(self._weeks.values())))


def count_weeks(options: RoutingOptions, how: ReadOptions | None = None) -> int | None:
    """Return the number of a file's last week, or None for invented orders, which never end."""
    return None if options.file is None else max(_weeks_of(options, range(1, 1 << 62), how)[0])


def _invented_weeks(set_up: OrderSetUp, seeds: range) -> dict[int, list[PastOrder]]:
    return {
        seed: [
            replace(one, at_ms=one.at_ms + at * WEEK_MS, deadline_ms=one.deadline_ms + at * WEEK_MS)
            for one in set_up.invent(seed, WEEK_MS // DAY_MS)
        ]
        for at, seed in enumerate(seeds)
    }


def _weeks_of(
    options: RoutingOptions, seeds: range, how: ReadOptions | None
) -> tuple[dict[int, list[PastOrder]], list[str]]:
    """Return the orders of a file's weeks by their numbers, from 1, and notes."""
    assert options.file is not None
    weeks = dict[int, list[PastOrder]]()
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


def _within(orders: Sequence[PastOrder], start: Moment, end: Moment) -> list[PastOrder]:
    since, until = range_ms(start, end)
    if not (chosen := [order for order in orders if since <= order.at_ms < until]):
        first, last = (utc_time(orders[at].at_ms // 1000) for at in (0, -1))
        raise ValueError(f"the range holds no orders; they run from {first} to {last}")
    return chosen
