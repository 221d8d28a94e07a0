"""`keeper network governor`: pause, resume, and hand over the role.

These commands read only the chains, so they also work while consensus is halted. Before contract
version 7, the governor also lifts curses and excludes feeds.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Annotated, Any

import trio
import typer

from keeper.cli.common.loop import run_async
from keeper.cli.common.onchain import new_session
from keeper.cli.common.options import chain_option, with_options
from keeper.cli.common.output import JsonFlag, print_json, print_table
from keeper.cli.common.trader import NetworkOptions, with_network
from keeper.cli.network.unsigned import (
    CallFormat,
    GovernorKey,
    Print,
    require_key_or_print,
    unsigned,
)
from keeper.common.errors import ConfigError, FlowkeeperError, LocalError
from keeper.common.hex_input import parse_address_option
from keeper.common.units import ChainId, symbol_text
from keeper.network.governor import NOBODY, Action, Governor
from keeper.settings.network import Feed, NetworkSpec
from keeper.trader.connection.session import Connection
from keeper.transactions.sessions.session import Session

app = typer.Typer(no_args_is_help=True, help="Pause, resume or hand over the governor's role.")

OneChain = Annotated[
    int | None, chain_option("Only this chain; by default, every chain with contracts.", "--chain")
]
FeedChain = Annotated[int, chain_option("The feed's chain.", "--chain")]
FeedSymbol = Annotated[str, typer.Argument(help="The feed's market or token, such as ETH-USD.")]
CursedChain = Annotated[int, chain_option("The cursed chain.", "--chain")]
LiftNow = Annotated[
    bool, typer.Option("--now", help="Lift although reverted decisions may still be valid.")
]


@dataclass(frozen=True)
class _Sender(NetworkOptions):
    """The options of a command that sends the governor's calls, or prints them."""

    key: GovernorKey = None
    call_format: Print = None
    as_json: JsonFlag = False

    def __post_init__(self) -> None:
        require_key_or_print(self.key, self.call_format)

    @cached_property
    def connection(self) -> Connection:
        return self.connect(self.key)

    def perform(self, action: Action, title: str, chain: int | None) -> None:
        """Send or print an action's calls. Each printed chain takes one line."""
        connection, call_format = self.connection, self.call_format
        chains = chosen_chains(connection.spec, chain)
        if call_format is CallFormat.SAFE and len(chains) > 1:
            remedy = f"repeat the command with --chain for each of {', '.join(map(str, chains))}"
            raise ConfigError("a Safe's file covers one chain", remedy=remedy)

        async def on_chain(session: Session, role: Governor) -> Any:
            if call_format is None:
                assert connection.signer is not None
                return await role.send(action, connection.signer)
            calls = await action(role)
            return await unsigned(session, calls, call_format, title) if calls.data else None

        results, errors = run_async(_on_chains, connection, chains, on_chain)
        for chain_id, result in results.items():
            if not result:
                typer.echo(f"chain {chain_id}: nothing to {title}", err=True)
            elif call_format is not None:
                print_json(result)
            elif not self.as_json:
                typer.echo(f"chain {chain_id}: done in {', '.join(result)}")
        if self.as_json and call_format is None:
            print_json([{"chain": chain_id, "sent": sent} for chain_id, sent in results.items()])
        _raise_errors(errors)


@dataclass(frozen=True)
class _Nominee(_Sender):
    key: Annotated[Path | None, typer.Option(help="The nominee's keystore or key file.")] = None


with_sender = with_options(sender=_Sender)


@app.command()
@with_network
def show(where: NetworkOptions, as_json: JsonFlag = False) -> None:
    """Show each chain's governor, its nominee and its pause, and the cursed actions.

    `keeper status` shows a quorum's pause.
    """
    connection = where.connect()
    chains = [chain.id for chain in connection.spec.chains]
    results, errors = run_async(_on_chains, connection, chains, lambda _, role: role.status())
    if as_json:
        print_json([{"chain": chain, **status} for chain, status in results.items()])
    else:
        rows = [
            (
                chain,
                status["governor"],
                status["nominee"] or "-",
                "yes" if status["paused"] else "no",
                ", ".join(status["cursed"]) or "no",
            )
            for chain, status in results.items()
        ]
        print_table(("chain", "governor", "nominee", "paused by it", "cursed"), rows)
    _raise_errors(errors)


@app.command()
@with_sender
def pause(sender: _Sender, chain: OneChain = None) -> None:
    """Stop new positions and withdrawals for six hours, at most once a week on each chain.

    Reductions and liquidations go on. Before contract version 7, a pause has no end, also stops
    liquidations, and spreads from the hub to all chains.
    """
    sender.perform(Governor.pause, "pause", chain)


