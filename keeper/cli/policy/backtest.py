"""`keeper policy backtest | days | rivals`: simulate policies on historical data.

`closer` is a built-in liquidation policy.
"""

from pathlib import Path
from typing import Annotated, Any

import typer
from msgspec.structs import replace

from keeper.cli.common.options import amount_option, percent_option
from keeper.cli.common.output import JsonFlag, console, print_json, print_rows, print_table
from keeper.cli.policy.bond_options import BondOption, FinalityOption, RivalBondOption, with_bond
from keeper.cli.policy.options import (
    CandlePath,
    ChainOption,
    ColumnOption,
    ConfigFile,
    CrashGasOption,
    DataOption,
    DatesOption,
    DecimalOption,
    GasOption,
    MarketOption,
    PathOption,
    SkipBad,
    check_page,
    print_policy_output,
    protect_inputs,
    read_config,
    read_options_of,
    user_errors,
    with_chain_costs,
    with_progress,
)
from keeper.cli.policy.orders import (
    FeeOption,
    FillingOption,
    HomeOption,
    OrdersOption,
    backtest_on_orders,
    runs_on_orders,
)
from policies.backtest import fitted_rivals, report, rivals
from policies.backtest.network_terms import FINALITY_S
from policies.backtest.notebook import run
from policies.backtest.routing.flow import RoutingOptions
from policies.backtest.trial import Settings
from policies.data import datasets
from policies.data import export as tabular
from policies.sandbox.discovery import spec_of

UUSD_PER_USD = 1_000_000
RIVALS_HELP = "The competing bidders: one (a fixed bid), crowd (three that vary), or a JSON file."
AgainstOption = Annotated[
    list[str] | None,
    typer.Option(help="A policy that bids in the same auctions, such as closer; repeatable."),
]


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
AccountsOption = Annotated[
    str,
    typer.Option(
        "--accounts",
        help="A file of accounts (CSV, JSON or a keeper's record), or a number to generate.",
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


def backtest(
    context: typer.Context,
    record: Annotated[
        Path | None,
        typer.Argument(help="A record of a keeper or of `convert`, or any price file."),
    ] = None,
    policy: Annotated[
        str, typer.Option(help="Policy to test; settings may follow: closer@min_profit=0.")
    ] = "liquidation",
    versus: Annotated[
        list[str] | None,
        typer.Option("--vs", help="A policy to compare with, in its own run; repeatable."),
    ] = None,
    scenario: ScenarioOption = "",
    data: DataOption = Path(),
    accounts: AccountsOption = "0",
    market: MarketOption = "",
    decimal: DecimalOption = None,
    dates: DatesOption = None,
    skip_bad: SkipBad = False,
    columns: ColumnOption = None,
    config: ConfigFile = None,
    chain: ChainOption = "",
    gas_gwei: GasOption = 0,
    crash_gas_gwei: CrashGasOption = 0,
    path: PathOption = CandlePath.FIXED,
    delay: Annotated[int, typer.Option(min=1, help="Time steps from a bid to its execution.")] = 2,
    rival_ppm: Annotated[
        int,
        percent_option(
            "Share of the profit that a competitor bids, as 50% or in ppm.", maximum=1_000_000
        ),
    ] = 500_000,
    rival_source: Annotated[str, typer.Option("--rivals", help=RIVALS_HELP)] = "one",
    against: AgainstOption = None,
    bond: BondOption = None,
    rival_bond: RivalBondOption = None,
    finality: FinalityOption = None,
    no_show_ppm: Annotated[
        int,
        percent_option(
            "Share of won auctions that are not executed, as 1% or in ppm.", maximum=1_000_000
        ),
    ] = 0,
    seed: Annotated[
        int, typer.Option(help="Seed of competitors, missed awards and price paths.")
    ] = 1,
    seeds: Annotated[
        int,
        typer.Option(min=1, help="Runs with other rivals' bids, on the same prices and accounts."),
    ] = 1,
    funds: Annotated[int, amount_option("Own funds in USD; 0: the record's.")] = 0,
    venue: VenueOption = "",
    orders: OrdersOption = None,
    filling: FillingOption = "",
    fee: FeeOption = None,
    home: HomeOption = None,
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

    Prices are replayed in a simulator with rival bidders. On a keeper's record, a policy wins the
    tasks that it would have won against the revealed bids. The table of a protection policy has its
    duties, rescues and misses. Routing and filling policies run on orders, against rival fillers.
    """
    settings = Settings(delay, rival_ppm, no_show_ppm, seed, funds=funds * UUSD_PER_USD)
    with user_errors():
        if export is not None:
            tabular.check_path(export)
        outputs = (html, export, export and _decisions_path(export))
        protect_inputs(outputs, (record, accounts, config, rival_source, orders, home))
        check_page(html)
        specs = [spec_of(policy, read_config(config)), *(spec_of(name) for name in versus or ())]
        how = read_options_of(market, decimal, dates, skip_bad, columns)
        of_orders = RoutingOptions(orders, filling, fee, home)
        if runs_on_orders(context, of_orders, specs):
            settings = replace(settings, finality_s=FINALITY_S if finality is None else finality)
            settings = with_chain_costs(settings, chain, gas_gwei, 0)
            backtest_on_orders(context, specs, of_orders, settings, how)
            return
        settings = with_bond(settings, context, bond, rival_bond, finality)
        result = with_progress(
            None,
            as_json or in_process,  # a progress bar would draw over a debugger
            lambda step: run(
                source_of(record, scenario),
                *specs,
                rivals=rival_source,
                against=against or (),
                seeds=seeds,
                settings=with_chain_costs(settings, chain, gas_gwei, crash_gas_gwei),
                random_path=path is CandlePath.RANDOM,
                decisions=export is not None,
                how=how,
                data=data,
                accounts=accounts,
                desk=venue,
                progress=step,
                start=start,
                end=end,
                in_process=in_process,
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
    title = (
        f"{result.source}: {report.benchmark_text(first_runs[0], result.settings)}; money in USD"
    )
    print_table(
        ("", *(first.policy for first in first_runs)),
        report.rows(result.scores, result.settings),
        title,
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
        print_json(facts) if as_json else print_rows("written", list(facts.items()))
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
