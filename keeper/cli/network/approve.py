"""`keeper network approve`: take part in the members' decisions, each of which needs a quorum.

All commands but `lift` only write to the home. The running member then carries the approval in its
observations (keeper/snapshot/committee/approvals.py).
"""

from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from eth_utils.address import to_checksum_address

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import pending_transactions_of, session_of
from keeper.cli.common.options import chain_option
from keeper.cli.common.output import Home, JsonFlag, format_expiry, print_json, print_table
from keeper.cli.network.governor import (
    CursedChain,
    FeedChain,
    FeedSymbol,
    LiftNow,
    chosen_chains,
    chosen_feed,
)
from keeper.common.errors import ConfigError
from keeper.common.hex_input import parse_address_option, read_bytes
from keeper.common.units import ChainId
from keeper.margin.feeds import exclusion_scope
from keeper.network.epoch.own_approvals import OwnApprovals
from keeper.network.governor import Governor, refuse_last_feed
from keeper.settings import config, keys, network
from keeper.settings.network import NetworkSpec
from keeper.snapshot.committee import approvals
from keeper.transactions.signing.signer import Signer

app = typer.Typer(no_args_is_help=True, help="Approve a decision that needs a quorum of members.")

Operator = Annotated[str, typer.Argument(help="The keeper's operator address.")]
Withdraw = Annotated[bool, typer.Option("--withdraw", help="Withdraw this approval.")]


@app.command()
def proposal(
    digest: Annotated[str, typer.Argument(help="Its hash, from `keeper network parameters show`.")],
    withdraw: Withdraw = False,
    home: Home = Path(),
) -> None:
    """Approve the governor's proposal of parameters. It still waits for its delay."""
    try:
        subject = read_bytes(digest, 32)
    except ValueError as error:
        remedy = "copy it from `keeper network parameters show`"
        raise ConfigError(str(error), where="DIGEST", remedy=remedy) from error
    _record(home, subject, f"the proposal 0x{subject.hex()}", withdraw, lapses=True)


@app.command()
def member(address: Operator, withdraw: Withdraw = False, home: Home = Path()) -> None:
    """Approve a keeper for the list of members. With a bond, it then gets a seat."""
    keeper = parse_address_option(address, "ADDRESS")
    text = f"the member {to_checksum_address(keeper)}"
    _record(home, approvals.admission(keeper), text, withdraw, lapses=True)
    if not withdraw:
        OwnApprovals(home).withdraw(approvals.removal(keeper))


@app.command()
def removal(address: Operator, withdraw: Withdraw = False, home: Home = Path()) -> None:
    """Approve a keeper's removal from that list. It loses its seat once the others suffice."""
    keeper = parse_address_option(address, "ADDRESS")
    text = f"the removal of {to_checksum_address(keeper)}"
    _record(home, approvals.removal(keeper), text, withdraw, lapses=True)
    if not withdraw:
        OwnApprovals(home).withdraw(approvals.admission(keeper))


@app.command()
def pause(
    chain: Annotated[
        int | None, chain_option("Only this chain; by default, every chain.", "--chain")
    ] = None,
    withdraw: Withdraw = False,
    home: Home = Path(),
) -> None:
    """Stop new positions and withdrawals, also beyond the governor's six hours.

    The pause lasts until fewer than a third of the members approve it. Liquidations go on.
    """
    spec = _network(home)
    for one in [one.id for one in spec.chains] if chain is None else chosen_chains(spec, chain):
        _record(home, approvals.pause(one), f"the pause of chain {one}", withdraw, lapses=False)


@app.command()
def exclusion(
    market: FeedSymbol, chain: FeedChain, withdraw: Withdraw = False, home: Home = Path()
) -> None:
    """Leave a broken feed out of its asset's price, and stop entry at the venue that reads it.

    The exclusion lasts until fewer than a third of the members approve it.
    """
    spec = _network(home)
    subject = exclusion_scope(ChainId(chain), chosen_feed(spec, chain, market))
    if not withdraw:
        refuse_last_feed(spec, subject, {one.subject for one in OwnApprovals(home).all()})
    text = f"the exclusion of the {market} feed on chain {chain}"
    _record(home, subject, text, withdraw, lapses=False)


@app.command()
@asynchronous
async def lift(chain: CursedChain, now: LiftNow = False, home: Home = Path()) -> None:
    """Vote on the chain to end its curse. The vote that completes a quorum ends it.

    The network then trusts the chain's present state. Payments that relied on the reverted blocks
    are not undone. The command refuses until their decisions have expired, usually for an hour.
    """
    settings, spec = config.load(home.resolve()), _network(home)
    pending_transactions_of(settings).check_writable()
    breaker = Governor(session_of(settings), spec, chosen_chains(spec, chain)[0])
    key = Signer(keys.load(settings.keys, settings.password()).operator)
    action = partial(Governor.lift, is_immediate=now, member=key.address)
    if not await breaker.send(action, key):
        typer.echo(f"chain {chain} is not cursed")
    elif (await breaker.status())["cursed"]:
        typer.echo("voted; waiting for a quorum")
    else:
        typer.echo("a quorum has voted: the curse is lifted")


@app.command("list")
def list_(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show this member's approvals."""
    _network(home)
    own = OwnApprovals(home).all()
    if as_json:
        print_json([{"subject": it.subject, "text": it.text, "until": it.until} for it in own])
        return
    rows = [(one.text, format_expiry(one.until) if one.until else "you withdraw it") for one in own]
    print_table(("approved", "until"), rows)


def _network(home: Path) -> NetworkSpec:
    return network.load(config.load(home.resolve()).network_file)


def _record(home: Path, subject: bytes, text: str, withdraw: bool, *, lapses: bool) -> None:
    _network(home)  # refuses a folder that is no home of a network's keeper
    if not withdraw:
        OwnApprovals(home).add(subject, text, lapses=lapses)
        typer.echo(f"approved {text}; it counts while this member runs", err=True)
    elif OwnApprovals(home).withdraw(subject):
        typer.echo(f"withdrew the approval of {text}", err=True)
    else:
        typer.echo(f"{text} was not approved", err=True)
