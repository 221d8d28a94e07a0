"""`keeper policy new`: write a policy's package, without importing the backtester."""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import JsonFlag, console, print_json, print_rows
from keeper.common.errors import ConfigError
from policies.api import Kind
from policies.authoring import scaffold

app = typer.Typer(callback=lambda: None)  # with a callback, Typer makes a group of one command


@app.command()
def new(
    name: Annotated[str, typer.Argument(help="Lower-case Python name, such as half_close.")],
    kind: Annotated[Kind, typer.Option(help="The kind of policy.")] = Kind.LIQUIDATION,
    folder: Annotated[Path, typer.Option(help="The parent directory.")] = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Write a package with a working policy, a test, a configuration and a README."""
    try:
        files = scaffold.write(folder, name, kind)
    except OSError as error:
        raise ConfigError(error.strerror or str(error), where=str(error.filename or "")) from error
    except ValueError as error:
        raise ConfigError(str(error)) from error
    title = "".join(part.capitalize() for part in name.split("_"))
    target = f"{folder / name / name}.py:{title}"
    if as_json:
        print_json({"files": [str(file) for file in files], "policy": target})
        return
    print_rows(f"made {folder / name}", [(file.name, file) for file in files])
    console().print(f"next: keeper policy check {target}", soft_wrap=True)
    console().print(f"on a devnet: keeper network join DIR --policy {target}", soft_wrap=True)
