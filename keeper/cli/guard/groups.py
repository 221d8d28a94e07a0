"""`keeper guard pair`, `pairs` and `unpair`. `keeper.guard.margin` defines the terms."""

import re
import secrets
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address
from msgspec import structs

from keeper.cli.common.amounts import parse_number, parse_percent
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.options import AMOUNT, PERCENT, duration_option
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_table
from keeper.cli.guard.options import parse_millionths
from keeper.common.amounts import may_have_decimal_comma
from keeper.common.durations import parse_duration
from keeper.common.errors import ConfigError
from keeper.common.formatting import approx_dollars, percent
from keeper.common.hex_input import parse_address_option
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM
from keeper.guard.margin.groups import (
    GRACE_S,
    GroupLeg,
    HedgeGroup,
    holdings_of,
    priced_like,
)
from keeper.guard.margin.rule import MAX_COST, PRICE_TOLERANCE
from keeper.guard.margin.state import MarginState, margin_account_of
from keeper.guard.margin.store import MarginStore
from keeper.guard.permits import HeldOrders, held_orders
from keeper.guard.portfolio.view import micro, size_text
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext, read_status
from keeper.guard.store import GuardStore
from keeper.transactions.request import Mode
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, price_text
from keeper.venues.underlyings import traded_asset

BAND_DIVISOR = 200
"""The default band is a side's value divided by this: 0.5 %."""
UNEQUAL_DIVISOR = 10
"""A terminal asks before it declares sides that differ by more than the long one over this."""
EXPERIMENTAL = (
    "the hedge guard is experimental, and was never tried on a live account. In a model of crashes,"
    " it gives a smaller worst loss at leverage 5 and 10, and none at 3. It costs fees in ordinary"
    " weeks."
)
GRACE_CASES = """\
The guard follows a stop order at once. If you close a part of one leg by hand, it cannot tell why.
A leg that you reopen where the guard cannot read it looks closed. Following would remove your
hedge, so answer never if you move legs."""
_LEG = re.compile(
    r"(?P<venue>[^:]+):(?P<symbol>[^=]+?)(:(?P<owner>0x[0-9a-fA-F]{40}))?(=(?P<ratio>.+))?"
)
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


@dataclass(frozen=True, slots=True)
class _Found:
    """A leg that names its asset, with that asset's price. `stated` is set if it has a ratio.

    `read_only` is set at a venue where the guard sends no orders and reads no funding rates.
    """

    leg: GroupLeg
    price: Decimal
    account: MarginAccount
    stated: bool = False
    read_only: bool = False

    @property
    def identity(self) -> tuple[bytes, str, bool]:
        return self.leg.account, self.leg.asset, self.leg.spot


def _held(running: Guard, key: bytes) -> list[_Found]:
    """Return everything in a guarded account that could be a leg."""
    account = next(account for account in running.accounts if account.key == key)
    planned = read_status(running, account).planned
    margin = margin_account_of(planned.state) if planned else None
    read_only = bool(planned and isinstance(planned.state, MarginState) and planned.state.read_only)
    if margin is None:
        return []
    found = []
    for asset, spot in dict.fromkeys(
        (one.underlying, one.kind == "spot") for one in margin.holdings
    ):
        held = holdings_of(margin, asset, spot=spot)
        largest = held[0]
        held = priced_like(held, largest.price) if spot else held
        size = sum((holding.size for holding in held), ZERO)
        leg = GroupLeg(key, account.venue, size, asset, ONE, spot)
        if spot:
            leg = leg.with_baseline(symbol=largest.symbol)
        found.append(_Found(leg, largest.price, margin, read_only=read_only))
    return [each for each in found if each.leg.asset and each.leg.size and each.price]


def _assets(symbol: str) -> set[str]:
    """Return the assets that a leg's symbol can mean, in lower case: kPEPE means pepe."""
    return {traded_asset(form)[0].lower() for form in (symbol, symbol.upper())}


