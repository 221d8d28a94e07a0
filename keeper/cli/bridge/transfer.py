"""`keeper bridge test`: send a small real transfer from the guard account to itself, and time it.

The guard account holds the funds that protect positions. The sent transaction is recorded in the
keeper's directory until the funds arrive. Repeating an interrupted test finishes that transfer,
because burned USDC stays unminted until its attestation (Circle's signature) is delivered.
"""

import json
from pathlib import Path
from typing import Annotated, Any

import trio
import typer

from keeper.bridges import known
from keeper.bridges.port import Bridge, BridgeCall, Crossing, Stage, amount_after_fees
from keeper.bridges.quotes import RouteQuote, amount_text, check_routes
from keeper.bridges.settings import bridges_of_home
from keeper.bridges.tracking import StepResult, TrackedTransfer
from keeper.cli.common.amounts import chain_of, parse_units
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import send, session_of
from keeper.cli.common.options import CHAIN, duration_option
from keeper.cli.common.output import Home, JsonFlag, console, print_value
from keeper.common.errors import ConfigError, LocalError
from keeper.common.hashing import keccak
from keeper.common.storage.files import read_json, replace_file
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId, symbol_text
from keeper.settings import config, keys
from keeper.transactions.calls import BatchCall
from keeper.transactions.ledger import stored_gas_estimates
from keeper.transactions.request import SenderRole
from keeper.transactions.sessions.session import Session
from keeper.transactions.sessions.session_sender import SessionSender
from keeper.transactions.signing.accounts import sender_for
from keeper.transactions.signing.signer import Sender

POLL_S = 1.0
Route = tuple[str, Bridge, Crossing]


def configured_routes(settings: config.Config) -> list[Route]:
    """Return every configured route with the name of its section."""
    bridges = zip(sorted(settings.bridges), bridges_of_home(settings), strict=True)
    return [(name, bridge, crossing) for name, bridge in bridges for crossing in bridge.crossings()]


