"""`keeper trade intent`: state an outcome, and track it.

`open` takes an ERC-7683 order from a file (flows/order_file.py). A filler delivers the output from
its own funds and is then paid the order's input.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from keeper.cli.common.options import chain_option, was_given
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    UnusedReceiver,
    print_json,
    print_sent,
    print_table,
    print_value,
)
from keeper.cli.common.trader import (
    Api,
    Key,
    KeyFile,
    Network,
    NetworkOptions,
    Rpc,
    named_network,
    open_client,
    with_network,
)
from keeper.cli.trade.intent import gasless, outcomes
from keeper.cli.trade.intent.outcomes import print_order
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.hex_input import read_address
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.order import OnchainOrder, OrderTerms, resolve
from keeper.contracts.records.intents import OpenOrder, fills, orders
from keeper.flows.certified_state import CertifiedState, load_state
from keeper.flows.order_file import (
    order_with_deadline,
    read_object,
    read_order,
    settler_of,
    within_s,
)
from keeper.flows.terms import read_token
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.trader.connection.receiver import check_order_payment, check_payment
from keeper.trader.connection.session import Connection, ContractCall
from keeper.trader.plans.planner import Planner
from keeper.trader.plans.transfers import order_fee_note
from keeper.trader.vault.settler import open_call
from keeper.venues.chain_names import chain_id

app = typer.Typer(no_args_is_help=True, help="State an outcome across chains, and track it.")

app.command()(outcomes.deliver)
app.command()(outcomes.withdraw)
app.command()(outcomes.hold)
app.command()(outcomes.protect)
app.command()(outcomes.resume)
app.command("sign")(gasless.sign)
app.command("open-for")(gasless.open_for)


@app.command("open")
@with_network
def open_order(
    where: NetworkOptions,
    order: Annotated[Path, typer.Argument(help="JSON object of the order.")],
    key: Key,
    dry: Annotated[bool, typer.Option(help="Only show what would be opened.")] = False,
    unused_receiver: UnusedReceiver = False,
    as_json: JsonFlag = False,
) -> None:
    """Open an order from a JSON file, and lock its input.

    The fields are origin, input_token, input_amount, destination, output_token, output_amount,
    recipient, and optionally fill_within_s or health_ppm. Amounts are in a token's smallest unit.
    """
    if where.file is not None:
        client = where.client(key, timeout="1h")
        client.connection.unused_receiver = unused_receiver
        row = read_object(order)
        origin, parsed_order = read_order(client.connection.spec, row, str(order), chain_id)
        # `health_ppm` sets the deadline: before the receiving account may fall below that health.
        if "health_ppm" in row:
            raise ConfigError(
                "health_ppm needs the certified state of a keeper's home",
                where=str(order),
                remedy="use fill_within_s, or `keeper trade intent protect`",
            )
        planner = client.planner()
        plan = planner.order(origin, parsed_order, within_s(row))
        _warn_of_low_fee(client.connection.spec, origin, parsed_order, planner)
        outcomes.confirm_and_run(client, plan, dry=dry, yes=True, as_json=as_json, wait=False)
        return
    connection, row = where.connect(key, unused_receiver=unused_receiver), read_object(order)
    spec, user = connection.spec, connection.owner
    origin, parsed_order = read_order(spec, row, str(order), chain_id)
    check_order_payment(connection, parsed_order)
    settler, now = settler_of(origin), connection.head(origin.id).timestamp
    (nonce,) = connection.read(origin.id, settler, "Intents", "nonces", user)
    approval = connection.approval(
        origin.id, parsed_order.input_token, settler, parsed_order.input_amount
    )
    # An interrupted attempt keeps its deadline if its saved transactions will be resumed.
    unconfirmed = _unconfirmed_order(connection, settler, parsed_order, now)
    if unconfirmed and not connection.resumes(origin.id, [open_call(settler, unconfirmed)]):
        unconfirmed = None
    onchain_order = unconfirmed or order_with_deadline(where.home, row, parsed_order, now)
    resolved = resolve(spec.id, origin.id, settler, user=user, nonce=nonce, order=onchain_order)
    if unconfirmed and nonce:  # an order that is already open used the previous nonce
        previous = resolve(
            spec.id, origin.id, settler, user=user, nonce=nonce - 1, order=unconfirmed
        )
        (locked,) = connection.read(origin.id, settler, "Intents", "orders", previous.order_id)
        # `locked[0]` is the address of the order's user, or zero if the order is unknown.
        resolved = previous if int(locked[0], 16) else resolved
    _warn_of_low_fee(spec, origin, parsed_order)
    calls = [*approval, open_call(settler, onchain_order)]
    sent = [] if dry else connection.transact(origin.id, calls, "open the order")
    print_order(resolved, sent, as_json)


def _warn_of_low_fee(
    spec: NetworkSpec,
    origin: ChainSpec,
    order: OrderTerms,
    planner: Planner | None = None,
) -> None:
    destination = spec.chain(ChainId(order.destination_chain))
    if note := order_fee_note(origin, destination, order, planner):
        typer.echo(f"note: {note}. The file's amounts are in the token's smallest unit.", err=True)


def _unconfirmed_order(
    connection: Connection, settler: bytes, order: OrderTerms, now: int
) -> OnchainOrder | None:
    """Return this order with its deadline if an earlier attempt left it unconfirmed."""
    for to, data in connection.pending.calls() if connection.pending else ():
        deadline = int.from_bytes(data[36:68], "big")  # after the selector and the struct's offset
        onchain_order = OnchainOrder(deadline, order.encode())
        if now < deadline < 1 << 32 and ContractCall(to, data) == open_call(settler, onchain_order):
            return onchain_order
    return None


def orders_of(state: CertifiedState) -> list[dict[str, Any]]:
    """Return every order in the contract records of the latest cut, by origin and id."""
    # `tables` are each chain's latest contract events. An `outstanding` decision is not executed
    # yet: Filled pays the filler, and Unfilled refunds the user.
    delivered = {
        spec.id: fills(spec, state.tables[spec.id])
        for spec in state.spec.chains
        if spec.id in state.tables
    }
    pending = {
        decision.fields[0]: decision.kind
        for decision in state.agreed.outstanding
        if decision.kind in ("Filled", "Unfilled")
    }
    return [
        {
            "order": order.id,
            "origin": order.origin,
            "destination": order.destination,
            "user": order.user,
            "input_amount": order.input_amount,
            "output_amount": order.amount,
            "fill_deadline": order.fill_deadline,
            "state": _state(order, delivered.get(order.destination, {}), pending),
        }
        for spec in state.spec.chains
        if spec.id in state.tables
        for order in orders(spec, state.tables[spec.id], closed=True)
    ]


def _state(
    order: OpenOrder, delivered: Mapping[tuple[bytes, bytes], bytes], pending: Mapping[Any, str]
) -> str:
    filled = (order.id, order.data_hash) in delivered
    if order.closed:
        return "filled and paid" if filled else "refunded"
    if order.id in pending:
        return "paying the filler" if filled else "refunding"
    return "filled" if filled else "open"


@app.command()
@with_network
def escape(
    where: NetworkOptions,
    name: Annotated[
        str,
        typer.Argument(
            help="An order's or intent's id, a prefix of it, or all of your orders: all."
        ),
    ],
    key: Key,
    as_json: JsonFlag = False,
) -> None:
    """Refund an order's input without keepers. Its contract allows that days after the deadline."""
    client = where.client(key)
    if where.file is None and 0 < len(_prefix(name)) < 64:
        with suppress(FlowkeeperError):  # a home's state saves the search of the logs
            ids = [row["order"].hex() for row in orders_of(load_state(where.home))]
            matching = [order for order in ids if order.startswith(_prefix(name))]
            name = matching[0] if len(matching) == 1 else name
    _print_transactions(client.escape(name), as_json)


