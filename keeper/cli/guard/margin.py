"""`keeper guard key`: approve the guard's agent wallet at Hyperliquid."""

import secrets
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.options import duration_option
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_rows
from keeper.common.crypto import ecdsa
from keeper.common.errors import ConfigError
from keeper.common.hex_input import parse_address_option, read_bytes
from keeper.common.timing.clock import CLOCK
from keeper.guard.adapters.hyperliquid import HyperliquidVenue
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.exchange_accounts import exchange_of
from keeper.venues.hyperliquid import signing

AGENT_NAME = "flowkeeper"


@asynchronous
async def key(
    venue: Annotated[str, typer.Argument(help="hyperliquid, or a section of that kind.")],
    account: Annotated[str, typer.Option(help="The owner's address, if several are guarded.")] = "",
    renew: Annotated[bool, typer.Option("--renew", help="Replace the agent wallet.")] = False,
    days: Annotated[
        int,
        duration_option(
            "Time until the approval ends, in days.", minimum=1, maximum=179, unit_s=86_400
        ),
    ] = 90,
    nonce: Annotated[int, typer.Option(min=0, help="The `nonce` of a printed approval.")] = 0,
    signature: Annotated[str, typer.Option(help="The owner's signature of that approval.")] = "",
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Create the Hyperliquid key (agent wallet) that reduces positions, and print its approval.

    Approve its address on Hyperliquid's API page. Or sign the printed data (eth_signTypedData_v4),
    and repeat the command with --nonce and --signature. An agent wallet cannot withdraw.
    """
    guard = GuardContext(home, session_of)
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
    user, nonce = "0x" + owners.pop().hex(), nonce or CLOCK.unix_ms()

    async def approve(running: Guard) -> dict[str, Any]:
        exchange = exchange_of(running, venue)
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

    result = await guard.inspect(approve, read=False, once=True)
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
