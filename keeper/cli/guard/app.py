"""`keeper guard`: keep a borrowing position from being liquidated.

A rescue (a repayment, a bridge transfer or an unwind) starts below the trigger and restores the
target. An unwind repays a loan by selling its collateral, under an order that the owner signed.

The modules `add` and `orders` set up and end an owner's orders, and `margin` handles accounts on
derivatives exchanges.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import typer
from eth_utils.address import to_checksum_address

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    console,
    print_json,
    print_table,
)
from keeper.cli.guard import closing, groups, margin, orders, report
from keeper.cli.guard.add import add
from keeper.cli.guard.backtest import backtest
from keeper.cli.guard.options import Address, OneVenue
from keeper.cli.guard.order import order
from keeper.cli.guard.rehearse import rehearse
from keeper.cli.guard.remove import remove
from keeper.common.amounts import approx_dollars
from keeper.common.formatting import ratio
from keeper.common.units import symbol_text
from keeper.guard.orders.model import Source
from keeper.guard.rescue import AUTO, GuardedAccount
from keeper.guard.setup.context import GuardContext
from keeper.guard.unwind.order import CURRENT_VERSION, SIGN_AGAIN

app = typer.Typer(no_args_is_help=True, help="Protect loans and derivatives from liquidation.")

_HEADINGS = {"means": "action", "end": "transaction or outcome"}
"""The table headings that differ from the released JSON keys."""


def _print_list(rows: Sequence[Mapping[str, Any]], title: str, empty: str, as_json: bool) -> None:
    if as_json:
        print_json(rows)
    elif rows:
        headings = [_HEADINGS.get(key, key) for key in rows[0]]
        print_table(headings, [tuple(row.values()) for row in rows], title)
    else:
        console().print(empty)


app.command()(add)


@app.command(name="list")
def list_(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """List the guarded accounts."""
    with GuardContext(home).open_database() as store:
        accounts, unwinds, signed = store.guarded_accounts(), store.orders(), store.signed_orders()

    def sells(account: GuardedAccount) -> bool:
        sources = [one.order.terms.funds.source for one in signed.get(account.key, ())]
        return Source.COLLATERAL in sources

    rows = [
        {
            "account": to_checksum_address(account.owner),
            "venue": account.venue,
            "floor": ratio(account.settings.floor_ppm),
            "target": "auto"
            if account.settings.target_ppm == AUTO
            else ratio(account.settings.target_ppm),
            "max": approx_dollars(account.settings.daily_limit),
            "from": ", ".join(f"{chain}:{symbol_text(asset)}" for chain, asset in account.sources)
            or "all",
            "unwinds": "yes" if account.key in unwinds or sells(account) else "no order",
            "orders": len(signed.get(account.key, ())),
        }
        for account in accounts
    ]
    for account in accounts:
        if account.key in unwinds and unwinds[account.key].order.version != CURRENT_VERSION:
            owner = to_checksum_address(account.owner)
            typer.echo(f"warning: the unwind order of {owner} cannot sell: {SIGN_AGAIN}", err=True)
    _print_list(rows, "Under guard", "no account is guarded; `keeper guard add` adds one", as_json)


@app.command()
@asynchronous
async def explain(
    address: Address, venue: OneVenue = "", home: Home = Path(), as_json: JsonFlag = False
) -> None:
    """Show an account's protection, its funding sources, and the plan for lower prices."""
    guard = GuardContext(home, session_of)
    reports, _ = await report.explain_accounts(guard, guard.accounts(address, venue))
    report.print_reports(reports, as_json=as_json)


app.command()(rehearse)


@app.command()
def history(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """List what the guard did, or would have done, newest first."""
    with GuardContext(home).open_database() as store:
        names = {
            account.key: to_checksum_address(account.owner) for account in store.guarded_accounts()
        }
        rescues = store.rescues()
    rows = [
        {
            "when": datetime.fromtimestamp(rescue.began_s, UTC).isoformat(" ", "seconds"),
            "account": names.get(rescue.account, "no longer guarded"),
            "means": rescue.method.value,
            "amount": approx_dollars(rescue.amount),
            "state": rescue.state.value,
            "why": rescue.why,
            "end": rescue.result,
        }
        for rescue in reversed(rescues)
    ]
    _print_list(rows, "Rescues", "no rescue was needed yet", as_json)


app.command()(remove)
app.command()(orders.confirm)
app.command()(orders.revoke)
app.command()(orders.export)
app.command()(orders.serve)
app.command()(margin.key)
app.command()(groups.pair)
app.command()(groups.pairs)
app.command()(groups.unpair)
app.command()(closing.close)
app.command()(backtest)
app.command()(order)