@app.command()
@with_network
def collect(
    where: NetworkOptions,
    who: Annotated[str, typer.Argument(help="The address that is owed tokens.")],
    chain: Annotated[int, chain_option("The chain of the order's input.")],
    token: Annotated[str, typer.Option(help="Its symbol or address.")],
    key: Annotated[Path | None, typer.Option(help="Key file that pays the gas.")] = None,
    unused_receiver: UnusedReceiver = False,
    as_json: JsonFlag = False,
) -> None:
    """Collect a payout that failed when an order closed. Without a key, show the amount."""
    connection = where.connect(key, unused_receiver=unused_receiver)
    try:
        spec = connection.spec.chain(ChainId(chain))
        owner, asset, settler = read_address(who), read_token(spec, token), settler_of(spec)
    except (KeyError, ValueError) as error:
        raise ConfigError(f"cannot collect: {error}", where="WHO, --chain or --token") from error
    (owed,) = connection.read(spec.id, settler, "Intents", "owed", owner, asset)
    if key is None:
        print_value("Owed", {"owed" if as_json else "amount": owed}, as_json=as_json)
        return
    if not owed:
        raise ConfigError("nothing is owed", where=f"chain {chain}")
    check_payment(connection, owner, spec.id)
    call = ContractCall(settler, encode_call("Intents", "collect", owner, asset))
    _print_transactions(connection.transact(spec.id, [call], "collect the payout"), as_json)


def _prefix(name: str) -> str:
    return name.removeprefix("0x").lower()


def _print_transactions(sent: list[str], as_json: bool) -> None:
    if as_json:
        print_json({"transactions": sent})
        return
    print_sent(sent)


@app.command()
def status(
    context: typer.Context,
    name: Annotated[str, typer.Argument(help="A prefix of the id; all orders by default.")] = "",
    network: Network = None,
    key: KeyFile = None,
    owner: Annotated[str, typer.Option(help="The owner's address, instead of --key.")] = "",
    rpc: Rpc = None,
    api: Api = None,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show your intents. With a home and no owner, show every order of the certified state."""
    network = named_network(context, network)
    if network is not None or owner or was_given(context, "key"):
        client = open_client(network, home, rpc, key, address=owner, api=api)
        if name:
            outcomes.print_intent(client.status(name), as_json)
        elif as_json:
            print_json(msgspec.to_builtins(client.intents()))
        else:
            lines = [
                (intent.id, intent.goal, intent.state, intent.detail) for intent in client.intents()
            ]
            print_table(("intent", "goal", "state", "detail"), lines, "Intents")
        return
    rows = orders_of(load_state(home))
    matching = [row for row in rows if row["order"].hex().startswith(_prefix(name))]
    if name and not matching:
        raise ConfigError(f"no order begins with {name!r}", where="ORDER")
    if as_json:
        print_json(matching)
        return
    columns = ("order", "from", "to", "input", "output", "fill deadline", "state")
    names = ("origin", "destination", "input_amount", "output_amount", "fill_deadline", "state")
    cells = [(row["order"].hex()[:16], *(row[name] for name in names)) for row in matching]
    print_table(columns, cells, "Orders")
