"""`keeper policy sweep`: tune a policy's settings, and judge the best in other worlds."""

import shlex
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.options import was_given
from keeper.cli.common.output import JsonFlag, console, print_json, print_table
from keeper.cli.policy.backtest import FromOption, ScenarioOption, VenueOption
from keeper.cli.policy.options import (
    ClusterOption,
    JobsOption,
    check_page,
    protect_inputs,
    user_errors,
    with_progress,
)
from keeper.cli.policy.world import WORLD_OPTIONS, PolicyOption, at_home, inputs_of, with_world
from policies.backtest import commands, report
from policies.backtest.sweeps import page as sweep_report
from policies.backtest.sweeps import search
from policies.backtest.sweeps.results import Sweep
from policies.backtest.sweeps.setting_ranges import parse_range
from policies.backtest.world import MEMBER_POLICY, WorldOptions
from policies.sandbox.discovery import spec_of

_AS_IN_BACKTEST = (*WORLD_OPTIONS, "scenario", "seeds", "venue", "start", "end")


@with_world
def sweep(
    context: typer.Context,
    world: WorldOptions,
    choices: Annotated[
        list[str],
        typer.Option("--set", help="NAME=1,2,3 or NAME=FROM..TO..STEP; repeat."),
    ],
    record: Annotated[
        Path | None,
        typer.Argument(help="Tune on this record or price file, instead of on many worlds."),
    ] = None,
    policy: PolicyOption = "",
    scenario: ScenarioOption = "",
    worlds: Annotated[
        int,
        typer.Option(min=0, help="Worlds to tune on; 0: 30 crashes, 8 weeks, or half of --orders."),
    ] = 0,
    prices: Annotated[
        list[str] | None,
        typer.Option(help="A price file or named day with the crashes to tune on; repeatable."),
    ] = None,
    test_worlds: Annotated[
        int, typer.Option(min=0, help="Other worlds for the verdict; 0: none.")
    ] = search.TEST_WORLDS,
    guided: Annotated[
        int, typer.Option(min=0, help="Let Optuna choose this many trials; needs the extra tuning.")
    ] = 0,
    sample_count: Annotated[
        int, typer.Option("--random", min=0, help="Sample this many combinations; 0 tries all.")
    ] = 0,
    seeds: Annotated[
        int, typer.Option(min=1, help="Runs per combination, with other rivals' bids.")
    ] = 1,
    walk_forward_parts: Annotated[
        int,
        typer.Option(
            "--walk-forward",
            min=1,
            help="Split the record into parts, and test each part's best settings on the next.",
        ),
    ] = 1,
    jobs: JobsOption = 0,
    on: ClusterOption = "",
    venue: VenueOption = "",
    out: Annotated[
        Path | None,
        typer.Option(help="Write a row per run, .csv or .parquet; a sweep with it can be resumed."),
    ] = None,
    top: Annotated[int, typer.Option(min=1, help="How many of the best to show.")] = 10,
    start: FromOption = "",
    end: Annotated[
        str, typer.Option("--to", help="Search up to this time, and test the best on the rest.")
    ] = "",
    test: Annotated[
        list[str] | None,
        typer.Option(help="A day or file to test the best settings on; repeatable."),
    ] = None,
    html: Annotated[Path | None, typer.Option(help="Write the charts as one HTML page.")] = None,
    as_json: JsonFlag = False,
) -> None:
    """Tune a policy's settings, and judge the best in worlds that the search did not see.

    Without a file or a day, it tunes on the worlds of `compare`. The verdict compares the best
    settings with the untuned policy.
    """
    with user_errors():
        protect_inputs((out, html), (record, *inputs_of(world), *(prices or ()), *(test or ())))
        check_page(html)
        world, (spec,) = at_home(world, [spec_of(policy or MEMBER_POLICY)], takes_policy=not policy)
        result = with_progress(
            None,
            as_json,
            lambda step: search.sweep(
                scenario or record,
                spec,
                [parse_range(choice) for choice in choices],
                draw=sample_count,
                guided=guided,
                worlds=worlds,
                test_worlds=test_worlds,
                prices=prices or (),
                test=test or (),
                seeds=seeds,
                stretches=walk_forward_parts,
                start=start,
                end=end,
                desk=venue,
                out=out,
                on=on,
                at_once=jobs,
                progress=lambda done, total: step(f"{total:,} runs", done, total),
                world=world,
            ),
        )
        if html is not None:
            html.write_text(result.page(), encoding="utf-8")
    command = _backtest_of_best(result, context) if scenario or record else None
    if as_json:
        print_json({**result.as_json(top), "command": command})
        return
    console().print(result.headline, markup=False, soft_wrap=True)
    _print_tables(result, spec.name, top)
    lines = [*result.remarks, *([f"all runs: {out}"] if out else [])]
    advice = f"These lines give a keeper the best settings in keeper.toml:\n{result.toml()}"
    lines.append(f"\n{'Keep your settings: the best row lost.' if result.has_lost else advice}\n")
    if command:
        is_whole = walk_forward_parts == 1
        repeats = "repeats the best row" if is_whole else "runs them on all parts at once"
        lines.append(f"This command {repeats}:\n{command}\n")
    *about, verdict = result.conclusion
    console().print("\n".join((*lines, *about)), markup=False, highlight=False, soft_wrap=True)
    console().print(verdict, markup=False, style="bold", soft_wrap=True)


def _print_tables(result: Sweep, policy: str, top: int) -> None:
    best, forward = result.best()[:top], result.forward()
    money = {"net": "net profit", "rewards": "rewards", "drawdown": "max drawdown"}
    if result.goal == "total":
        money = {"total": "total", **money}
    print_table(
        (*result.names, "runs", *money.values(), "awards won", "bad debt"),
        [
            (
                *(row[name] for name in result.names),
                row["runs"],
                *(report.format_usd(row[name]) for name in money),
                report.format_percent(row["win_ppm"]),
                report.format_usd(row["bad_debt"]),
            )
            for row in best
        ],
        f"{len(result.rows)} runs of {policy}, by {sweep_report.GOALS[result.goal]}; means in USD",
    )
    if failed := result.failed():
        _, *failures = sweep_report.failed_table(result.names, failed[:top])
        title = f"{len(failed)} {sweep_report.FAILED_TITLE}"
        print_table((*result.names, "runs", "fault"), failures, title)
    if forward:
        print_table(
            ("part", *result.names, "earned there", "best possible there"),
            [
                (
                    row["stretch"] + 1,
                    *(row[name] for name in result.names),
                    report.format_usd(row[result.goal]),
                    report.format_usd(row["best"]),
                )
                for row in forward
            ],
            "the best settings of each part, on the next",
        )
    if result.held_out:
        header, *rows = sweep_report.held_out_table(result.held_out, result.goal)
        print_table(header, rows, sweep_report.HELD_OUT_TITLE)
        for row in result.held_out:
            console().print(row.get("world", ""), markup=False, soft_wrap=True)


def _backtest_of_best(result: Sweep, context: typer.Context) -> str:
    """Return the backtest of the best settings, in the sweep's world."""
    assert result.policy is not None
    given = context.params
    words = ["keeper", "policy", "backtest", *([] if given["scenario"] else [str(given["record"])])]
    words += ["--policy", commands.name_of(result.policy)]
    for option in context.command.params:
        if option.name in _AS_IN_BACKTEST and was_given(context, option.name):
            values = given[option.name] if option.multiple else [given[option.name]]
            for value in values:
                words += [option.opts[0]] if value is True else [option.opts[0], str(value)]
    return shlex.join(words)
