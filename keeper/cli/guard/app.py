"""`keeper guard`: keep a borrowing position alive with funds of this keeper.

add, list, explain, history, remove    one's own accounts, or others': repaying needs no consent
backtest                               what it would have saved over past prices
order, deploy-helper                   what an owner signs, so that his collateral may be sold
"""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.cli.common.output import (
    Home,
    JsonFlag,
    address_of,
    console,
    print_json,
    print_rows,
    print_table,
)
from keeper.cli.guard.backtest import backtest
from keeper.cli.guard.context import GuardContext
from keeper.cli.guard.options import FLOOR, MOST, TARGET, Floor, Most, Target, wish_of
from keeper.cli.guard.order import deploy_helper, order
from keeper.common.errors import ConfigError
from keeper.common.units import PPM, ChainId, symbol, symbol_text
from keeper.guard.decision import dollars, ratio
from keeper.guard.position import NO_DEBT
from keeper.guard.rescue import GuardedAccount
from keeper.guard.service import Explained
from keeper.guard.store import GuardStore

app = typer.Typer(no_args_is_help=True, help="Keep borrowing positions from liquidation.")

Account = Annotated[str, typer.Argument(help="Address that borrows.")]
VenueName = Annotated[
    str,
    typer.Option(
        "--venue",
        help="Where it borrows: a section of [venues] or KIND@PLACE, at Morpho with /MARKET.",
    ),
]


def place_of(text: str) -> tuple[ChainId, bytes]:
    """Return (chain, asset) of `42161:USDC`.

    Raises:
        ConfigError: it has another form.
    """
    chain, colon, asset = text.partition(":")
    if not colon or not chain.isdigit() or not asset.isascii() or not 0 < len(asset) <= 32:
        raise ConfigError(f"{text!r} names no funds", where="--from", remedy="like 42161:USDC")
    return ChainId(int(chain)), symbol(asset)


