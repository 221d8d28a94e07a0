"""`keeper trade intent deliver | withdraw | hold | protect | resume`: state an outcome with flags.

Each command prints an intents plan and cost, asks for confirmation, and runs the plan. The exit
status is 1 if the intent failed or was refunded.
"""

import sys
from typing import Annotated

import msgspec
import typer

from keeper.cli.common.options import AMOUNT, CHAIN, DURATION, HEALTH, PERCENT
from keeper.cli.common.output import JsonFlag, print_json, print_value, printable_lines
from keeper.cli.common.trader import TokenName, with_client
from keeper.cli.trade.intent.notifications import notifications
from keeper.common.errors import ConfigError
from keeper.contracts.order import ResolvedOrder
from keeper.trader import Client, TraderIntent
from keeper.trader.connection.session import USDC
from keeper.trader.protection.watch import Notification

Amount = Annotated[str, typer.Argument(help="Whole tokens that must arrive, such as 1000.")]
Destination = Annotated[str, typer.Option("--chain", help="Id or name of the destination chain.")]
Within = Annotated[
    str,
    typer.Option(
        metavar=DURATION,
        help="Time for the delivery, such as 30m. The keepers' order is then refunded.",
    ),
]
Fee = Annotated[
    str | None,
    typer.Option(
        metavar=AMOUNT, help="Tokens offered to the filler; by default 0.2 % plus its gas."
    ),
]
Via = Annotated[
    str,
    typer.Option(
        metavar="ROUTE",
        help="keepers, a bridge's name, or best: the cheapest route that is expected in time.",
    ),
]
Trust = Annotated[
    str,
    typer.Option(
        metavar="CLASS",
        help="The weakest trust model that you accept: canonical, optimistic, bonded or multisig.",
    ),
]
Dry = Annotated[bool, typer.Option("--dry", help="Only show the plan and its cost.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
Wait = Annotated[bool, typer.Option(help="Wait for the delivery or the refund.")]
Receivers = Annotated[
    list[str] | None,
    typer.Option(
        "--notify",
        envvar="KEEPER_TRADER_NOTIFY",
        metavar="URL",
        help="An Apprise URL that is told of a protection's events. It is not stored.",
    ),
]


def print_intent(intent: TraderIntent, as_json: bool) -> None:
    """Print an intent with its steps."""
    if as_json:
        print_json(msgspec.to_builtins(intent))
    else:
        typer.echo(printable_lines(f"Intent {intent.id}: {intent}"))


def print_order(resolved: ResolvedOrder, sent: list[str], as_json: bool) -> None:
    """Print an order, its id and the data that a filler needs."""
    (fill,) = resolved.fill_instructions
    value = {
        "order": resolved.order_id,
        "origin": resolved.origin_chain,
        "fill_deadline": resolved.fill_deadline,
        "destination": fill.destination_chain,
        "settler": fill.destination_settler,
        "origin_data": fill.origin_data,
        "transactions": sent,
    }
    print_value("Order", value, as_json=as_json)


def confirm_and_run(
    client: Client,
    intent: TraderIntent,
    *,
    dry: bool,
    yes: bool,
    as_json: bool,
    wait: bool = True,
    notify: Notification | None = None,
) -> None:
    """Show a plan, and run it once the user agrees."""
    if dry:
        print_intent(intent, as_json)
        return
    typer.echo(printable_lines(f"Intent {intent.id}: {intent}"), err=True)
    if intent.steps and not yes:
        if not sys.stdin.isatty():
            raise ConfigError("the plan was not confirmed", remedy="add --yes to run it")
        typer.confirm("Run this plan?", abort=True, err=True)
    _run(client, intent, wait, as_json, notify)


def _run(
    client: Client,
    intent: TraderIntent | str,
    wait: bool,
    as_json: bool,
    notify: Notification | None,
) -> None:
    outcome = "interrupted"
    try:
        result = client.execute(intent, wait=wait, notify=notify)
        outcome = f"{result.state}: {result.detail}"
    finally:
        if notify:
            notify("The command has ended", outcome)
    if as_json:
        print_intent(result, as_json)
    else:
        typer.echo(printable_lines(f"Intent {result.id} {result.state}: {result.detail}"))
    if result.state in ("failed", "refunded"):
        raise typer.Exit(1)


@with_client(timeout="1h", bridges=None, unused_receiver=False)
def deliver(
    client: Client,
    amount: Amount,
    chain: Destination,
    token: TokenName = USDC,
    to: Annotated[str, typer.Option(help="An address or a margin account; you by default.")] = "",
    source: Annotated[
        str | None,
        typer.Option(
            "--from",
            metavar=CHAIN,
            help="The chain that pays; by default the cheapest, or with --via keepers"
            " where you hold most.",
        ),
    ] = None,
    within: Within = "1h",
    fee: Fee = None,
    via: Via = "keepers",
    trust: Trust = "multisig",
    dry: Dry = False,
    yes: Yes = False,
    wait: Wait = True,
    as_json: JsonFlag = False,
) -> None:
    """Deliver an amount to an address on a chain by a deadline, paid from another chain."""
    plan = client.plan_delivery(
        amount,
        token,
        chain=chain,
        to=to,
        source=source,
        within=within,
        fee=fee,
        via=via,
        trust=trust,
    )
    confirm_and_run(client, plan, dry=dry, yes=yes, as_json=as_json, wait=wait)


@with_client(index=0, timeout="1h", check=True, bridges=None, unused_receiver=False)
def withdraw(
    client: Client,
    amount: Amount,
    chain: Destination,
    token: TokenName = USDC,
    to: Annotated[str, typer.Option(help="The receiver; the owner by default.")] = "",
    within: Within = "1h",
    fee: Fee = None,
    via: Via = "keepers",
    trust: Trust = "multisig",
    dry: Dry = False,
    yes: Yes = False,
    wait: Wait = True,
    as_json: JsonFlag = False,
) -> None:
    """Withdraw from your margin account to any chain, wherever the collateral is deposited.

    The amount `all` is what can leave that chain's vault, and `max` the most that can arrive from
    all vaults. A large amount is requested in parts, and the plan shows their schedule. If no
    single request could pay it, --no-wait sends only what is due, and `resume` continues.
    """
    plan = client.plan_withdrawal(
        amount, token, chain=chain, to=to, within=within, fee=fee, via=via, trust=trust
    )
    confirm_and_run(client, plan, dry=dry, yes=yes, as_json=as_json, wait=wait)


@with_client(index=0, timeout="1h", check=True)
def hold(
    client: Client,
    market: Annotated[str, typer.Argument(help="For example ETH-USD.")],
    size: Annotated[str, typer.Argument(help="The total size over all venues; 0 closes it.")],
    short: Annotated[bool, typer.Option("--short", help="Hold a short, not a long.")] = False,
    slippage: Annotated[
        str, typer.Option(metavar=PERCENT, help="How much worse the price may be.")
    ] = "2%",
    dry: Dry = False,
    yes: Yes = False,
    as_json: JsonFlag = False,
) -> None:
    """Hold a position of this size. The missing part is opened at the cheapest venue."""
    plan = client.plan_position(market, f"-{size}" if short else size, slippage=slippage)
    confirm_and_run(client, plan, dry=dry, yes=yes, as_json=as_json)


@with_client(index=0, timeout="5m")
def protect(
    client: Client,
    health: Annotated[
        str | None,
        typer.Argument(help="The minimum health factor, such as 1.5. Liquidation starts at 1."),
    ] = None,
    target: Annotated[
        str | None,
        typer.Option(
            metavar=HEALTH, help="The health factor to restore; by default 20 % above the minimum."
        ),
    ] = None,
    budget: Annotated[
        str, typer.Option(metavar=AMOUNT, help="Dollars that may be deposited from the wallet.")
    ] = "0",
    reduce: Annotated[
        bool, typer.Option("--reduce", help="Reduce positions when deposits do not suffice.")
    ] = False,
    duration: Annotated[
        str, typer.Option("--for", metavar=DURATION, help="How long to run, such as 12h.")
    ] = "1d",
    stop: Annotated[
        str | None,
        typer.Option(metavar=AMOUNT, help="Stop loss: close the position at this price."),
    ] = None,
    take: Annotated[
        str | None,
        typer.Option(metavar=AMOUNT, help="Take profit: close the position at this price."),
    ] = None,
    market: Annotated[
        str, typer.Option(help="The market of --stop and --take, if you hold several.")
    ] = "",
    close_other_side: Annotated[
        bool,
        typer.Option(
            "--close-other-side",
            help="Run without a level or a price. Every protection closes the side of a hedge that"
            " is left open alone.",
        ),
    ] = False,
    receivers: Receivers = None,
    dry: Dry = False,
    yes: Yes = False,
    as_json: JsonFlag = False,
) -> None:
    """Keep the health above a minimum, or close at a price, for as long as this command runs."""
    plan = client.plan_protection(
        health,
        target=target,
        budget=budget,
        reduce=reduce,
        duration=duration,
        stop=stop,
        take=take,
        market=market,
        close_other_side=close_other_side,
    )
    with notifications(receivers or ()) as notify:
        confirm_and_run(client, plan, dry=dry, yes=yes, as_json=as_json, notify=notify)


@with_client(timeout="1h", check=True, bridges=None, unused_receiver=False)
def resume(
    client: Client,
    name: Annotated[str, typer.Argument(help="The intent's id, or a prefix of it.")],
    receivers: Receivers = None,
    wait: Wait = True,
    as_json: JsonFlag = False,
) -> None:
    """Continue an interrupted intent. Steps that were done are not repeated."""
    with notifications(receivers or ()) as notify:
        _run(client, name, wait, as_json, notify)
