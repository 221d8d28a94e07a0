"""`keeper service`: a systemd unit that starts the keeper at boot, restarts it and sandboxes it."""

import shutil
import subprocess
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import Home, JsonFlag, print_value
from keeper.common.errors import ConfigError
from keeper.node.systemd import password_of, render
from keeper.settings import config

app = typer.Typer(no_args_is_help=True, help="Generate a hardened systemd service.")

UNITS = Path("/etc/systemd/system")
Name = Annotated[str, typer.Option(help="The unit's name; use one per keeper.")]


@app.command()
def show(
    home: Home = Path(),
    password: Annotated[
        Path | None, typer.Option(help="Root-only password file, passed as a systemd credential.")
    ] = None,
) -> None:
    """Print the keeper's systemd unit, to review or to install by hand."""
    typer.echo(_unit(home, password), nl=False)


@app.command()
def install(
    home: Home = Path(),
    name: Name = "flowkeeper",
    password: Annotated[
        Path | None, typer.Option(help="Root-only password file, passed as a systemd credential.")
    ] = None,
    units: Annotated[Path, typer.Option(help="The directory of unit files.")] = UNITS,
    as_json: JsonFlag = False,
) -> None:
    """Write a hardened systemd unit for the keeper, and verify it.

    The service is not started; the output shows the command for that. Write the unit again if an
    upgrade moves the Python interpreter.
    """
    name = name.removesuffix(".service")
    text, path = _unit(home, password), units / f"{name}.service"
    try:
        if password is None and (earlier := password_of(path)):
            warning = f"the unit no longer passes the password; repeat with --password {earlier}"
            typer.echo(f"warning: {warning}", err=True)
        path.write_text(text)
    except OSError as error:
        raise ConfigError(
            f"cannot write the unit: {error.strerror}",
            where=str(path),
            remedy="run it as root, or `keeper service show` and install it by hand",
        ) from error
    checker = shutil.which("systemd-analyze")
    warnings = ""
    if checker is not None:
        result = subprocess.run(  # noqa: S603 no shell is involved
            [checker, "verify", path], capture_output=True, text=True, check=False
        )
        warnings = "\n".join(line for line in result.stderr.splitlines() if path.name in line)
    value = {
        "unit": str(path),
        "systemd-analyze": warnings or ("fine" if checker else "not installed"),
        "next": f"systemctl daemon-reload; systemctl enable --now {name}",
        "log": f"journalctl -u {name} -f",
    }
    print_value("The unit was written", value, as_json=as_json)


def _unit(home: Path, password: Path | None) -> str:
    settings = config.load(home.resolve())
    return render(settings.home, settings.home.owner(), password and password.resolve())