@app.command()
def add(
    address: Account,
    venue: VenueName,
    floor: Floor = FLOOR,
    target: Target = TARGET,
    sources: Annotated[
        list[str] | None,
        typer.Option("--from", help="CHAIN:ASSET whose funds may come; repeat; all if not given."),
    ] = None,
    most: Most = MOST,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Put an account under guard, or change what is asked for it. A running keeper takes it up."""
    desk = GuardContext(home)
    venue = desk.section(venue)
    desk.venue(venue)
    wish = wish_of(floor, target, most)
    ward = GuardedAccount(
        address_of(address, "ADDRESS"), venue, wish, tuple(map(place_of, sources or ()))
    )
    desk.check_sources(ward.sources)
    found = desk.explained(ward)
    health = found.position.health_ppm
    if health >= NO_DEBT:
        raise ConfigError(
            f"{to_checksum_address(ward.owner)} owes nothing at {venue}",
            where=f"chain {found.position.at.chain}",
            remedy="is it the address that borrows, and the right venue?",
        )
    if health < wish.floor_ppm:
        raise ConfigError(
            f"its health is {ratio(health)}, already below the floor {ratio(wish.floor_ppm)}",
            where="--floor",
            remedy=f"choose a floor below {ratio(health)}, or repay some of its debt first",
        )
    with desk.book() as book:
        book.guard(ward)
    _print(ward, found, as_json)


@app.command(name="list")
def list_(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """List the accounts under guard."""
    with GuardContext(home).book() as book:
        rows = [_plain(ward, book.order(ward) is not None) for ward in book.wards()]
    if as_json:
        print_json(rows)
    elif rows:
        print_table(tuple(rows[0]), [tuple(row.values()) for row in rows], "Under guard")
    else:
        console().print("nobody is under guard; `keeper guard add` begins")


def _plain(ward: GuardedAccount, order: bool) -> dict[str, Any]:
    return {
        "account": to_checksum_address(ward.owner),
        "venue": ward.venue,
        "floor": ratio(ward.wish.floor_ppm),
        "target": ratio(ward.wish.target_ppm),
        "max": dollars(ward.wish.most),
        "from": ", ".join(f"{chain}:{symbol_text(asset)}" for chain, asset in ward.sources)
        or "all",
        "unwinds": "yes" if order else "no order",
    }


@contextmanager
def _ward(
    desk: GuardContext, address: str, venue: str
) -> Iterator[tuple[GuardStore, GuardedAccount]]:
    """Yield an account under guard.

    Raises:
        ConfigError: it is not, or it is at several venues.
    """
    owner, venue = address_of(address, "ADDRESS"), desk.section(venue)
    with desk.book() as book:
        found = [ward for ward in book.wards() if ward.owner == owner and venue in ("", ward.venue)]
        if len(found) != 1:
            said = "is not under guard" if not found else "is under guard at several venues"
            raise ConfigError(
                f"{to_checksum_address(owner)} {said}",
                where=str(desk.settings.home / "guard.db"),
                remedy="`keeper guard list` shows who is; --venue names one",
            )
        yield book, found[0]


OneVenue = Annotated[str, typer.Option("--venue", help="Where, if it is guarded at several.")]


@app.command()
def explain(
    address: Account, venue: OneVenue = "", home: Home = Path(), as_json: JsonFlag = False
) -> None:
    """Say what the guard would do now and at lower prices, by which means, and why not."""
    desk = GuardContext(home)
    with _ward(desk, address, venue) as (_, ward):
        pass
    _print(ward, desk.explained(ward), as_json)


def _print(ward: GuardedAccount, found: Explained, as_json: bool) -> None:
    position, holds = found.position, found.pace.holds_s(found.position.health_ppm)
    rows: list[tuple[str, object]] = [
        ("account", f"{to_checksum_address(ward.owner)} at {ward.venue}"),
        ("health", ratio(position.health_ppm)),
        ("debt", ", ".join(f"{dollars(debt.value)} of {debt.symbol}" for debt in position.debts)),
        (
            "collateral",
            ", ".join(
                f"{dollars(collateral.value)} of {collateral.symbol}"
                for collateral in position.collaterals
            ),
        ),
        ("begins at", ratio(found.now.begin_ppm)),
        ("holds for", f"{_span(holds)}, by what its prices did before" if holds else "no time"),
        ("now", found.now.why),
    ]
    rows += [("to do", position.advice)] if position.advice else []
    for fall, health, choice in found.falls:
        said = (
            choice.why if health > PPM else f"liquidated, if it fell so far at once; {choice.why}"
        )
        rows.append((f"−{fall // 10_000} %", f"health {ratio(health)}: {said}"))
    rows.append(("funds at", f"{to_checksum_address(found.account)}, with coin for gas"))
    rows += [
        ("means", f"{one.name}: {dollars(one.most)} within {one.seconds} s") for one in found.means
    ]
    if as_json:
        print_json([{"name": name, "says": said} for name, said in rows])
    else:
        print_rows("Under guard", rows)


def _span(seconds: int) -> str:
    if seconds < 120:
        return f"{seconds} s"
    return f"{seconds // 60} min" if seconds < 7200 else f"{seconds // 3600} h"


@app.command()
def history(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """List what the guard did, or would have done, the newest first."""
    with GuardContext(home).book() as book:
        names = {ward.key: to_checksum_address(ward.owner) for ward in book.wards()}
        found = list(reversed(book.rescues()))
    rows = [
        {
            "when": datetime.fromtimestamp(rescue.began_s, UTC).isoformat(" ", "seconds"),
            "account": names.get(rescue.ward, "no longer guarded"),
            "means": rescue.way.value,
            "amount": dollars(rescue.amount),
            "state": rescue.state.value,
            "why": rescue.why,
            "end": rescue.said,
        }
        for rescue in found
    ]
    if as_json:
        print_json(rows)
    elif rows:
        print_table(tuple(rows[0]), [tuple(row.values()) for row in rows], "Rescues")
    else:
        console().print("nothing had to be done yet")


@app.command()
def remove(address: Account, venue: OneVenue = "", home: Home = Path()) -> None:
    """Guard an account no longer. What is on its way to it still comes to its end."""
    with _ward(GuardContext(home), address, venue) as (book, ward):
        book.leave(ward)
    console().print(f"{to_checksum_address(ward.owner)} is no longer under guard")


app.command()(backtest)


app.command()(order)
app.command()(deploy_helper)
