"""`keeper policy compare`: run policies in the same many worlds, and say which is better."""

from pathlib import Path
from typing import Annotated

import typer
from msgspec.structs import replace

from keeper.cli.common.options import amount_option
from keeper.cli.common.output import JsonFlag, console, print_json, print_table
from keeper.cli.policy.bond_options import FinalityOption, ether_option
from keeper.cli.policy.options import (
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
    SkipBad,
    check_page,
    protect_inputs,
    read_options_of,
    user_errors,
    with_chain_costs,
    with_progress,
)
from keeper.cli.policy.orders import FeeOption, FillingOption, HomeOption, OrdersOption
from policies.api import USD
from policies.backtest import compare as comparing
from policies.backtest.network_terms import FINALITY_S, bond_value
from policies.backtest.rivals import Rival, read_rivals
from policies.backtest.routing.flow import RoutingOptions
from policies.backtest.trial import Settings
from policies.data import export


def compare(
    policies: Annotated[
        list[str],
        typer.Argument(help="Two or more of one kind; settings may follow: closer@min_profit=0."),
    ],
    worlds: Annotated[
        int, typer.Option(help="Four times as many worlds halve the intervals.")
    ] = comparing.WORLDS,
    seed: Annotated[int, typer.Option(help="Seed of the first world; the others follow it.")] = 1,
    prices: Annotated[
        list[str] | None,
        typer.Option(
            "--prices",
            "--scenario",
            help="A price file or named day whose crashes replace the invented ones; repeatable.",
        ),
    ] = None,
    data: DataOption = Path(),
    accounts: Annotated[
        str, typer.Option(help="A file of accounts, or a number to generate; 0: 200 to 1,000.")
    ] = "0",
    market: MarketOption = "",
    decimal: DecimalOption = None,
    dates: DatesOption = None,
    skip_bad: SkipBad = False,
    columns: ColumnOption = None,
    against: Annotated[
        list[str] | None,
        typer.Option(help="A rival policy for all worlds, instead of drawn ones; repeatable."),
    ] = None,
    rivals: Annotated[
        str, typer.Option(help="Simulated rivals instead of drawn ones: one, crowd or a JSON file.")
    ] = "",
    bond: Annotated[float | None, ether_option("A liquidation policy's ETH; default: 1.")] = None,
    rival_bond: Annotated[
        float | None, ether_option("Each rival's ETH; default: half to twice --bond.")
    ] = None,
    finality: FinalityOption = None,
    unlimited_bond: Annotated[
        bool,
        typer.Option("--unlimited-bond", help="Bid without bonds, on loans as well as on perps."),
    ] = False,
    orders: OrdersOption = None,
    filling: FillingOption = "",
    fee: FeeOption = None,
    home: HomeOption = None,
    funds: Annotated[int, amount_option("Own funds in USD; 0: the usual ones.")] = 0,
    chain: ChainOption = "",
    gas_gwei: GasOption = 0,
    crash_gas_gwei: CrashGasOption = 0,
    jobs: JobsOption = 0,
    on: ClusterOption = "",
    html: Annotated[
        Path | None, typer.Option(help="Write the verdict with its plot as one HTML page.")
    ] = None,
    out: Annotated[
        Path | None, typer.Option(help="Write a row per policy and world, .csv or .parquet.")
    ] = None,
    keep: Annotated[
        Path | None,
        typer.Option(help="Keep the worlds in this folder, and show how to backtest the worst."),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Run policies in the same many worlds, and say which is better.

    Each world draws its own crash, accounts and rivals. The crashes are invented unless --prices
    names some. For routing and filling policies, a world is a week of orders. Each difference comes
    with its 95 % interval and its worst world.
    """
    with user_errors():
        if unlimited_bond and (bond or rival_bond or finality is not None):
            raise ValueError("--unlimited-bond excludes --bond, --rival-bond and --finality")
        if out is not None:
            export.check_path(out)
        protect_inputs((html, out), (accounts, rivals, orders, home, *(prices or ())))
        check_page(html)
        settings = Settings(
            funds=funds * USD,
            bond=bond_value(bond or 0),
            rival_bond=bond_value(rival_bond or 0),
            finality_s=FINALITY_S if finality is None else finality,
        )
        if rivals:
            single = (Rival("rival", settings.rival_ppm),)
            settings = replace(settings, rivals=read_rivals(rivals) or single)
        result = with_progress(
            None,
            as_json,
            lambda step: comparing.compare(
                *policies,
                worlds=worlds,
                seed=seed,
                settings=with_chain_costs(settings, chain, gas_gwei, crash_gas_gwei),
                unlimited_bond=unlimited_bond,
                against=against or (),
                prices=prices or (),
                how=read_options_of(market, decimal, dates, skip_bad, columns),
                data=data,
                accounts=accounts,
                orders=RoutingOptions(orders, filling, fee, home),
                keep=keep,
                on=on,
                at_once=jobs,
                progress=lambda done, total: step("runs", done, total),
            ),
        )
        if html is not None:
            html.write_text(result.page(), encoding="utf-8")
        if out is not None:
            result.save(out)
    if as_json:
        print_json(result.as_json())
        return
    for at, (header, *rows) in enumerate(result.tables()):
        print_table(header, rows, "" if at else result.title)
    written = [f"written: {path}" for path in (html, out) if path is not None]
    for line in (*result.remarks, *result.details(), *written):
        console().print(line, markup=False, soft_wrap=True)
    console().print(result.sentence, markup=False, style="bold", soft_wrap=True)
