"""`keeper trade account exit`: withdraw without keepers."""

from dataclasses import asdict
from typing import Annotated

import typer

from keeper.cli.common.options import CHAIN
from keeper.cli.common.output import JsonFlag, print_json, printable_lines
from keeper.cli.common.trader import with_client
from keeper.common.errors import ConfigError
from keeper.trader import Client
from keeper.trader.vault.exit import NEEDS_ATTENTION


@with_client(index=0, timeout="1h", address="", unused_receiver=False)
def exit_(
    client: Client,
    chain: Annotated[
        str | None, typer.Option(metavar=CHAIN, help="Only this chain; by default every chain.")
    ] = None,
    to: Annotated[
        str, typer.Option(help="The receiver of this call's payments; the owner by default.")
    ] = "",
    dry: Annotated[bool, typer.Option("--dry", help="Only show the state of the exit.")] = False,
    wait: Annotated[bool, typer.Option("--wait", help="Stay until the exit is paid.")] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="End the exit unpaid.")] = False,
    as_json: JsonFlag = False,
) -> None:
    """Withdraw everything without keepers, after the vaults' exit delay.

    The first call gives back unused credit and starts the exit. Repeat it after the delay to be
    paid. The exit status is 1 if an exit is blocked, was challenged, or cannot be read.
    """
    if dry + wait + cancel > 1:
        raise ConfigError("give only one of --dry, --wait and --cancel")
    if dry:
        result = client.exit_status(chain=chain)
    elif cancel:
        result = client.cancel_exit(chain=chain)
    else:
        result = client.exit(chain=chain, to=to, wait=wait)
    if as_json:
        print_json(asdict(result))
    else:
        lines = [*map(str, result.vaults)] or ["the account has no tokens in these vaults"]
        typer.echo(printable_lines("\n".join([*lines, *(f"note: {it}" for it in result.notes)])))
    if result.state in NEEDS_ATTENTION:
        raise typer.Exit(1)
