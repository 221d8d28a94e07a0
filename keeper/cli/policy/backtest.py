"""`keeper policy backtest | days | rivals`: simulate policies on historical data."""

from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.output import (
    JsonFlag,
    console,
    print_json,
    print_table,
    print_value,
)
from keeper.cli.policy.options import (
    ConfigFile,
    DataOption,
    check_page,
    print_policy_output,
    protect_inputs,
    read_config,
    user_errors,
    with_progress,
)
from keeper.cli.policy.orders import (
    backtest_on_orders,
    runs_on_orders,
)
from keeper.cli.policy.world import PolicyOption, at_home, inputs_of, with_world
from policies.backtest import report, rivals
from policies.backtest.notebook import run
from policies.backtest.records import fitted_rivals
from policies.backtest.world import MEMBER_POLICY, WorldOptions
from policies.data import datasets
from policies.data import export as tabular
from policies.sandbox.discovery import spec_of


def source_of(record: Path | None, scenario: str) -> Path | str:
    """Return the named day if there is one, and otherwise the file."""
    if scenario:
        return scenario
    if record is None:
        raise typer.BadParameter("give a file, or a named day such as --scenario sample")
    return record


ScenarioOption = Annotated[
    str,
    typer.Option(
        "--scenario",
        help="A named day instead of a record; `keeper policy days` lists them.",
    ),
]
VenueOption = Annotated[
    str,
    typer.Option(
        "--venue",
        help="Third-party venue in a keeper's record; default: the network's tasks.",
    ),
]
FromOption = Annotated[
    str, typer.Option("--from", help="Start at this time, such as 2024-08-05T01:30, in UTC.")
]


@with_world
def backtest(
    context: typer.Context,
    world: WorldOptions,
    record: Annotated[
        Path | None,
        typer.Argument(help="A record of a keeper or of `convert`, or any price file."),
    ] = None,
    policy: PolicyOption = "",
    versus: Annotated[
        list[str] | None,
        typer.Option("--vs", help="A policy to compare with, in its own run; repeatable."),
    ] = None,
    scenario: ScenarioOption = "",
    config: ConfigFile = None,
    seeds: Annotated[
        int,
        typer.Option(min=1, help="Runs with other rivals' bids, on the same prices and accounts."),
    ] = 1,
    venue: VenueOption = "",
    html: Annotated[Path | None, typer.Option(help="Write the report as one HTML page.")] = None,
    export: Annotated[
        Path | None,
        typer.Option(
            help="Export the liquidations, and the decisions to a second file: .csv or .parquet."
        ),
    ] = None,
    start: FromOption = "",
    end: Annotated[str, typer.Option("--to", help="Stop at this time.")] = "",
    in_process: Annotated[
        bool,
        typer.Option(
            "--in-process",
            help="Run the policies without the sandbox, for pdb or a profiler. Only your own code.",
        ),
    ] = False,
    as_json: JsonFlag = False,
) -> None:
    """Backtest policies, and show liquidations, net profit, bad debt and missed profit (regret).

    Regret is the best possible profit less the actual one.

    By default, a liquidation policy bids on a new network, with a bond and against its members. On
    a keeper's record, it wins the tasks that it would have won against the revealed bids. The table
    of a protection policy has its duties, rescues and misses. Routing and filling policies run on
    orders, against rival fillers.
    """
    with user_errors():
        if export is not None:
            tabular.check_path(export)
        outputs = (html, export, export and _decisions_path(export))
        protect_inputs(outputs, (record, config, *inputs_of(world)))
        check_page(html)
        specs = [spec_of(policy or MEMBER_POLICY, read_config(config)), *map(spec_of, versus or ())]
        if record or scenario or policy:  # a home alone is judged on orders
            world, specs = at_home(world, specs, takes_policy=not policy)
        if runs_on_orders(context, world.orders, specs):
            backtest_on_orders(context, specs, world.orders, world.settings, world.how)
            return
        source = source_of(record, scenario)
        result = with_progress(
            None,
            as_json or in_process,  # a progress bar would draw over a debugger
            lambda step: run(
                source,
                *specs,
                seeds=seeds,
                decisions=export is not None,
                desk=venue,
                progress=step,
                start=start,
                end=end,
                in_process=in_process,
                world=world,
            ),
        )
        if html is not None:
            html.write_text(result.page(), encoding="utf-8")
        if export is not None:
            result.save(export)
            tabular.save(result.decisions, _decisions_path(export))
    print_policy_output(result.scores)
    if as_json:
        print_json(result.as_json())
        return
    first_runs = [runs[0] for runs in result.scores]  # each policy has one run per seed
    console().print(result.headline, markup=False, soft_wrap=True)
    print_table(
        ("", *(first.policy for first in first_runs)),
        report.rows(result.scores, result.settings),
        "money in USD",
    )
    for first in first_runs:
        console().print(
            f"{first.policy} decided in {first.decide_p50_us} µs (p50),"
            f" {first.decide_p99_us} µs (p99)"
        )
    for hint in (*result.remarks, *report.hints(result.scores, result.settings)):
        console().print(hint, markup=False)
    if html is not None:
        console().print(f"report: {html}")
    if export is not None:
        content = "duties" if first_runs[0].of_duties else "liquidations"
        console().print(f"{content}: {export}, decisions: {_decisions_path(export)}")


def _decisions_path(export: Path) -> Path:
    return export.with_name(f"{export.stem}-decisions{export.suffix}")


def days(
    save: Annotated[str, typer.Option(help="Write this day's prices as CSV.")] = "",
    out: Annotated[Path, typer.Option(help="The output file.")] = Path("series.csv"),
    data: DataOption = Path(),
    as_json: JsonFlag = False,
) -> None:
    """List the historical days for `--scenario`, or write the prices of one."""
    if save:
        with user_errors():
            datasets.save_day(save, out, data)
        facts: dict[str, Any] = {"scenario": save, "prices": str(out)}
        print_value("written", facts, as_json=as_json)
        return
    rows = [(name, day.about) for name, day in datasets.DAYS.items()]
    if as_json:
        print_json([{"name": name, "about": about} for name, about in rows])
    else:
        print_table(("name", "what happened"), rows)


def rivals_of(
    record: Annotated[Path, typer.Argument(help="Record of a keeper.")],
    out: Annotated[Path | None, typer.Option(help="Write them for `backtest --rivals`.")] = None,
    as_json: JsonFlag = False,
) -> None:
    """Estimate the other keepers' share, delay and frequency from a keeper's record."""
    with user_errors():
        protect_inputs((out,), (record,))
        estimated, lacks = fitted_rivals.fit(record)
        text = rivals.to_text(estimated)
        if out is not None:
            out.write_text(text, encoding="utf-8")
    for lack in lacks:
        console(err=True).print(f"In some auctions, {lack}.", markup=False)
    if as_json:
        print_json(rivals.to_json(estimated))
        return
    print_table(
        ("rival", "share of profit bid", "spread", "max delay", "tasks missed"),
        [
            (
                rival.name,
                report.format_percent(rival.share_ppm),
                report.format_percent(rival.spread_ppm),
                f"{rival.delay} views",
                report.format_percent(rival.missed_ppm),
            )
            for rival in estimated
        ],
    )
