"""`keeper guard standby`: a borrower's standby orders. They need network.json and a wallet."""

from collections.abc import Callable
from functools import wraps
from inspect import signature
from typing import Annotated, Any

import typer

from keeper.cli.common.amounts import parse_percent
from keeper.cli.common.options import AMOUNT, DURATION, HEALTH, PERCENT, amount_option
from keeper.cli.common.output import JsonFlag, console, print_json, print_out, print_rows
from keeper.cli.common.trader import TokenName, with_client
from keeper.cli.guard import standby_text
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import gas
from keeper.network.standby_costs import bid_warnings, compare_options
from keeper.trader import Client, Release, StandbyQuote
from keeper.trader.connection.session import USDC
from keeper.trader.standby import borrower as standby
from keeper.trader.standby.forecast import forecast_bids

app = typer.Typer(
    no_args_is_help=True,
    help="Lock funds on one chain, and let a network's bonded keepers protect a loan on another.",
)

Order = Annotated[
    str, typer.Argument(help="The order's ID or its beginning, if the owner has several.")
]


def _quote(
    client: Client,
    budget: Annotated[str, typer.Argument(help="The most that all rescues repay together.")],
    venue: Annotated[
        str,
        typer.Option(
            help="The loan's venue: aave_v3@base, morpho_blue@base/0xMARKET, or CHAIN:0xCONTRACT"
            " with any /0xMARKET."
        ),
    ],
    token: TokenName = USDC,
    source: Annotated[
        str, typer.Option(help="The lock's chain; by default where the wallet holds the most.")
    ] = "",
    borrower: Annotated[
        str, typer.Option(metavar="ADDRESS", help="The borrower, if it is not the owner.")
    ] = "",
    vault: Annotated[
        str, typer.Option(metavar="ADDRESS", help="Lock shares of this ERC-4626 vault.")
    ] = "",
    below: Annotated[
        str, typer.Option(metavar=HEALTH, help="The health factor below which keepers repay.")
    ] = standby.BELOW,
    target: Annotated[
        str, typer.Option(metavar=HEALTH, help="The health factor that a rescue restores.")
    ] = standby.TARGET,
    fee: Annotated[
        str, typer.Option(metavar=PERCENT, help="The keeper's fee, as a share of its repayment.")
    ] = standby.FEE_PERCENT,
    premium: Annotated[
        str,
        typer.Option(
            metavar=AMOUNT,
            help="The most that a day of duty costs, in TOKEN; by default 0.011% of the budget"
            " plus $0.10, or more if keepers would ask for that at a crash's gas fee.",
        ),
    ] = "",
    penalty: Annotated[
        str,
        typer.Option(
            metavar=AMOUNT,
            help="Dollars that a miss costs the keeper, at least 1% of the budget. The owner"
            " gets at most half, within the network's limits. By default 5% of the budget, and"
            " more than a rescue's gas in a crash.",
        ),
    ] = "",
    window: Annotated[
        str,
        typer.Option(
            metavar=DURATION, help="The keeper's time for a rescue; by default 30 s or 5 blocks."
        ),
    ] = "",
    duration: Annotated[
        str, typer.Option("--for", metavar=DURATION, help="How long the order lasts.")
    ] = standby.DURATION,
) -> StandbyQuote:
    return client.standby.quote(
        budget, token, venue=venue, source=source or None, borrower=borrower, vault=vault,
        below=below, target=target, fee_percent=100 * parse_percent(fee, "--fee", 0, 2),
        premium=premium or None, penalty=penalty or None, window=window or None, duration=duration,
    )  # fmt: skip


def _with_quote(command: Callable[..., None]) -> Callable[..., None]:
    """Replace a command's second parameter, a `StandbyQuote`, by the options that make one."""
    client, *options = signature(_quote).parameters.values()

    @wraps(command)
    def run(client: Client, **values: Any) -> None:
        chosen = {option.name: values.pop(option.name) for option in options}
        command(client, _quote(client, **chosen), **values)

    own = list(signature(command).parameters.values())[2:]
    vars(run)["__signature__"] = signature(command).replace(parameters=[client, *options, *own])
    return run