@asynchronous
async def send_test_transfer(
    origin: Annotated[
        str, typer.Option("--from", metavar=CHAIN, help="The chain that sends: an ID or a name.")
    ],
    destination: Annotated[
        str, typer.Option("--to", metavar=CHAIN, help="The chain that receives.")
    ],
    name: Annotated[str, typer.Argument(help="The bridge, if several join the chains.")] = "",
    amount: Annotated[
        str, typer.Option(help="By default 1 of a dollar token and 0.001 of an 18-decimal token.")
    ] = "",
    timeout: Annotated[int, duration_option("Time to wait for the funds.", minimum=1)] = 1_800,
    yes: Annotated[bool, typer.Option("--yes", help="Send without asking first.")] = False,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Send a small real transfer from the guard account to itself on another chain, and time it.

    This sends in every mode. If it is interrupted, repeat it to finish the same transfer.
    """
    settings = config.load(home.expanduser().resolve())
    ends = tuple(
        chain_of(text, settings.endpoints, "--from, --to") for text in (origin, destination)
    )
    name, bridge, crossing = _route(settings, name, ends)
    sender = sender_for(keys.load_from_config(settings), SenderRole.SETTLEMENT)  # the guard account
    session = session_of(settings)
    clients = session.chains(ends)
    label = keccak(bridge.address(crossing) + crossing.asset).hex()[:8]
    record = settings.home / f"bridge-test-{ends[0]}-{ends[1]}-{label}.json"
    if record.exists():
        sent = read_json(record)
        console(err=True).print(
            f"finishing the transfer {sent['transaction']}; delete {record} to abandon it",
            markup=False,
        )
    else:

        async def check(units: int) -> RouteQuote:
            route, gas = [(bridge, crossing, units)], stored_gas_estimates(settings.store_file)
            quotes = await session.step(
                lambda: check_routes(clients, route, sender.address, estimates=gas)
            )
            return quotes[0]

        quote = await check(1)  # gives the decimals and the minimum amount
        units = _units(quote, amount)
        sent = await _send(settings, sender, await check(units), units, ask=not yes)
        replace_file(record, json.dumps(sent).encode())
    transaction = bytes.fromhex(sent["transaction"][2:])
    stage = await _follow(
        session, session.sender(ends[1], sender), bridge, crossing, transaction, timeout
    )
    record.unlink()
    if stage is Stage.RETURNED:
        raise LocalError(
            "no relayer filled the deposit; the bridge refunds it on the origin within hours",
            where=sent["transaction"],
            remedy="raise the fee ceiling with `keeper bridge add --fee-ppm`",
        )
    value = {"bridge": name, "from": ends[0], "to": ends[1]} | sent
    value["seconds"] = round(CLOCK.unix() - value.pop("began_ms") / 1000, 1)
    print_value("The transfer arrived", value, as_json=as_json)


def _route(settings: config.Config, name: str, ends: tuple[ChainId, ...]) -> Route:
    joining = [
        route
        for route in configured_routes(settings)
        if (route[2].origin, route[2].destination) == ends
    ]
    matching = [route for route in joining if name in ("", route[0])]
    if len(matching) != 1:
        names = ", ".join(route[0] for route in joining)
        raise ConfigError(
            f"{len(matching)} bridges match from {known.chain_name(ends[0])} to"
            f" {known.chain_name(ends[1])}",
            where="keeper bridge test",
            remedy=f"name one of: {names}" if names else "`keeper bridge add` adds one",
        )
    return matching[0]


def _units(quote: RouteQuote, amount: str) -> int:
    _require_usable(quote)
    if amount:
        return parse_units(amount, quote.decimals, "--amount")
    default: int = 10**15 if quote.decimals == 18 else 10**quote.decimals
    return max(default, 2 * quote.min_amount)


def _require_usable(quote: RouteQuote) -> None:
    if quote.reason:
        raise ConfigError(
            f"the route is unusable: {quote.reason}",
            where=quote.bridge.name,
            remedy="nothing was sent; `keeper bridge list` checks every route",
        )


async def _send(
    settings: config.Config, sender: Sender, quote: RouteQuote, units: int, *, ask: bool
) -> dict[str, Any]:
    _require_usable(quote)
    asset = symbol_text(quote.crossing.asset)
    amount = amount_text(units, quote.decimals)
    fee = amount_text(units - amount_after_fees(quote.terms, units), quote.decimals)
    try:
        if units > quote.balance:
            balance = amount_text(quote.balance, quote.decimals)
            raise ValueError(f"the guard account has {balance} {asset} there, not {amount}")
        calls = [_batched(call) for call in quote.sends(units)]
    except ValueError as error:
        raise ConfigError(
            str(error), where="--amount", remedy="`keeper wallet balances` shows the funds"
        ) from error
    if ask:
        question = f"Send {amount} {asset} for a fee of at most {fee} {asset}, plus gas?"
        typer.confirm(question, abort=True, err=True)
    began_ms = CLOCK.unix_ms()
    # One at a time, because the deposit's gas can be estimated only after its approval is mined.
    sent = [(await send(settings, quote.crossing.origin, sender, [call]))[0] for call in calls]
    return {
        "transaction": sent[-1],
        "asset": asset,
        "amount": amount,
        "max_fee": fee,
        "expected_seconds": quote.seconds,
        "began_ms": began_ms,
    }


def _batched(call: BridgeCall) -> BatchCall:
    return BatchCall(call.to, call.data, call.value)


async def _follow(
    session: Session,
    relay: SessionSender,
    bridge: Bridge,
    crossing: Crossing,
    transaction: bytes,
    timeout_s: int,
) -> Stage:
    """Deliver the transfer if the bridge needs that, and return ARRIVED or RETURNED."""
    tracked, waiting, started = TrackedTransfer(), "", trio.current_time()
    while True:
        receipt = await session.read(crossing.origin, lambda client: client.receipt(transaction))
        if tracked.read_receipt(bridge, crossing, receipt):
            stage = await _advance(relay, bridge, tracked)
            if stage >= Stage.ARRIVED:
                return stage
        reason = tracked.delay or "the bridge has not delivered it yet"
        if reason != waiting:
            waiting = reason
            console(err=True).print(f"waiting: {reason}", markup=False)
        waited = trio.current_time() - started
        if waited >= timeout_s:
            raise LocalError(
                f"the transfer has not arrived after {timeout_s} s: {reason}",
                where="0x" + transaction.hex(),
                remedy="repeat the command to finish this transfer; nothing is sent twice",
            )
        await trio.sleep(max(POLL_S, waited / 20))


async def _advance(relay: SessionSender, bridge: Bridge, tracked: TrackedTransfer) -> Stage:
    """Return a transfer's stage, after delivering it if that is possible."""

    async def deliver(call: BridgeCall) -> str | None:
        try:
            await relay.send([_batched(call)])
        except LocalError as error:
            return str(error)
        return None

    stage = await tracked.read_stage(bridge, relay.chain)
    if stage is not Stage.READY:
        return stage
    result = await tracked.advance(bridge, deliver, ready=True)
    return Stage.ARRIVED if result is StepResult.DELIVERED else stage
