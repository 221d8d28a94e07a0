"""`keeper guard key`, `pair`, `pairs` and `unpair`, and what `add` needs for margin accounts.

These commands guard margin accounts on derivatives exchanges. A pair is a long and a short (its
legs) that hedge each other, and its band is the net exposure in dollars that it tolerates. An agent
wallet is a Hyperliquid key that can trade for the owner but cannot withdraw.

`GuardContext.section` returns a venue's name as its section in keeper.toml spells it. `inspect`
calls a function with a temporary guard that has read all accounts, or none with `read=False`.
"""

import re
import secrets
import time
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.output import (
    Home,
    JsonFlag,
    console,
    parse_address_option,
    print_json,
    print_rows,
    print_table,
)
from keeper.cli.guard.context import GuardContext, read_status
from keeper.cli.guard.options import DEFAULT_DAILY_LIMIT, parse_millionths
from keeper.cli.portfolio import parse_percent
from keeper.common import ecdsa
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_bytes
from keeper.common.units import PPM
from keeper.guard.adapters.hyperliquid import HyperliquidVenue
from keeper.guard.formatting import approx_dollars, percent
from keeper.guard.margin.directory import AllVenues
from keeper.guard.margin.pairs import Pair, PairLeg
from keeper.guard.margin.state import MarginState, margin_account_of
from keeper.guard.margin.store import MarginStore
from keeper.guard.margin.venue import MarginVenue
from keeper.guard.port import GuardedVenue
from keeper.guard.portfolio.view import micro, size_text
from keeper.guard.rescue import AUTO, GuardSettings
from keeper.guard.service import Guard
from keeper.guard.status import AccountStatus
from keeper.guard.store import GuardStore
from keeper.venues.hyperliquid import signing
from keeper.venues.underlyings import underlying_of

DEFAULTS = GuardSettings(floor_ppm=PPM, target_ppm=AUTO, daily_limit=int(DEFAULT_DAILY_LIMIT) * PPM)
"""The target is automatic: a loan's default of 1.5 would hold a third of the value as margin."""
BAND_DIVISOR = 200
"""The default band is a leg's value divided by this: 0.5 %."""
AGENT_NAME = "flowkeeper"
_LEG = re.compile(r"(?P<venue>[^:]+):(?P<symbol>.+?)(:(?P<owner>0x[0-9a-fA-F]{40}))?")
LegArgument = Annotated[
    str,
    typer.Argument(help="VENUE:SYMBOL of a guarded account; add :ADDRESS if there are several."),
]


def _exchange(running: Guard, venue: str) -> GuardedVenue | None:
    assert isinstance(running.venues, AllVenues)
    return running.venues.exchange(venue)


def account_venue(guard: GuardContext, owner: bytes, venue: str) -> str:
    """Return the full name of the account that `--venue` means.

    Raises:
        ConfigError: the owner has no such account, or several and none is named.
    """
    section, _, name = venue.partition("/")
    section = guard.section(section)
    with guard.open_database() as store:
        if any(
            (guarded.owner, guarded.venue) == (owner, guard.section(venue))
            for guarded in store.guarded_accounts()
        ):
            return guard.section(venue)

    async def names(running: Guard) -> list[str] | None:
        exchange = _exchange(running, section)
        return await exchange.account_names(owner) if isinstance(exchange, MarginVenue) else None

    account_names = guard.inspect(names, read=False)
    if account_names is None:
        return venue
    matching = [candidate for candidate in account_names if name.lower() in ("", candidate.lower())]
    if len(matching) == 1:
        return guard.section(f"{section}/{matching[0]}")
    problem = "several accounts" if matching else f"no account {name!r}" if name else "no position"
    choices = ", ".join(f"{section}/{candidate}" for candidate in account_names)
    raise ConfigError(
        f"0x{owner.hex()} has {problem} at {section}",
        where="--venue",
        remedy=f"choose one of {choices}"
        if account_names
        else "check the address; a sub-account has its own",
    )


def check_account(status: AccountStatus) -> None:
    """Refuse a margin account that the guard cannot act on.

    Raises:
        ConfigError: its mode is not supported, or `--from` names funds without a route.
    """
    # `planned` is the planner's input: the account's `state` and its funding `sources`.
    if status.planned is None or not isinstance(status.planned.state, MarginState):
        return
    if reason := status.planned.state.account.unsupported:
        raise ConfigError(reason, where=status.account.venue)
    routes = {source.id for source in status.planned.sources}
    for chain, asset in status.account.sources:
        if f"deposit {chain}" not in routes or asset.rstrip(b"\0") != b"USDC":
            raise ConfigError(
                f"no route takes these funds from chain {chain} to {status.account.venue}",
                where="--from",
                remedy="Hyperliquid's main perp DEX takes USDC from a CCTP chain with an endpoint",
            )


