"""`keeper policy sweep`: backtest many settings of a policy, and show the best."""

from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import JsonFlag, console, print_json, print_table
from keeper.cli.policy.backtest import (
    RIVALS_HELP,
    AccountsOption,
    AgainstOption,
    FromOption,
    ScenarioOption,
    VenueOption,
    source_of,
)
from keeper.cli.policy.bond_options import BondOption, FinalityOption, RivalBondOption, with_bond
from keeper.cli.policy.options import (
    CandlePath,
    ChainOption,
    ClusterOption,
    ColumnOption,
    CrashGasOption,
    DataOption,
    DatesOption,
    DecimalOption,
    GasOption,
    JobsOption,
    MarketOption,
    PathOption,
    SkipBad,
    check_page,
    protect_inputs,
    read_options_of,
    user_errors,
    with_chain_costs,
    with_progress,
)
from policies.backtest import commands, report, sweep_noise, sweep_report
from policies.backtest import sweep as search
from policies.backtest.setting_ranges import parse_range
from policies.backtest.sweep_results import Sweep
from policies.backtest.trial import Settings

_SOURCE_OPTIONS = (
    "scenario", "data", "accounts", "market", "decimal", "dates", "skip_bad", "path", "seeds",
    "venue", "start", "end",
)  # fmt: skip
"""The options that mean the same in `sweep` and `backtest`, and are not in `Settings`."""


def sweep(
    context: typer.Context,
    choices: Annotated[
        list[str],
        typer.Option("--set", help="NAME=1,2,3 or NAME=FROM..TO..STEP; repeat."),
    ],
    record: Annotated[
        Path | None, typer.Argument(help="A record of a keeper or of `convert`, or any price file.")
    ] = None,
    policy: Annotated[str, typer.Option(help="Policy whose settings are tried.")] = "closer",
    scenario: ScenarioOption = "",
    data: DataOption = Path(),
    accounts: AccountsOption = "0",
    market: MarketOption = "",
    decimal: DecimalOption = None,
    dates: DatesOption = None,
    skip_bad: SkipBad = False,
    columns: ColumnOption = None,
    chain: ChainOption = "",
    gas_gwei: GasOption = 0,
    crash_gas_gwei: CrashGasOption = 0,
    path: PathOption = CandlePath.FIXED,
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
    rival_source: Annotated[str, typer.Option("--rivals", help=RIVALS_HELP)] = "crowd",
    against: AgainstOption = None,
    bond: BondOption = None,
    rival_bond: RivalBondOption = None,
    finality: FinalityOption = None,
    seed: Annotated[
        int, typer.Option(help="Seed of the random combinations, the path and the first run.")
    ] = 1,
    jobs: JobsOption = 0,
    on: ClusterOption = "",
    venue: VenueOption = "",
    out: Annotated[
        Path | None,
        typer.Option(help="Write a row per run, .csv or .parquet; a sweep with it can be resumed."),
    ] = None,
    noise_draws: Annotated[
        int,
        typer.Option(min=0, help="Run the best two settings on this many other sets of accounts."),
    ] = sweep_noise.DRAWS,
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
    """Backtest many settings of a policy on all cores or a cluster, and show the best."""
    with user_errors():
        settings = with_bond(Settings(seed=seed), context, bond, rival_bond, finality)
        protect_inputs((out, html), (record, accounts, rival_source, *(test or ())))
        check_page(html)
        result = with_progress(
            None,
            as_json,
            lambda step: search.sweep(
                source_of(record, scenario),
                policy,
                [parse_range(choice) for choice in choices],
                draw=sample_count,
                seeds=seeds,
                stretches=walk_forward_parts,
                rivals="" if bond else rival_source,
                against=against or (),
                settings=with_chain_costs(settings, chain, gas_gwei, crash_gas_gwei),
                random_path=path is CandlePath.RANDOM,
                how=read_options_of(market, decimal, dates, skip_bad, columns),
                data=data,
                accounts=accounts,
                out=out,
                on=on,
                at_once=jobs,
                progress=lambda done, total: step("runs", done, total),
                start=start,
                end=end,
                test=test or (),
                desk=venue,
                noise_draws=noise_draws,
            ),
        )
        if html is not None:
            html.write_text(result.page(), encoding="utf-8")
    command = _command_of_best(result, context)
    best = result.best()[:top]
    forward = result.forward()  # the walk-forward results; a "stretch" is a part of the record
    if as_json:
        remarks = {
            "assumptions": result.assumptions,
            "limits": result.limits,
            "notes": result.notes,
            "held_out": result.held_out,
            "caveats": result.caveats,
            "failed": result.failed(),
            "goal": result.goal,
            "rivals": result.rivals,
            "noise": asdict(result.noise),
            "command": command,
            "toml": result.toml(),
        }
        print_json({"runs": len(result.rows), "best": best, "forward": forward, **remarks})
        return
    money = {"net": "net profit", "rewards": "rewards", "drawdown": "max drawdown"}
    if result.goal == "total":
        money = {"total": "total", **money}
    about = (f"{len(result.rows)} runs of {policy}", result.rivals)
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
        f"{', '.join(filter(None, about))}, by {sweep_report.GOALS[result.goal]}; means in USD",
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
    elif not forward:
        console().print(sweep_report.NOT_HELD_OUT, markup=False)
    for remark in (*result.assumptions, *result.limits, *result.notes, *result.caveats):
        console().print(remark, markup=False)
    if out is not None:
        console().print(f"all runs: {out}")
    repeats = (
        "repeats the best row" if walk_forward_parts == 1 else "runs them on all parts at once"
    )
    ending = (
        result.noise.sentence,
        f"These lines give a keeper the best settings in keeper.toml:\n{result.toml()}",
        f"This command {repeats}:\n{command}",
    )
    console().print("\n\n".join(ending), markup=False, highlight=False, soft_wrap=True)


def _command_of_best(result: Sweep, context: typer.Context) -> str:
    """Return the backtest of the best settings, with the sweep's prices, accounts and rivals."""
    given = context.params
    words = [] if given["scenario"] else [str(given["record"])]
    for option in context.command.params:
        source = context.get_parameter_source(option.name or "")
        if option.name in _SOURCE_OPTIONS and source is not None and source.name != "DEFAULT":
            value = given[option.name]
            words += [option.opts[0]] if value is True else [option.opts[0], str(value)]
    assert result.policy is not None
    settings = result.settings or Settings()
    return commands.backtest(words, [result.policy], settings, given["rival_source"])
