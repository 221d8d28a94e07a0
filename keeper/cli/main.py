"""The `keeper` command: one lazily imported file per group of verbs.

`GROUPS` is the whole table: a group's module is imported only when its verb is used, so `--help`
and tab-completion stay quick.
"""

import importlib
import os
import sys
from typing import Any

import typer
from typer.core import TyperGroup

from keeper import __version__
from keeper.common.errors import ConfigError, FlowkeeperError

GROUPS: dict[str, tuple[str, str]] = {
    # verb: (module with `app`, one line of help)
    "devnet": ("keeper.cli.devnet", "Start and drive a local network on real chains."),
    "network": ("keeper.cli.network", "Put a network of your own on real chains."),
    "init": ("keeper.cli.init", "Make a node home: configuration and sealed keys."),
    "bond": ("keeper.cli.bond", "Put a bond at stake, leave, withdraw, claim."),
    "vault": ("keeper.cli.vault", "A chain's vault, and how another one takes over."),
    "committee": ("keeper.cli.committee", "Make the committee's shared key together."),
    "run": ("keeper.cli.run", "Run the node of a home."),
    "join": ("keeper.cli.join", "Join a running local devnet with one more keeper."),
    "venue": ("keeper.cli.venue", "Other people's markets: which there are, and work on one."),
    "policy": ("keeper.cli.policy.app", "Write, check, backtest and promote policies."),
    "doctor": ("keeper.cli.doctor", "What would keep this node from its work, and the remedy."),
    "backup": ("keeper.cli.backup", "A keeper in one file, and a home made of it."),
    "service": ("keeper.cli.service", "A keeper that systemd starts, restarts and shuts in."),
    "mcp": ("keeper.cli.mcp", "Answer an assistant's questions about this keeper; read only."),
    "status": ("keeper.cli.status", "What a running node does."),
    "top": ("keeper.cli.top", "Watch a running node: how things stand, why, what to do."),
    "notify": ("keeper.cli.notify", "Messages to you: what is told, and a test."),
    "peers": ("keeper.cli.peers", "Who is there, how far, how late, and what was dropped."),
    "snapshot": (
        "keeper.cli.snapshot.app",
        "Look at certified views, prove an account, check a proof.",
    ),
    "account": ("keeper.cli.account.app", "Legs, margin and decisions of one account."),
    "house": ("keeper.cli.house", "Lend to the house of a venue, and get out again."),
    "coins": ("keeper.cli.coins", "Coins of the Bitcoin family as collateral, for their owner."),
    "standing": ("keeper.cli.standing", "Show that an account stands well, not which one."),
    "flow": ("keeper.cli.flow.app", "Atomic flows over several chains."),
    "intent": ("keeper.cli.intent.app", "Orders that say what must arrive where (ERC-7683)."),
    "challenge": ("keeper.cli.challenge", "Stop a big decision by its chain's own history."),
    "auction": ("keeper.cli.auction", "Tasks, rounds and awards."),
    "hedge": ("keeper.cli.hedge", "Exposure kept small over all chains: what, where, why."),
    "route": ("keeper.cli.route.app", "The best way between two places, with its bound."),
    "guard": ("keeper.cli.guard.app", "Keep borrowing positions from liquidation."),
    "tx": ("keeper.cli.tx", "What this keeper sent to chains, and why."),
    "risk": ("keeper.cli.risk", "Liquidation at risk, stress and exposure of a tick."),
    "evidence": ("keeper.cli.evidence", "Proof that a member said two things."),
    "explain": ("keeper.cli.explain", "Why a view was final, skipped or late."),
    "replay": ("keeper.cli.replay", "Replay a flight record, bit by bit."),
    "parameters": ("keeper.cli.parameters", "The set in force, and proposals to move it."),
    "breaker": ("keeper.cli.breaker", "Which circuit breakers are open, and why."),
}


RECURSION = 1_000
"""Python's own limit, put back: py_ecc, which eth-account imports, makes it 100,000, and then a
deeply nested answer of an endpoint or a plug-in overruns the C stack and ends the process."""


class LazyGroup(TyperGroup):
    """A group whose commands are imported when asked for."""

    def list_commands(self, ctx: Any) -> list[str]:
        """Return the verbs in table order."""
        return list(GROUPS)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        """Import one verb's module and return its command."""
        if cmd_name not in GROUPS:
            return None
        module, text = GROUPS[cmd_name]
        command = typer.main.get_command(importlib.import_module(module).app)
        sys.setrecursionlimit(RECURSION)
        command.name, command.short_help = cmd_name, text
        return command


app = typer.Typer(
    cls=LazyGroup,
    help="Flowkeeper: an open keeper network for cross-chain derivatives.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)


@app.callback(invoke_without_command=True)
def root(
    version: bool = typer.Option(False, "--version", help="Print the version and end."),
) -> None:
    """Flowkeeper: an open keeper network for cross-chain derivatives."""
    if version:
        typer.echo(__version__)
        raise typer.Exit


def main() -> None:
    """Run the command; an expected error is one paragraph on stderr and status 1."""
    try:
        app()
    except BaseException as error:
        cause = error
        while isinstance(cause, BaseExceptionGroup):  # a nursery's: the first is the reason
            cause = cause.exceptions[0]
        if isinstance(cause, KeyboardInterrupt):
            sys.exit(130)  # as shells have it
        if isinstance(cause, OSError) and cause.filename is not None:
            cause = ConfigError(
                f"a file cannot be used: {cause.strerror}",
                where=os.fsdecode(cause.filename),
                remedy="look at its name, its folder, and who may read and write there",
            )
        if not isinstance(cause, FlowkeeperError):
            raise
        typer.secho(f"error: {cause}", fg=typer.colors.RED, err=True)
        sys.exit(1)