@app.command()
@with_client(address="")
@_with_quote
def quote(
    client: Client,
    offer: StandbyQuote,
    server: Annotated[
        float, amount_option("Dollars a month for the machine of an own keeper.", whole=False)
    ] = 20,
    rpc_price: Annotated[
        float, amount_option("Dollars per million calls of an own keeper.", whole=False)
    ] = 10,
    as_json: JsonFlag = False,
) -> None:
    """Show an order's terms, and compare it with repaying, a published order and an own keeper.

    Nothing is sent. The exit status is 1 if `lock` would refuse the order.
    """
    costs = compare_options(client.connection, offer, server, rpc_price)
    if as_json:
        print_json(standby_text.quote_json(offer) | costs.json())
    else:
        print_rows("Standby order", standby_text.quote_rows(client, offer))
        print_rows("One year without a rescue", costs.rows())
    raise typer.Exit(1 if offer.problems else 0)


@app.command()
@with_client(timeout="1h")
@_with_quote
def lock(
    client: Client,
    offer: StandbyQuote,
    wait: Annotated[bool, typer.Option(help="Wait until a keeper is on duty.")] = True,
    force: Annotated[
        bool, typer.Option("--force", help="Lock even if the quote shows a problem.")
    ] = False,
    as_json: JsonFlag = False,
) -> None:
    """Lock the funds of an order. The owner can go offline once a keeper is on duty."""
    if not as_json:
        print_rows("Standby order", standby_text.quote_rows(client, offer))
    for warning in bid_warnings(*forecast_bids(client.connection, offer)):
        console(err=True).print(f"WARNING: {warning}", markup=False, soft_wrap=True)
    transaction = client.standby.lock(offer, force=force)
    order = client.standby.wait_for_duty(offer.id) if wait else client.standby.show(offer.id)[0]
    if as_json:
        print_json(standby_text.order_json(order) | {"transaction": transaction})
    else:
        standby_text.print_order(client, order)


@app.command()
@with_client(address="")
def show(client: Client, order: Order = "", as_json: JsonFlag = False) -> None:
    """Show who is on duty for the owner's orders, whether it has the funds, and the cost.

    The exit status is 1 if nobody is on duty for an order, if the chain does not show that its
    keeper can pay, or if an order has another warning.
    """
    orders, wei, hub_error = client.standby.show(order), None, ""
    try:
        wei = client.standby.compensation()
    except FlowkeeperError as error:
        hub_error = str(error)
    if as_json:
        rows = list(map(standby_text.order_json, orders))
        print_json({"orders": rows, "compensation_wei": wei, "compensation_error": hub_error})
    else:
        for one in orders:
            standby_text.print_order(client, one)
        if not orders:
            print_out(f"NOBODY IS ON DUTY: {client.address} has no open standby order")
        if wei:
            print_out(standby_text.compensation_line(client, wei))
        elif hub_error:
            print_out(f"it is unknown whether penalties wait for the owner: {hub_error}")
    raise typer.Exit(1 if not orders or any(one.needs_attention for one in orders) else 0)


@app.command()
@with_client(timeout="1h")
def cancel(
    client: Client,
    order: Order = "",
    wait: Annotated[bool, typer.Option(help="Wait until the rest is returned.")] = True,
    as_json: JsonFlag = False,
) -> None:
    """End an order. It takes gas on the loan's chain, and the keepers return the rest."""
    _print_release(client.standby.cancel(order, wait=wait), as_json)


@app.command()
@with_client(timeout="1h")
def escape(client: Client, order: Order = "", as_json: JsonFlag = False) -> None:
    """Take a lock back without the keepers, from 7 days after the order's end."""
    _print_release(client.standby.escape(order), as_json)


@app.command()
@with_client(timeout="1h")
def claim(client: Client, as_json: JsonFlag = False) -> None:
    """Withdraw the owner's part of the penalties, in the hub's native token."""
    wei = client.standby.claim()
    if as_json:
        print_json({"claimed_wei": wei})
    else:
        amount = gas(wei, client.connection.spec.hub)
        print_out(f"received {amount}" if wei else "no penalty waits for this owner")


def _print_release(release: Release, as_json: bool) -> None:
    if as_json:
        print_json(
            {
                "order": release.order,
                "transaction": release.transaction,
                "returned": release.returned,
            }
        )
    else:
        print_rows("Standby order", standby_text.release_rows(release))
