"""`keeper service`: a keeper that systemd starts at boot, restarts, and shuts in."""

import shutil
import subprocess
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import Home, JsonFlag, print_value
from keeper.common.errors import ConfigError
from keeper.node.systemd import render
from keeper.settings import config

app = typer.Typer(no_args_is_help=True, help="A keeper that systemd starts, restarts, shuts in.")

UNITS = Path("/etc/systemd/system")
Name = Annotated[str, typer.Option(help="Of the unit; another one for each home.")]


@app.command()
def show(
    home: Home = Path(),
    password: Annotated[
        Path | None, typer.Option(help="Password file that only root reads; systemd hands it over.")
    ] = None,
) -> None:
    """Print the unit of a home, to look at or to install by hand."""
    typer.echo(_unit(home, password), nl=False)


@app.command()
def install(
    home: Home = Path(),
    name: Name = "flowkeeper",
    password: Annotated[
        Path | None, typer.Option(help="Password file that only root reads; systemd hands it over.")
    ] = None,
    units: Annotated[Path, typer.Option(help="Where units are kept.")] = UNITS,
    as_json: JsonFlag = False,
) -> None:
    """Write a hardened systemd unit for a home, and check it.

    Nothing is started: the answer names the command that does. An upgrade that moved Python needs
    the unit written again.
    """
    name = name.removesuffix(".service")
    text, path = _unit(home, password), units / f"{name}.service"
    try:
        path.write_text(text)
    except OSError as error:
        raise ConfigError(
            f"cannot write the unit: {error.strerror}",
            where=str(path),
            remedy="run it as root, or `keeper service show` and install it by hand",
        ) from error
    checker = shutil.which("systemd-analyze")
    said = ""
    if checker is not None:
        done = subprocess.run(  # noqa: S603 a path of ours
            [checker, "verify", path], capture_output=True, text=True, check=False
        )
        said = "\n".join(line for line in done.stderr.splitlines() if path.name in line)
    value = {
        "unit": str(path),
        "systemd-analyze": said or ("fine" if checker else "not there"),
        "next": f"systemctl daemon-reload; systemctl enable --now {name}",
        "log": f"journalctl -u {name} -f",
    }
    print_value("The unit was written", value, as_json=as_json)


def _unit(home: Path, password: Path | None) -> str:
    settings = config.load(home.resolve())
    return render(settings.home, settings.home.owner(), password and password.resolve())