def key(
    venue: Annotated[str, typer.Argument(help="hyperliquid, or a section of that kind.")],
    account: Annotated[str, typer.Option(help="The owner's address, if several are guarded.")] = "",
    renew: Annotated[bool, typer.Option("--renew", help="Replace the agent wallet.")] = False,
    days: Annotated[int, typer.Option(min=1, max=179, help="Days until the approval ends.")] = 90,
    nonce: Annotated[int, typer.Option(min=0, help="The `nonce` of a printed approval.")] = 0,
    signature: Annotated[str, typer.Option(help="The owner's signature of that approval.")] = "",
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Create the Hyperliquid key (agent wallet) that reduces positions, and print its approval.

    Approve its address on Hyperliquid's API page. Or sign the printed data (eth_signTypedData_v4),
    and repeat the command with --nonce and --signature. An agent wallet cannot withdraw.
    """
    guard = GuardContext(home)
    venue = guard.section(venue)
    with guard.open_database() as store:
        owners = {
            guarded.owner
            for guarded in store.guarded_accounts()
            if guarded.venue.partition("/")[0] == venue
        }
    owners = {parse_address_option(account, "--account")} if account else owners
    if len(owners) != 1:
        problem = "several addresses are" if owners else "no address is"
        raise ConfigError(f"{problem} guarded at {venue}", remedy="name one with --account")
    if signature and (renew or not nonce):
        raise ConfigError(
            "a signature needs the printed --nonce, and no --renew", where="--signature"
        )
    user, nonce = "0x" + owners.pop().hex(), nonce or int(time.time() * 1000)

    async def approve(running: Guard) -> dict[str, Any]:
        exchange = _exchange(running, venue)
        if not isinstance(exchange, HyperliquidVenue):
            remedy = "the other exchanges take an API key: see docs/how-to/guard-derivatives.md"
            raise ConfigError(f"{venue} has no agent wallets", remedy=remedy)
        # The master is the address that approves agent wallets: a sub-account's main account.
        # The agent wallet's key is derived from a stored salt.
        master, stored = await exchange.master_of(user), exchange.context.store
        salt = dict(stored.agents(venue).values()).get(master)
        salt = secrets.token_bytes(32) if salt is None or renew else salt
        stored.set_agent(venue, user, master, salt)
        agent = (await exchange.agent(salt)).address
        action = signing.user_action(
            "approveAgent", mainnet=exchange.mainnet, agentAddress=agent,
            agentName=f"{AGENT_NAME} valid_until {nonce + days * 86_400_000}", nonce=nonce,
        )  # fmt: skip
        result = {"agent": agent, "signer": master}
        if not signature:
            return result | {"nonce": nonce, "approval": signing.typed_data(action)}
        signed = read_bytes(signature if signature.startswith("0x") else "0x" + signature, 65)
        if ecdsa.signer_of(signing.user_digest(action), signed) != bytes.fromhex(master[2:]):
            remedy = f"sign with {master}, and repeat the same --nonce and --days"
            raise ConfigError("the signature does not match", where="--signature", remedy=remedy)
        request = {"action": action, "nonce": nonce, "signature": signing.signature_json(signed)}
        if refusal := await exchange.client.exchange(request):
            raise ConfigError(f"{venue} refused the approval: {refusal}", where="--signature")
        return result | {"approved": True}

    result = guard.inspect(approve, read=False)
    if renew:
        warning = "the guard cannot reduce positions until you approve the new agent wallet"
        typer.echo(f"warning: {warning}", err=True)
    if as_json:
        print_json(result)
    elif signature:
        console().print(f"the agent wallet {result['agent']} is approved for {days} days")
    else:
        command = f"keeper guard key {venue} --account {user} --days {days} --nonce {nonce}"
        rows = [
            ("address", result["agent"]),
            ("either", f"approve it as {result['signer']} on Hyperliquid's API page"),
            ("or", f"sign the data below, and run: {command} --signature 0x…"),
        ]
        print_rows("Agent wallet", rows)
        print_json(result["approval"])


def _leg(guard: GuardContext, running: Guard, text: str) -> tuple[str, PairLeg, Decimal]:
    """Return the underlying, the leg and the price of `VENUE:SYMBOL[:ADDRESS]`."""
    parts = _LEG.fullmatch(text)
    if parts is None:
        raise ConfigError(f"{text!r} is not a leg", remedy="write it like hyperliquid:ETH")
    venue, symbol = guard.section(parts["venue"]), parts["symbol"]
    underlyings = {underlying_of(form)[0].lower() for form in (symbol, symbol.upper())}
    owner = parse_address_option(parts["owner"], text) if parts["owner"] else None
    matching, held_assets = {}, set()
    for account in running.accounts:
        if venue not in (account.venue, account.venue.partition("/")[0]) or owner not in (
            None,
            account.owner,
        ):
            continue
        planned = read_status(running, account).planned
        margin = margin_account_of(planned.state) if planned else None
        for holding in margin.holdings if margin else ():
            if margin and holding.underlying and (size := margin.size_of(holding.underlying)):
                held_assets.add(holding.underlying)
                if holding.underlying.lower() in underlyings:
                    matching[account.key] = (
                        holding.underlying,
                        PairLeg(account.key, account.venue, size),
                        holding.price,
                    )
    if len(matching) > 1:
        raise ConfigError(f"several guarded accounts match {text}", remedy=f"write {text}:ADDRESS")
    if not matching:
        remedy = (
            f"they hold {', '.join(sorted(held_assets))}"
            if held_assets
            else "add one with `keeper guard add`"
        )
        raise ConfigError(
            f"no guarded account at {venue} holds {symbol}", where=text, remedy=remedy
        )
    return next(iter(matching.values()))


def drop_pairs(store: GuardStore, matches: Callable[[Pair], bool], *added: Pair) -> int:
    """Delete the pairs that match and add others; return how many were deleted."""
    stored = MarginStore(store.database)
    deleted = [pair for pair in stored.pairs() if matches(pair)]
    stored.replace_pairs(added, deleted)
    return len(deleted)


def pair(
    first: LegArgument,
    second: LegArgument,
    reduce_at_most: Annotated[
        str, typer.Option(help="The share of the pair that the guard may close in total.")
    ] = "100%",
    band: Annotated[
        str, typer.Option(help="Tolerated net exposure in dollars. Default: 0.5% of a leg.")
    ] = "",
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Declare that a long and a short hedge each other, in the ratio of their current sizes.

    The guard then reduces both as a last resort. If one leg shrinks for any reason, it reduces the
    other to match, so run `keeper guard unpair` before you close one leg yourself.
    """
    guard, limit = GuardContext(home), parse_percent(reduce_at_most, "--reduce-at-most", 0, 100)

    async def legs(running: Guard) -> list[tuple[str, PairLeg, Decimal]]:
        return sorted(
            (_leg(guard, running, text) for text in (first, second)), key=lambda row: -row[1].size
        )

    (underlying, long, price), (other, short, _) = guard.inspect(legs)
    if underlying != other or not long.size > 0 > short.size:
        sizes = f"{size_text(long.size, underlying)} and {size_text(short.size, other)}"
        raise ConfigError(
            f"{sizes} do not hedge each other", remedy="name a long and a short in one asset"
        )
    band_uusd = (
        parse_millionths(band, "--band", "1", "1000000000")
        if band
        else micro(long.size * price) // BAND_DIVISOR
    )
    declared = Pair(secrets.token_bytes(8), underlying, (long, short), band_uusd, micro(limit))
    keys = {long.account, short.account}
    with guard.open_database() as store:
        drop_pairs(
            store,
            lambda existing: (
                existing.underlying == underlying
                and any(leg.account in keys for leg in existing.legs)
            ),
            declared,
        )
    pairs(home, as_json)


def pairs(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """List the hedged pairs with their net exposure: the value by which the two sides differ."""

    async def rows_of(running: Guard) -> list[dict[str, Any]]:
        def read_errors(pair: Pair) -> str:
            statuses = (running.status_of(leg.account) for leg in pair.legs)
            return "; ".join(status.error for status in statuses if status and status.error)

        return [
            {
                "id": status.pair.id.hex(),
                "pair": status.pair.name,
                "declared": " / ".join(
                    size_text(leg.size, status.pair.underlying) for leg in status.pair.legs
                ),
                # This is the pair's size when its legs last matched, relative to the declared size.
                "size_ppm": status.pair.matched_ppm,
                "delta_uusd": None if read_errors(status.pair) else status.delta,
                "band_uusd": status.pair.band,
                "max_reduce_ppm": status.pair.max_reduce_ppm,
                "state": read_errors(status.pair)
                or status.text
                or status.cannot_reduce_reason
                or "matched",
            }
            for status in running.hedging.statuses
        ]

    rows = GuardContext(home).inspect(rows_of)
    if as_json:
        print_json(rows)
    elif not rows:
        console().print("no pair is declared; `keeper guard pair` declares one")
    else:
        cells = [
            (
                row["id"], row["pair"], row["declared"], percent(row["size_ppm"]),
                approx_dollars(row["band_uusd"]), percent(row["max_reduce_ppm"]), row["state"],
            )
            for row in rows
        ]  # fmt: skip
        print_table(
            ("id", "pair", "declared", "last matched", "band", "may close", "state"), cells, "Pairs"
        )


def unpair(
    name: Annotated[
        str, typer.Argument(metavar="PAIR", help="Its id, or one leg as VENUE:SYMBOL.")
    ],
    home: Home = Path(),
) -> None:
    """Delete a pair. Its accounts stay guarded, and no order is sent for them."""
    with GuardContext(home).open_database() as store:
        matching = [
            pair
            for pair in MarginStore(store.database).pairs()
            if name.lower() in (pair.id.hex(), *pair.name.lower().split(" / "))
        ]
        if len(matching) != 1:
            problem = "several pairs match" if matching else "no pair matches"
            raise ConfigError(f"{problem} {name!r}", remedy="`keeper guard pairs` shows the ids")
        drop_pairs(store, matching.__contains__)
    console().print(f"{matching[0].name} is no longer a pair", markup=False)
