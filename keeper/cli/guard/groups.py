"""`keeper guard pair`, `pairs` and `unpair`. `keeper.guard.margin` defines the terms."""

import sys
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer
from msgspec import structs

from keeper.cli.common.amounts import parse_percent
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.options import AMOUNT, PERCENT, duration_option
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_table
from keeper.common.amounts import approx_dollars, may_have_decimal_comma, parse_number
from keeper.common.durations import parse_duration
from keeper.common.errors import ConfigError
from keeper.common.formatting import percent
from keeper.guard.portfolio.view import micro
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.options import parse_millionths
from keeper.guard.setup.pairs import (
    PairOptions,
    draft_pair,
    drop_groups,
    group_rows,
    named_group,
    store_pair,
)

EXPERIMENTAL = (
    "the hedge guard is experimental, and was never tried on a live account. In a model of crashes,"
    " it gives a smaller worst loss at leverage 5 and 10, and none at 3. It costs fees in ordinary"
    " weeks."
)
GRACE_CASES = """\
The guard follows a stop order at once. If you close a part of one leg by hand, it cannot tell why.
A leg that you reopen where the guard cannot read it looks closed. Following would remove your
hedge, so answer never if you move legs."""
LegArgument = Annotated[
    str,
    typer.Argument(
        help="VENUE:SYMBOL of a guarded account, or VENUE/spot:SYMBOL for its coins. Add :ADDRESS"
        " if there are several, and =RATIO if one unit counts as that many of the group's asset."
    ),
]
GroupName = Annotated[
    str, typer.Argument(metavar="PAIR", help="Its id, or one leg as VENUE:SYMBOL.")
]


def _grace_s(text: str) -> int | None:
    if text.strip().lower() == "never":
        return None
    try:
        return parse_duration(text)
    except ValueError as error:
        remedy = "write it like 0, 90s, 15m or 2h, or write never"
        raise ConfigError(f"{text!r} is not a duration", where="--grace", remedy=remedy) from error


def _ask_grace_s(default: str) -> int | None:
    """Ask at the terminal until the answer is a duration or `never`."""
    typer.echo(GRACE_CASES, err=True)
    while True:
        try:
            return _grace_s(typer.prompt("Follow your own trades after", default, err=True))
        except ConfigError as error:
            typer.echo(str(error), err=True)


@asynchronous
async def pair(
    context: typer.Context,
    first: LegArgument,
    second: LegArgument,
    more: Annotated[list[str] | None, typer.Argument(help="Further legs.")] = None,
    reduce_at_most: Annotated[
        str,
        typer.Option(metavar=PERCENT, help="The share of the group that the guard may close."),
    ] = "100%",
    band: Annotated[
        str,
        typer.Option(
            metavar=AMOUNT, help="Tolerated open delta in dollars. Default: 0.5% of a side."
        ),
    ] = "",
    target_delta: Annotated[
        str,
        typer.Option(help="The net size, which shrinks with the group. Default: the present one."),
    ] = "",
    one_sided: Annotated[
        bool,
        typer.Option(
            "--one-sided", help="Reduce an endangered leg even if the other side cannot follow."
        ),
    ] = False,
    always_wait: Annotated[
        bool,
        typer.Option(
            "--always-wait", help="Wait for the other side even if a liquidation is imminent."
        ),
    ] = False,
    grace: Annotated[
        str,
        typer.Option(
            metavar="DURATION",
            help="How long your own trade is not followed; `never` if you"
            " move legs out of the guard's sight. A terminal asks.",
        ),
    ] = "15m",
    carry_alert: Annotated[
        int, duration_option("Raise an alert if the carry stays negative this long. 0 is never.")
    ] = 0,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Declare that long and short legs hedge each other at their current sizes (experimental).

    The guard then reduces both sides as a last resort. If a venue or a stop order closes a part of
    one side, it reduces the other to match at once. If you do, it raises an alert and follows after
    --grace, unless your other holdings offset the change. It never follows coins that left without
    a trade. Legs that share a leg with an existing group join that group, whose options are
    replaced.
    """
    guard = GuardContext(home, session_of)
    limit = parse_percent(reduce_at_most, "--reduce-at-most", 0, 100)
    if one_sided and always_wait:
        raise ConfigError("--one-sided contradicts --always-wait", remedy="leave one of them out")
    target, grace_s = parse_number(target_delta), _grace_s(grace)
    if target_delta and (target is None or may_have_decimal_comma(target_delta)):
        remedy = "write it without a comma, such as 1.5 or 1500"
        raise ConfigError(
            f"{target_delta!r} is not a number", where="--target-delta", remedy=remedy
        )

    band_uusd = parse_millionths(band, "--band", "1", "1000000000") if band else 0
    terms = PairOptions(
        band_uusd, target, micro(limit), one_sided, always_wait, grace_s, carry_alert
    )
    texts = first, second, *(more or ())
    draft = await draft_pair(guard, texts, terms)
    typer.echo(f"note: {EXPERIMENTAL}", err=True)
    is_default = getattr(context.get_parameter_source("grace"), "name", "") == "DEFAULT"
    asks = not as_json and all(io and io.isatty() for io in (sys.stdin, sys.stderr))
    if warning := draft.unequal_sides:
        typer.echo(f"warning: {warning}", err=True)
    if asks and draft.is_very_unequal:
        typer.confirm("Declare these unequal sides?", abort=True, err=True)
    if is_default and asks:
        draft = replace(draft, group=structs.replace(draft.group, grace_s=_ask_grace_s(grace)))
    for note in store_pair(guard, draft):
        typer.echo(f"note: {note}", err=True)
    if len(draft.found) > len(texts):
        joined = f"the legs joined an existing group, which is now {draft.group.name}"
        typer.echo(f"note: {joined}", err=True)
    for warning in draft.warnings():
        typer.echo(f"warning: {warning}", err=True)
    await _print_groups(home, as_json)


@asynchronous
async def pairs(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """List the hedged groups with their open delta: the value by which the two sides differ."""
    await _print_groups(home, as_json)


async def _print_groups(home: Path, as_json: bool) -> None:
    rows = await GuardContext(home, session_of).inspect(group_rows)
    if as_json:
        print_json(rows)
    elif not rows:
        console().print("no pair is declared; `keeper guard pair` declares one")
    else:
        cells = [
            (
                row["id"], row["pair"], row["declared"], percent(row["size_ppm"]),
                approx_dollars(row["band_uusd"]), percent(row["max_reduce_ppm"]),
                "; ".join(filter(None, (row["state"], row["warning"]))),
            )
            for row in rows
        ]  # fmt: skip
        headings = "id", "legs", "declared", "last matched", "band", "may close", "state"
        print_table(headings, cells, "Groups")


def unpair(name: GroupName, home: Home = Path()) -> None:
    """Delete a group. Its accounts stay guarded, and no order is sent for them."""
    with GuardContext(home).open_database() as store:
        group = named_group(store, name)
        drop_groups(store, lambda stored: stored.id == group.id)
    console().print(f"{group.name} is no longer a pair", markup=False)
