"""`keeper trade account deposit | credit | order | triggers | fill | withdraw`: transactions.

`index` selects one of the owner's margin accounts. With `check`, nothing is sent if an estimate
finds the margin too low.
"""

from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.options import AMOUNT, chain_option
from keeper.cli.common.output import (
    Home,
    Index,
    JsonFlag,
    format_expiry,
    print_json,
    print_rows,
    print_value,
)
from keeper.cli.common.trader import (
    READER,
    Api,
    Browser,
    Check,
    KeyFile,
    Network,
    Rpc,
    Timeout,
    TokenName,
    named_network,
    open_client,
    with_client,
)
from keeper.cli.trade.intent.outcomes import Dry, confirm_and_run, print_intent
from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError
from keeper.common.text import printable
from keeper.trader import Client, TradeQuote
from keeper.trader.connection.session import USDC
from keeper.trader.vault.balances import amount_text

VaultChain = Annotated[str, typer.Option("--chain", help="Id or name of the vault's chain.")]
VenueChain = Annotated[
    int | None, chain_option("The venue's chain, if there are several.", "--chain")
]
Force = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Accept a trigger beside a flow, or on one side of a hedge that it can ruin.",
    ),
]


@with_client(index=0)
def deposit(
    client: Client,
    amount: Annotated[str, typer.Argument(help="Whole tokens, such as 1000 or 0.5.")],
    chain: VaultChain,
    token: TokenName = USDC,
    dry: Dry = False,
    as_json: JsonFlag = False,
) -> None:
    """Deposit tokens on one chain. They secure positions on every chain."""
    if dry:
        print_intent(client.plan_deposit(amount, token, chain=chain), as_json)
        return
    sent = client.deposit(amount, token, chain=chain, preview=True)
    value = {"account": client.account, "transaction": sent, "state": "deposited"}
    print_value("Deposit", value, as_json=as_json)


@with_client(index=0, timeout="1h", check=True)
def credit(
    client: Client,
    amount: Annotated[
        str, typer.Argument(help="The new limit in dollars; 0 releases the unused part.")
    ],
    chain: VenueChain = None,
    as_json: JsonFlag = False,
) -> None:
    """Request credit at a venue, and wait for it. `order` does this when it needs to."""
    granted = client.credit(amount, chain=chain)
    if as_json:
        print_json(asdict(granted))
        return
    rows = [("chain", granted.chain), ("limit", dollars(granted.limit_uusd))]
    print_rows("Credit", [*rows, ("valid until", format_expiry(granted.expiry))])


