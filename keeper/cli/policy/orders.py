"""The options and the output of a backtest of routing or filling policies on cross-chain orders."""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.options import percent_option, was_given
from keeper.cli.common.output import console, print_json, print_table
from keeper.cli.policy.options import print_policy_output, with_progress
from policies.api import Kind
from policies.backtest.routing.flow import RoutingOptions
from policies.backtest.routing.runs import backtest_routing
from policies.backtest.trial import Settings
from policies.data.series import ReadOptions
from policies.sandbox.discovery import describe
from policies.sandbox.process import PolicySpec

OrdersOption = Annotated[
    Path | None,
    typer.Option(
        "--orders",
        help="For routing and filling: time, origin, destination, amount, fee; default: invented.",
    ),
]
FillingOption = Annotated[
    str,
    typer.Option(
        "--filling", help="For routing: the policy that fills; default: the home's, or filling."
    ),
]
FeeOption = Annotated[
    int | None,
    percent_option(
        "For orders: each order's fee; default: the file's, or 0.2%.",
        "--fee-ppm",
        maximum=1_000_000,
        needs_sign=True,
    ),
]
HomeOption = Annotated[
    Path | None,
    typer.Option(
        "--home",
        help="Take the policies, settings, limits and bridges of this home or keeper.toml.",
    ),
]
_ONLY_WITH_PRICES = (
    "record", "scenario", "data", "accounts", "market", "crash_gas_gwei", "path", "delay",
    "rival_ppm", "rival_source", "bond", "rival_bond", "unlimited_bond", "no_show_ppm", "seeds",
    "venue",
)  # fmt: skip


def runs_on_orders(
    context: typer.Context, options: RoutingOptions, specs: Sequence[PolicySpec]
) -> bool:
    """Return whether a backtest runs on orders, as those of routing and filling policies do.

    Raises:
        ValueError: it does, and an option applies only to prices.
    """
    if options == RoutingOptions():
        has_prices = was_given(context, "record") or was_given(context, "scenario")
        if has_prices or describe(specs[0].target)["kind"] not in (Kind.ROUTING, Kind.FILLING):
            return False
    for option in context.command.params:
        if option.name in _ONLY_WITH_PRICES and was_given(context, option.name):
            name = "file of prices" if option.name == "record" else option.opts[0]
            advice = "; `keeper policy compare` runs many flows" if name == "--seeds" else ""
            raise ValueError(f"a backtest on orders takes no {name}{advice}")
    return True


def backtest_on_orders(
    context: typer.Context,
    specs: Sequence[PolicySpec],
    options: RoutingOptions,
    settings: Settings,
    how: ReadOptions,
) -> None:
    """Run `keeper policy backtest` on orders, print the result, and write its files."""
    given = context.params
    result = with_progress(
        None,
        given["as_json"] or given["in_process"],
        lambda step: backtest_routing(
            *(specs if was_given(context, "policy") else specs[1:]),
            orders=options,
            settings=settings,
            against=given["against"] or (),
            how=how,
            start=given["start"],
            end=given["end"],
            in_process=given["in_process"],
            progress=step,
        ),
    )
    if given["html"]:
        Path(given["html"]).write_text(result.page(), encoding="utf-8")
    if given["export"]:
        result.save(given["export"])
    print_policy_output([[score] for score in result.scores])
    if given["as_json"]:
        print_json(result.as_json())
        return
    console().print(result.title, markup=False, soft_wrap=True)
    header, *rows = result.rows()
    print_table(header, rows)
    written = (f"written: {given[name]}" for name in ("html", "export") if given[name])
    for line in (*result.remarks, *written):
        console().print(line, markup=False, soft_wrap=True)