@app.command()
@with_sender
def resume(sender: _Sender, chain: OneChain = None) -> None:
    """End the governor's pause. Before contract version 7, liquidations wait a little longer."""
    sender.perform(Governor.resume, "resume", chain)
    connection = sender.connection
    left_out = [spec.id for spec in connection.spec.chains if spec.ledger and chain is None]
    statuses, errors = run_async(_on_chains, connection, left_out, lambda _, role: role.status())
    errors += [
        f"chain {other} has a pause of its own: repeat the command with --chain {other}"
        for other, status in statuses.items()
        if status["paused"]
    ]
    _raise_errors(errors)


@app.command()
@with_sender
def lift(sender: _Sender, chain: CursedChain, now: LiftNow = False) -> None:
    """Before contract version 7, end the curse of a chain that has reverted a final block.

    The network then trusts the chain's present state. Payments that relied on the reverted blocks
    are not undone. The command refuses until their decisions have expired, usually for an hour.
    """
    sender.perform(partial(Governor.lift, is_immediate=now), "lift", chain)


@app.command()
@with_sender
def exclude_feed(sender: _Sender, market: FeedSymbol, chain: FeedChain) -> None:
    """Before contract version 7, leave a broken feed out of its asset's price.

    The call goes to the hub. Once it is final, keepers also stop entry at the feed's venue.
    """
    feed = chosen_feed(sender.connection.spec, chain, market)
    action = partial(Governor.exclude_feed, chain=ChainId(chain), feed=feed)
    sender.perform(action, "exclude", sender.connection.spec.hub)


@app.command()
@with_sender
def include_feed(sender: _Sender, market: FeedSymbol, chain: FeedChain) -> None:
    """Before contract version 7, count a feed again that the governor has excluded."""
    feed = chosen_feed(sender.connection.spec, chain, market)
    action = partial(Governor.include_feed, chain=ChainId(chain), feed=feed)
    sender.perform(action, "include", sender.connection.spec.hub)


@app.command()
@with_sender
def hand_over(
    sender: _Sender,
    to: Annotated[
        str, typer.Argument(help="The nominee's address; `none` withdraws a nomination.")
    ],
    chain: OneChain = None,
) -> None:
    """Nominate the next governor. The present one keeps the role until the nominee accepts."""
    nominee = NOBODY if to == "none" else parse_address_option(to, "TO")
    sender.perform(partial(Governor.hand_over, nominee=nominee), "hand over", chain)


@app.command()
@with_options(sender=_Nominee)
def accept(sender: _Nominee, chain: OneChain = None) -> None:
    """Become the governor after a nomination."""
    sender.perform(Governor.accept, "accept", chain)


def chosen_chains(network: NetworkSpec, chain: int | None) -> list[ChainId]:
    """Return the chain of the option `--chain`, or without it every chain with contracts."""
    if chain is None:
        return [spec.id for spec in network.chains if not spec.ledger]
    if chain not in (known := [spec.id for spec in network.chains]):
        remedy = f"choose one of {', '.join(map(str, known))}"
        raise ConfigError(f"the network has no chain {chain}", where="--chain", remedy=remedy)
    return [ChainId(chain)]


def chosen_feed(network: NetworkSpec, chain: int, market: str) -> Feed:
    """Return the feed that a command line names."""
    (chain_id,) = chosen_chains(network, chain)
    feeds = {symbol_text(feed.market): feed for feed in network.chain(chain_id).feeds}
    if market not in feeds:
        remedy = f"choose one of {', '.join(feeds)}" if feeds else "choose another chain"
        raise ConfigError(f"chain {chain} has no feed of {market}", remedy=remedy)
    return feeds[market]


async def _on_chains(
    connection: Connection,
    chains: list[ChainId],
    work: Callable[[Session, Governor], Awaitable[Any]],
) -> tuple[dict[ChainId, Any], list[str]]:
    """Return each chain's result, and the errors. A chain that fails delays no other."""
    network, results, errors = connection.spec, {}, []

    async def attempt(chain: ChainId) -> None:
        session = new_session(connection.endpoints, connection.pending)
        try:
            role = Governor(session, network, chain)
            if not connection.endpoints.get(role.chain):
                raise ConfigError("it has no endpoint", remedy=f"add --rpc {role.chain}=URL")
            results[chain] = await work(session, role)
        except FlowkeeperError as error:
            errors.append(f"chain {chain}: {error}")

    async with trio.open_nursery() as nursery:
        for chain in chains:
            nursery.start_soon(attempt, chain)
    return dict(sorted(results.items())), sorted(errors)


def _raise_errors(errors: list[str]) -> None:
    if errors:
        raise LocalError("; ".join(errors))
