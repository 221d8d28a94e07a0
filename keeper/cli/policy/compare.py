"""`keeper policy compare`: run policies in the same many worlds, and say which is better."""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import JsonFlag, console, print_json, print_table
from keeper.cli.policy.options import (
    ClusterOption,
    JobsOption,
    check_page,
    protect_inputs,
    user_errors,
    with_progress,
)
from keeper.cli.policy.world import at_home, inputs_of, with_world
from policies.backtest import compare as comparing
from policies.backtest.world import WorldOptions
from policies.data import export
from policies.sandbox.discovery import spec_of


@with_world
def compare(
    context: typer.Context,
    world: WorldOptions,
    policies: Annotated[
        list[str],
        typer.Argument(help="Two or more of one kind; settings may follow: closer@min_profit=0."),
    ],
    worlds: Annotated[
        int, typer.Option(help="Four times as many worlds halve the intervals.")
    ] = comparing.WORLDS,
    prices: Annotated[
        list[str] | None,
        typer.Option(
            "--prices",
            "--scenario",
            help="A price file or named day whose crashes replace the invented ones; repeatable.",
        ),
    ] = None,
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

    Each world draws its own crash and accounts. The crashes are invented unless --prices
    names some. For routing and filling policies, a world is a week of orders. Each difference comes
    with its 95 % interval and its worst world.
    """
    with user_errors():
        if out is not None:
            export.check_path(out)
        protect_inputs((html, out), (*inputs_of(world), *(prices or ())))
        check_page(html)
        world, specs = at_home(world, [spec_of(name) for name in policies], takes_policy=False)
        result = with_progress(
            None,
            as_json,
            lambda step: comparing.compare(
                *specs,
                worlds=worlds,
                seed=world.settings.seed,
                prices=prices or (),
                world=world,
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
    console().print(result.headline, markup=False, soft_wrap=True)
    for at, (header, *rows) in enumerate(result.tables()):
        print_table(header, rows, "" if at else result.title)
    written = [f"written: {path}" for path in (html, out) if path is not None]
    for line in (*result.remarks, *result.details(), *written):
        console().print(line, markup=False, soft_wrap=True)
    console().print(result.sentence, markup=False, style="bold", soft_wrap=True)
