"""`keeper backup`: back up or restore a home, a keeper's directory of settings, keys and data."""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import Home, JsonFlag, print_value
from keeper.cli.common.passwords import ask_password
from keeper.common.storage.files import read_password
from keeper.node.backup import not_backed_up, save, state_note
from keeper.node.backup import restore as restore_home
from keeper.settings.config import configured_password

app = typer.Typer(no_args_is_help=True, help="Create or restore a backup.")


@app.command()
def create(
    file: Annotated[Path, typer.Argument(help="Output file, such as keeper.backup.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Write the settings, keys, databases and running policies into one encrypted file.

    The keeper may keep running. A network keeper's backup has the newest agreed state. Other files
    in the home are left out and listed. Only the keeper's password opens it, so store that too.
    """
    others = not_backed_up(home.resolve())
    size = save(home.resolve(), file.expanduser())
    listed = {"left_out": others} if as_json else {"left out": ", ".join(others) or "nothing"}
    print_value("Created a backup", {"file": str(file), "bytes": size, **listed}, as_json=as_json)


@app.command()
def restore(
    file: Annotated[Path, typer.Argument(help="A file from `keeper backup create`.")],
    home: Annotated[Path, typer.Argument(help="The home to create: a new or empty directory.")],
    password_file: Annotated[
        Path | None,
        typer.Option(help="File with the old keeper's password, instead of KEEPER_PASSWORD."),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Create a home from a backup. Stop the old keeper permanently first.

    In a network, the new keeper does not vote until consensus has passed every view in which the
    old one can have voted. The backup lacks those votes, and a conflicting vote would be slashed.
    """
    restore_home(file.expanduser(), home.expanduser(), lambda: _password(password_file))
    if note := state_note(home.expanduser()):
        typer.echo(note, err=True)
    value = {"home": str(home), "next": f"keeper doctor --home {home}; keeper run --home {home}"}
    print_value("The keeper was restored", value, as_json=as_json)


def _password(file: Path | None) -> str:
    password = read_password(file.expanduser()) if file else configured_password(None)
    if password is not None:
        return password
    return ask_password("Password of the backup", "set KEEPER_PASSWORD or give --password-file")