def order(
    context: typer.Context,
    market: Annotated[str, typer.Argument(help="For example ETH-USD.")],
    size: Annotated[
        str, typer.Argument(help="For example 0.5. A long, unless --short or --close.")
    ],
    chain: VenueChain = None,
    short: Annotated[bool, typer.Option("--short", help="Open a short, not a long.")] = False,
    close: Annotated[bool, typer.Option("--close", help="Close this much of a position.")] = False,
    worst: Annotated[
        str | None,
        typer.Option(
            metavar=AMOUNT,
            help="Worst price to accept, in dollars; 0: any. Default: 2 % beyond the present price"
            " for an opening, and any for a close.",
        ),
    ] = None,
    stop: Annotated[
        str | None,
        typer.Option(metavar=AMOUNT, help="Stop loss: keepers close the position at this price."),
    ] = None,
    take: Annotated[
        str | None,
        typer.Option(metavar=AMOUNT, help="Take profit: keepers close the position at this price."),
    ] = None,
    force: Force = False,
    wait: Annotated[
        bool | None, typer.Option(help="Wait for the fill. This is the default with --network.")
    ] = None,
    quote: Annotated[
        bool, typer.Option("--quote", help="Only show an opening's fees and rates.")
    ] = False,
    dry: Annotated[
        bool, typer.Option("--dry", help="Only show the price, costs, wait and liquidation price.")
    ] = False,
    api: Api = None,
    network: Network = None,
    key: KeyFile = None,
    browser: Browser = "",
    rpc: Rpc = None,
    home: Home = Path(),
    index: Index = 0,
    timeout: Timeout = "1h",
    check: Check = True,
    as_json: JsonFlag = False,
) -> None:
    """Trade at the price that keepers quote, and request the credit that the order needs.

    An order cannot be cancelled, and waits for the account's earlier ones at that venue. --stop and
    --take apply to the whole position, and guarantee no price.
    """
    network = named_network(context, network)
    if quote:
        if close:
            raise ConfigError("only an opening has a quote", where="--quote")
        reader = open_client(network, home, rpc, None, address=READER, api=api)
        _print_quote(reader.quote(market, size, chain=chain, short=short), as_json=as_json)
        return
    client = open_client(
        network, home, rpc, key, browser, api=api, index=index, timeout=timeout, check=check
    )
    if dry:
        preview = client.preview(
            market,
            size,
            chain=chain,
            short=short,
            close=close,
            stop=stop,
            take=take,
            force=force,
            worst=worst,
        )
        lines = map(printable, (preview.with_rates(), *preview.trigger_notes))
        print_json(asdict(preview)) if as_json else typer.echo("\n".join(lines))
        return
    wait = network is not None if wait is None else wait
    trade = client.order(
        market, size, chain=chain, short=short, close=close, worst=worst, wait=wait,
        stop=stop, take=take, force=force, preview=True,
    )  # fmt: skip
    if as_json:
        print_json(asdict(trade))
        return
    price = [("price", dollars(trade.price_e8 // 100))] if trade.price_e8 else []
    print_rows("Order", [("transaction", trade.transaction), ("state", trade.state), *price])


def _print_quote(quote: TradeQuote, *, as_json: bool) -> None:
    if as_json:
        print_json(asdict(quote))
        return
    rows = [("notional", dollars(quote.notional_uusd)), ("fees", dollars(quote.fees_uusd))]
    print_rows("Quote", [("chain", quote.chain), *rows, ("rates", str(quote))])


@with_client(index=0, timeout="1h")
def triggers(
    client: Client,
    market: Annotated[str, typer.Argument(help="For example ETH-USD.")],
    stop: Annotated[
        str | None, typer.Option(metavar=AMOUNT, help="The price of the stop loss, or none.")
    ] = None,
    take: Annotated[
        str | None, typer.Option(metavar=AMOUNT, help="The price of the take profit, or none.")
    ] = None,
    chain: Annotated[
        int | None, chain_option("The position's venue; by default all that have one.", "--chain")
    ] = None,
    both_sides: Annotated[
        bool,
        typer.Option("--both-sides", help="Set the same prices on the other side of a hedge."),
    ] = False,
    force: Force = False,
    dry: Dry = False,
    as_json: JsonFlag = False,
) -> None:
    """Set, change or remove a position's stop loss and take profit, which keepers execute.

    They work while this computer is off, end with their position, and guarantee no price.
    """
    plan = client.plan_triggers(
        market, stop=stop, take=take, chain=chain, both_sides=both_sides, force=force
    )
    confirm_and_run(client, plan, dry=dry, yes=True, as_json=as_json)


@with_client(index=0)
def fill(
    client: Client,
    chain: VenueChain = None,
    as_json: JsonFlag = False,
) -> None:
    """Fill your oldest pending order, at its quote or else at the feed, if keepers have not."""
    value = {"transaction": client.fill(chain=chain), "state": "filled"}
    print_value("Order", value, as_json=as_json)


@with_client(index=0, timeout="1h", check=True, unused_receiver=False)
def withdraw(
    client: Client,
    chain: VaultChain,
    amount: Annotated[str, typer.Argument(help="Whole tokens, such as 1000 or 0.5, or all.")] = "",
    token: TokenName = USDC,
    to: Annotated[str, typer.Option(help="The receiver; the owner by default.")] = "",
    cancel: Annotated[
        str, typer.Option(metavar="TOKEN", help="Cancel the unpaid withdrawal of this token.")
    ] = "",
    wait: Annotated[bool, typer.Option(help="Wait until the vault has paid.")] = True,
    as_json: JsonFlag = False,
) -> None:
    """Withdraw tokens from one chain's vault. `keeper trade intent withdraw` uses all chains.

    This is one request. That command also splits an amount above the circuit breaker's limit.
    """
    if bool(amount) == bool(cancel):
        raise ConfigError("give either an amount or --cancel TOKEN")
    if cancel:
        value = {"transaction": client.cancel_withdrawal(cancel, chain=chain), "state": "cancelled"}
        print_value("Withdrawal", value, as_json=as_json)
        return
    withdrawal = client.withdraw(amount, token, chain=chain, to=to, wait=wait)
    if as_json:
        print_json(asdict(withdrawal))
        return
    asset = client.connection.token(client.connection.chain(chain), token)
    rows = [
        ("amount", amount_text(withdrawal.amount, asset)),
        ("to", withdrawal.to),
        ("state", withdrawal.state),
    ]
    print_rows("Withdrawal", rows)