def _find(guard: GuardContext, running: Guard, text: str) -> _Found:
    """Return the leg that `VENUE:SYMBOL[:ADDRESS][=RATIO]` names."""
    parts = _LEG.fullmatch(text)
    ratio_text = parts["ratio"] or "1" if parts else ""
    ratio = None if may_have_decimal_comma(ratio_text) else parse_number(ratio_text)
    if parts is None or ratio is None or not Decimal("1e-12") < ratio < 10**12:
        remedy = "write it like hyperliquid:ETH, okx/spot:ETH or aave_v3@base:wstETH=1.2"
        raise ConfigError(f"{text!r} is not a leg", remedy=remedy)
    place, symbol = parts["venue"].removesuffix("/spot"), parts["symbol"]
    venue, only_spot = guard.section(place), place != parts["venue"]
    assets = _assets(symbol)
    owner = parse_address_option(parts["owner"], text) if parts["owner"] else None
    held = [
        found
        for account in running.accounts
        if venue in (account.venue, account.venue.partition("/")[0])
        and owner in (None, account.owner)
        for found in _held(running, account.key)
        if found.leg.spot or not only_spot
    ]
    matching = [found for found in held if found.leg.asset.lower() in assets]
    matching = [found for found in matching if not found.leg.spot] or matching
    if len(matching) > 1:
        raise ConfigError(f"several guarded accounts match {text}", remedy=f"write {text}:ADDRESS")
    if not matching:
        names = ", ".join(sorted({found.leg.asset for found in held}))
        add = f"add one with `keeper guard add ADDRESS --venue {parts['venue']}`"
        raise ConfigError(
            f"no guarded account at {parts['venue']} holds {symbol}",
            where=text,
            remedy=f"they hold {names}" if names else add,
        )
    leg = structs.replace(matching[0].leg, ratio=ratio)
    return replace(matching[0], leg=leg, stated=bool(parts["ratio"]))


def _joined(running: Guard, named: Sequence[_Found]) -> tuple[list[_Found], list[HedgeGroup]]:
    """Add the legs, unless they are closed, of the groups that share a leg with the named ones."""
    legs, replaced = {found.identity: found for found in named}, []
    if len(legs) < len(named):
        raise ConfigError("a leg is named twice", remedy="name coins as VENUE/spot:SYMBOL")
    for group in (status.group for status in running.hedging.statuses):
        members = {(leg.account, group.asset_of(leg), leg.spot): leg for leg in group.legs}
        if members.keys() & {found.identity for found in named}:
            replaced.append(group)
            for identity in members.keys() - legs.keys():
                ratio = members[identity].ratio
                legs |= {
                    found.identity: replace(
                        found, leg=structs.replace(found.leg, ratio=ratio), stated=True
                    )
                    for found in _held(running, identity[0])
                    if found.identity == identity
                }
    return list(legs.values()), replaced


def _check_hedge(legs: Sequence[_Found], main: _Found) -> None:
    """Refuse legs that all have one direction, or that do not follow one asset."""
    sizes = " and ".join(size_text(found.leg.size, found.leg.asset) for found in legs)
    problem = f"{sizes} do not hedge each other"
    if len({found.leg.size > 0 for found in legs}) < 2:
        raise ConfigError(problem, remedy="name a long and a short in one asset")
    for found in legs:
        asset, fair = found.leg.asset, found.price / main.price
        same_ticker = asset.rpartition(":")[2] == main.leg.asset.rpartition(":")[2]
        if not (found.stated or same_ticker) or abs(found.leg.ratio / fair - 1) > PRICE_TOLERANCE:
            remedy = (
                f"if {asset} follows {main.leg.asset}, state their ratio by appending =RATIO to its"
                f" leg; by their prices it is {fair:.4g}"
            )
            if asset == main.leg.asset and found.leg.ratio == 1:
                prices = f"${price_text(found.price)} and ${price_text(main.price)}"
                remedy = f"their prices are {prices}; check that both are the same asset"
            raise ConfigError(problem, remedy=remedy)


def _check_keeps_orders(guard: GuardContext, group: HedgeGroup) -> None:
    """Refuse a group that would stop a keeper in shadow mode from executing a leg's orders."""
    if guard.settings.node.mode != "shadow":
        return
    with guard.open_database() as store:
        held = held_orders(store, Mode.SHADOW, to_checksum_address(guard.address))
    if any(held.get(leg.account, HeldOrders()).permitted for leg in group.legs):
        raise ConfigError(
            "a leg has signed orders, and only live mode executes those of a hedged position",
            remedy="run `keeper mode live`, and repeat this",
        )


def _check_loans(group: HedgeGroup, legs: Sequence[_Found]) -> None:
    """Refuse a loan whose collateral and debt both follow the group's asset."""
    for found in legs:
        if cause := group.loop_obstacle(found.account):
            raise ConfigError(
                f"{group.leg_name(found.leg)} cannot be a leg: {cause}",
                remedy="guard the loan without a group",
            )


