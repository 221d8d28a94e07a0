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
    print_rows,
    print_table,
)
from keeper.cli.guard import closing, groups, margin, orders, report
from keeper.cli.guard.add import add
from keeper.cli.guard.backtest import backtest
from keeper.cli.guard.options import Address, OneVenue
from keeper.cli.guard.order import deploy_helper, order
from keeper.cli.guard.remove import remove
from keeper.common.units import symbol_text
from keeper.guard.formatting import approx_dollars, duration, ratio
from keeper.guard.orders.model import Source
from keeper.guard.planner import covered_fall
from keeper.guard.rescue import AUTO, GuardedAccount, RescueMethod
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext, read_status
from keeper.guard.status import AccountStatus

app = typer.Typer(no_args_is_help=True, help="Protect loans and derivatives from liquidation.")

_HEADINGS = {"means": "action", "end": "transaction or outcome"}
"""The table headings that differ from the released JSON keys."""


def _print_list(rows: Sequence[Mapping[str, Any]], title: str, empty: str, as_json: bool) -> None:
    if as_json:
        print_json(rows)
    elif rows:
        print_table(
            [_HEADINGS.get(key, key) for key in rows[0]],
            [tuple(row.values()) for row in rows],
            title,
        )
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
    _print_list(rows, "Under guard", "no account is guarded; `keeper guard add` adds one", as_json)


@app.command()
@asynchronous
async def explain(
    address: Address, venue: OneVenue = "", home: Home = Path(), as_json: JsonFlag = False
) -> None:
    """Show an account's protection, its funding sources, and the plan for lower prices."""
    guard = GuardContext(home, session_of)
    reports = await report.explain_accounts(guard, guard.accounts(address, venue))
    report.print_reports(reports, as_json=as_json)


@app.command()
@asynchronous
async def rehearse(
    address: Address, venue: OneVenue = "", home: Home = Path(), as_json: JsonFlag = False
) -> None:
    """Simulate the account's rescues on the current chain state; nothing is sent.

    The exit status is 1 if a source that has funds would fail, or if no source has funds.
    """
    guard = GuardContext(home, session_of)
    account = guard.account(address, venue)

    async def simulate(running: Guard) -> tuple[AccountStatus, list[report.SourceSimulation]]:
        return read_status(running, account), await report.rehearse(running, account)

    status, results = await guard.inspect(
        simulate, has_gap=lambda found: not found[1] or any(one.error for one in found[1])
    )
    assert status.planned is not None
    assert status.decision is not None
    # `planned` is the planner's input, with the position's `state`, and `decision` is its result.
    state = status.planned.state
    failed = any(result.error and not result.source.unusable for result in results)
    # The gradual price fall that the account survives with the available funds.
    decision = None if failed else status.decision
    covered = covered_fall(state, decision)
    ok = bool(results) and not any(result.error for result in results)
    if as_json:
        steps = [
            {
                "method": result.source.method.value,
                "source": result.source.name,
                "amount_uusd": result.amount,
                "cost_uusd": result.source.cost(result.amount),
                "seconds": result.source.seconds,
                "error": result.error or None,
            }
            for result in results
        ]
        print_json({"ok": ok, "covered_fall_ppm": covered, "rescues": steps})
    else:
        rows = [
            (
                result.source.name,
                f"would fail: {result.error}"
                if result.error
                else f"works: {approx_dollars(result.amount)}"
                f" within {duration(result.source.seconds)},"
                f" at a cost of {approx_dollars(result.source.cost(result.amount))}",
            )
            for result in results
        ] or [("funds", "no funding source has funds; see `keeper wallet balances`")]
        sells = any(result.source.method is RescueMethod.UNWIND for result in results)
        rows.append(("covered", report.covered_text(state, decision, sells=sells)))
        print_rows(f"Rehearsal for {to_checksum_address(account.owner)}", rows)
    raise typer.Exit(0 if ok else 1)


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
app.command()(deploy_helper)
