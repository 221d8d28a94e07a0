"""`keeper account order | fill`: an owner's trades at a reference venue.

order ─▶ keepers fill it at the first price observed after it, for a fee
fill  ─▶ anyone does so: for an order that pays keepers too little, as closing a few dollars does
"""

from decimal import Decimal, InvalidOperation
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.onchain import ask, read_secret, send
from keeper.cli.common.output import Home, Index, JsonFlag, print_json, print_rows
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.plan import Step, StepKind
from keeper.common.reasons import Reason
from keeper.common.units import PRICE_DECIMALS, ChainId, symbol, symbol_text
from keeper.contracts import encode_call
from keeper.contracts.calls import step_call
from keeper.settings import config, network
from keeper.transactions.batch_sender import BatchCall
from keeper.transactions.signer import Signer

Chain = Annotated[int, typer.Option(help="Chain of the venue.")]
Key = Annotated[Path, typer.Option(help="The owner's key file.")]


def _venue(spec: network.NetworkSpec, chain: int) -> bytes:
    found = {chain.id: chain.contract("Perps") for chain in spec.chains}.get(ChainId(chain))
    if found is None:
        raise ConfigError(f"there is no venue on chain {chain}", where="--chain")
    return found


def number(text: str, decimals: int, where: str) -> int:
    """Return a decimal number in its smallest units."""
    try:
        value = Decimal(text.strip().replace("_", "")).scaleb(decimals)
    except InvalidOperation:
        value = Decimal("NaN")
    if not value.is_finite() or value != int(value):
        raise ConfigError(f"{text!r} is no number of at most {decimals} decimals", where=where)
    return int(value)


def _at_once(settings: config.Config, chain: ChainId, venue: bytes) -> bool:
    """Return whether the venue is of the first generation, which trades at once."""
    try:
        ask(settings, chain, venue, "Perps", "fill_fee")
    except RemoteFault as fault:
        if fault.reason is Reason.REVERTED:
            return True
        raise
    return False


def order(
    market: Annotated[str, typer.Argument(help="For instance ETH-USD.")],
    size: Annotated[str, typer.Argument(help="For instance 0.5; --short or --close say the side.")],
    chain: Chain,
    key: Key,
    home: Home = Path(),
    short: Annotated[bool, typer.Option("--short", help="Open a short, not a long.")] = False,
    close: Annotated[bool, typer.Option("--close", help="Close so much of what is open.")] = False,
    worst: Annotated[str, typer.Option(help="Worst price to accept, in dollars; 0: any.")] = "0",
    index: Index = 0,
    as_json: JsonFlag = False,
) -> None:
    """Order a trade at a venue. It cannot be taken back, and its price is yet to come."""
    settings = config.load(home.resolve())
    spec = network.load(settings.network_file)
    venue, where = _venue(spec, chain), ChainId(chain)
    known = [symbol_text(one) for one in ask(settings, where, venue, "Perps", "markets")[0]]
    if market.strip() not in known:
        raise ConfigError(
            f"there is no market {market!r} on chain {chain}",
            where="MARKET",
            remedy=f"one of {', '.join(known)}",
        )
    (row,) = ask(settings, where, venue, "Perps", "market", symbol(market))
    units, limit = number(size, row[3], "SIZE"), number(worst, PRICE_DECIMALS, "--worst")
    if units <= 0 or limit < 0 or (short and close):
        raise ConfigError("a size is above 0, and the side is --short or --close", where="SIZE")
    args = (("index", index), ("limit", limit), ("market", symbol(market)))
    kind = StepKind.REDUCE if close else StepKind.OPEN
    step = Step("trade", where, kind, venue, (*args, ("size", -units if short else units)))
    at_once = _at_once(settings, where, venue)
    call = step_call(step, at_once=at_once)
    (sent,) = send(settings, where, read_secret(key), [BatchCall(call.to, call.data)])
    _show({"transaction": sent, "state": "traded" if at_once else "to be filled"}, as_json)


def fill(
    chain: Chain, key: Key, home: Home = Path(), index: Index = 0, as_json: JsonFlag = False
) -> None:
    """Fill the oldest order of an own account: keepers leave those that pay less than the fee."""
    settings = config.load(home.resolve())
    spec = network.load(settings.network_file)
    venue, secret = _venue(spec, chain), read_secret(key)
    account = spec.account(Signer(secret).address, index)
    data = encode_call("Perps", "fill", account, account)
    (sent,) = send(settings, ChainId(chain), secret, [BatchCall(venue, data)])
    _show({"transaction": sent, "state": "filled"}, as_json)


def _show(value: dict[str, str], as_json: bool) -> None:
    if as_json:
        print_json(value)
    else:
        print_rows("Order", list(value.items()))