def _aimed_at(legs: Sequence[GroupLeg], target: Decimal) -> list[GroupLeg]:
    """Scale down the declared sizes of the side that is too large for a target delta."""
    excess = sum((leg.size * leg.ratio for leg in legs), ZERO) - target
    side = sum((leg.size * leg.ratio for leg in legs if leg.size * excess > 0), ZERO)
    factor = 1 - excess / side if side else ONE
    if factor <= 0:
        raise ConfigError("the target exceeds the size of its side", where="--target-delta")
    return [
        structs.replace(leg, size=leg.size * factor).with_baseline(surplus=leg.size * (1 - factor))
        if leg.size * excess > 0
        else leg
        for leg in legs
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


def _warn_of_unequal_sides(group: HedgeGroup, price: Decimal, *, asks: bool) -> None:
    """Show what a reduction does to the net size, and ask if the sides are very unequal."""
    net = group.declared_net
    long = sum((leg.size * leg.ratio for leg in group.legs if leg.size > 0), ZERO)
    is_very_unequal = abs(net) * UNEQUAL_DIVISOR > long
    if micro(abs(net) * price) <= group.band and not is_very_unequal:
        return
    typer.echo(
        f"warning: the sides differ by {size_text(net, group.underlying)}, and the guard keeps"
        " their ratio. A reduction by half changes your net size by"
        f" {size_text(-net / 2, group.underlying)} ({approx_dollars(micro(abs(net) * price / 2))})."
        " If holdings elsewhere offset the difference, that leaves them unhedged; return them, or"
        " name them as further legs.",
        err=True,
    )
    if asks and is_very_unequal:
        typer.confirm("Declare these unequal sides?", abort=True, err=True)


def _options(group: HedgeGroup) -> list[str]:
    """Return the options of a group that are not the defaults, as `pair` takes them."""
    grace = "never" if group.grace_s is None else f"{group.grace_s}s"
    options = {
        f"--grace {grace}": group.grace_s != GRACE_S,
        f"--reduce-at-most {group.max_reduce_ppm / 10_000:g}%": group.max_reduce_ppm != PPM,
        "--one-sided": group.one_sided,
        "--always-wait": group.always_wait,
        f"--carry-alert {group.carry_alert_s}s": bool(group.carry_alert_s),
    }
    return [option for option, is_set in options.items() if is_set]


def drop_groups(
    store: GuardStore, matches: Callable[[HedgeGroup], bool], *added: HedgeGroup
) -> None:
    """Delete the groups that match, and add others."""
    stored = MarginStore(store.database)
    stored.replace_groups(added, [group for group in stored.groups() if matches(group)])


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
    guard, limit = (
        GuardContext(home, session_of),
        parse_percent(reduce_at_most, "--reduce-at-most", 0, 100),
    )
    if one_sided and always_wait:
        raise ConfigError("--one-sided contradicts --always-wait", remedy="leave one of them out")
    target, grace_s = parse_number(target_delta), _grace_s(grace)
    if target_delta and (target is None or may_have_decimal_comma(target_delta)):
        remedy = "write it without a comma, such as 1.5 or 1500"
        raise ConfigError(
            f"{target_delta!r} is not a number", where="--target-delta", remedy=remedy
        )

    async def find(running: Guard) -> tuple[list[_Found], list[HedgeGroup]]:
        texts = first, second, *(more or ())
        return _joined(running, [_find(guard, running, text) for text in texts])

    found, replaced = await guard.inspect(find)
    main = min(found, key=lambda each: (each.leg.ratio != 1, each.stated, ":" in each.leg.asset))
    if main.leg.ratio != 1:
        raise ConfigError("every leg has a ratio", remedy="leave it out for the group's own asset")
    _check_hedge(found, main)
    asset = main.leg.asset
    legs = [
        structs.replace(each.leg, asset="") if each.leg.asset == asset else each.leg
        for each in sorted(found, key=lambda each: -each.leg.size)
    ]
    legs = legs if target is None else _aimed_at(legs, target)
    value = micro(sum((leg.size * leg.ratio for leg in legs if leg.size > 0), ZERO) * main.price)
    band_uusd = (
        parse_millionths(band, "--band", "1", "1000000000") if band else value // BAND_DIVISOR
    )
    group = HedgeGroup(
        secrets.token_bytes(8), asset, tuple(legs), band_uusd, micro(limit), one_sided=one_sided,
        carry_alert_s=carry_alert, always_wait=always_wait, grace_s=grace_s,
        counted_s=CLOCK.unix_s(),
    )  # fmt: skip
    _check_loans(group, found)
    _check_keeps_orders(guard, group)
    typer.echo(f"note: {EXPERIMENTAL}", err=True)
    is_default = getattr(context.get_parameter_source("grace"), "name", "") == "DEFAULT"
    asks = not as_json and all(io and io.isatty() for io in (sys.stdin, sys.stderr))
    _warn_of_unequal_sides(group, main.price, asks=asks)
    if is_default and asks:
        group = structs.replace(group, grace_s=_ask_grace_s(grace))
    with guard.open_database() as store:
        closing = MarginStore(store.database).slices()
        drop_groups(store, lambda old: old.id in {each.id for each in replaced}, group)
    for old in replaced:
        if lost := [one for one in _options(old) if one not in _options(group)]:
            typer.echo(f"note: this replaces the earlier {' '.join(lost)} of {old.name}", err=True)
    for name in (old.name for old in replaced if old.id in closing):
        note = f"this cancels the closing of {name}; `keeper guard close` starts it again"
        typer.echo(f"note: {note}", err=True)
    if len(legs) > 2 + len(more or ()):
        typer.echo(f"note: the legs joined an existing group, which is now {group.name}", err=True)
    for each in found:
        gap = each.price / each.leg.ratio / main.price - 1
        if abs(gap) > MAX_COST:
            typer.echo(
                f"warning: {group.leg_name(each.leg)} is {abs(gap):.1%}"
                f" {'above' if gap > 0 else 'below'} {group.leg_name(main.leg)}, and the guard"
                " trades at that gap until it has seen a smaller one",
                err=True,
            )
    unrated = [each.leg.venue for each in found if each.read_only and not each.leg.spot]
    if carry_alert and unrated:
        cause = f"the guard reads no funding rates at {unrated[0]}"
        typer.echo(f"warning: --carry-alert cannot raise an alert, because {cause}", err=True)
    await _print_groups(home, as_json)


@asynchronous
async def pairs(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """List the hedged groups with their open delta: the value by which the two sides differ."""
    await _print_groups(home, as_json)


async def _print_groups(home: Path, as_json: bool) -> None:
    async def rows_of(running: Guard) -> list[dict[str, Any]]:
        rows = []
        for status in running.hedging.statuses:
            group, closing = status.group, status.group.id in running.hedging.slices
            accounts = (running.status_of(leg.account) for leg in group.legs)
            errors = "; ".join(
                dict.fromkeys(each.error for each in accounts if each and each.error)
            )
            sizes = (size_text(leg.size, group.asset_of(leg)) for leg in group.legs)
            sides_match = status.matched_delta is not None
            delta = status.matched_delta if sides_match else status.delta
            mismatch = "" if sides_match else status.text
            problem = errors or "; ".join(filter(None, (mismatch, status.cannot_reduce_reason)))
            problem = f"closing; {problem}" if closing and problem else problem
            rows.append(
                {
                    "id": group.id.hex(),
                    "pair": group.name,
                    "declared": " / ".join(sizes),
                    "size_ppm": group.matched_ppm,
                    "delta_uusd": None if errors else delta,
                    "band_uusd": group.band,
                    "max_reduce_ppm": group.max_reduce_ppm,
                    "target_delta": f"{group.target_delta.normalize():f}",
                    "one_sided": group.one_sided,
                    "grace_s": group.grace_s,
                    "closing": closing,
                    "state": problem or ("closing" if closing else "matched"),
                    "warning": status.text if sides_match and not errors else "",
                }
            )
        return rows

    rows = await GuardContext(home, session_of).inspect(rows_of)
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
        print_table(
            ("id", "legs", "declared", "last matched", "band", "may close", "state"),
            cells,
            "Groups",
        )


def named_group(store: GuardStore, name: str) -> HedgeGroup:
    """Return the group with an id or a leg. As in `pair`, a leg's account may be left out."""
    groups, parts = MarginStore(store.database).groups(), _LEG.fullmatch(name)
    place, assets = (parts["venue"].lower(), _assets(parts["symbol"])) if parts else ("", set())
    owner = parse_address_option(parts["owner"], name) if parts and parts["owner"] else None
    keys = {account.key for account in store.guarded_accounts() if account.owner == owner}
    legs = [
        (group, leg)
        for group in groups
        for leg in group.legs
        if group.asset_of(leg).lower() in assets and (owner is None or leg.account in keys)
    ]
    found = (
        [group for group in groups if group.id.hex() == name.lower()]
        or [group for group, leg in legs if group.leg_name(leg).lower().startswith(f"{place}:")]
        or [
            group
            for group, leg in legs
            if not leg.spot and leg.venue.lower().split("/")[0] == place
        ]
    )
    matching = list({group.id: group for group in found}.values())
    if len(matching) != 1:
        problem = "several pairs match" if matching else "no pair matches"
        raise ConfigError(f"{problem} {name!r}", remedy="`keeper guard pairs` shows the ids")
    return matching[0]


def unpair(name: GroupName, home: Home = Path()) -> None:
    """Delete a group. Its accounts stay guarded, and no order is sent for them."""
    with GuardContext(home).open_database() as store:
        group = named_group(store, name)
        drop_groups(store, lambda stored: stored.id == group.id)
    console().print(f"{group.name} is no longer a pair", markup=False)
