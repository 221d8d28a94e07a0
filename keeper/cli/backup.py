"""`keeper backup`: a keeper in one file, and a home made of it."""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import Home, JsonFlag, print_value
from keeper.node.backup import restore as make_home
from keeper.node.backup import save

app = typer.Typer(no_args_is_help=True, help="A keeper in one file, and a home made of it.")


@app.command()
def create(
    file: Annotated[Path, typer.Argument(help="Where to write it, like keeper.tar.gz.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Write settings, sealed keys and this keeper's own records into one file.

    The keeper may run meanwhile. The password that opens the keys is not in it: keep it elsewhere.
    """
    size = save(home.resolve(), file.expanduser())
    print_value("A backup was made", {"file": str(file), "bytes": size}, as_json=as_json)


@app.command()
def restore(
    file: Annotated[Path, typer.Argument(help="A file of `keeper backup create`.")],
    home: Annotated[Path, typer.Argument(help="Directory to make; it must not exist or be empty.")],
    as_json: JsonFlag = False,
) -> None:
    """Make a home of a backup. Stop the old keeper for good first.

    The new one watches for a while before it votes: it cannot know what the old one voted last.
    """
    make_home(file.expanduser(), home.expanduser())
    value = {"home": str(home), "next": f"keeper doctor --home {home}; keeper run --home {home}"}
    print_value("The keeper was restored", value, as_json=as_json)
