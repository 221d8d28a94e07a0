"""`keeper standing`: show that you stand well, not who you are (docs/how-to/prove-solvency.md).

ask ─▶ FOLDER/margins.json, sign.json ─ your wallet ─▶ prove ─▶ a file ─▶ verify, by anybody
└──▶ open, by an auditor
"""

import json
import os
import secrets
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import Home, JsonFlag, console, print_value
from keeper.cli.common.wallet import sign_in_browser
from keeper.cli.status import fetch
from keeper.common.errors import ConfigError
from keeper.common.files import json_of, read_text
from keeper.common.hashing import keccak
from keeper.flows.standing import file as files
from keeper.flows.standing.margin_table import MOST_BYTES, read_sheet
from keeper.flows.standing.statement import Statement, typed_data
from keeper.settings import config

app = typer.Typer(
    no_args_is_help=True, help="Show that an account stands well, without saying which one."
)
File = Annotated[Path, typer.Argument(help="A statement of account.")]
MARGINS, SIGN = "margins.json", "sign.json"


@app.command()
def ask(
    equity: Annotated[int, typer.Option(help="Least equity to claim, whole dollars like 250000.")],
    health: Annotated[float, typer.Option(help="Least health to claim, like 1.3.")],
    reader: Annotated[str, typer.Option(help="Whom the statement is for; it names them.")],
    folder: Annotated[Path, typer.Argument(help="Folder to make for this statement.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Take every margin of the newest sealed view from your node, and write what to sign.

    The node is asked for all accounts, so it does not learn which one is yours.
    """
    settings = config.load(home.resolve())
    body = fetch(settings.http.host, settings.http.port, "/margins")
    if "error" in body:
        raise ConfigError(body["error"], where="/margins", remedy="`keeper status` says what is up")
    secret = secrets.token_bytes(32)
    try:
        sheet = read_sheet(json.dumps(body))
        sealed = sheet.sealed
        percent = round(health * 100)
        claim = Statement(sealed.network, sealed.view, equity, percent, reader, keccak(secret))
    except ValueError as error:
        raise ConfigError(str(error), where="the statement") from error
    folder.mkdir(parents=True, exist_ok=True)
    (folder / MARGINS).write_text(json.dumps(body))
    _private(folder / SIGN, json.dumps(typed_data(claim, secret), indent=1))
    count = sum(
        claim.holds(r.equity, r.health_ppm) and r.account in sheet.owners for r in sheet.rows
    )
    value = {
        "view": sealed.view,
        "accounts": len(sheet.rows),
        "stand so well": count,
        "next": f"keeper standing prove {folder} --browser --out statement.json",
    }
    print_value("Statement to sign", value, as_json=as_json)


@app.command()
def prove(
    folder: Annotated[Path, typer.Argument(help="The folder that `ask` made.")],
    out: Annotated[Path, typer.Option(help="File to write for the reader.")],
    signature: Annotated[
        Path | None, typer.Option(help="File with the wallet's signature of sign.json, in hex.")
    ] = None,
    browser: Annotated[
        bool, typer.Option("--browser", help="Sign with a browser's wallet, on a local page.")
    ] = False,
    port: Annotated[int, typer.Option(help="Port of that page.")] = 9641,
    as_json: JsonFlag = False,
) -> None:
    """Turn your wallet's signature into a file that shows the claim and does not name you."""
    try:
        typed = json_of(read_text(folder / SIGN))
        sheet = read_sheet(read_text(folder / MARGINS, MOST_BYTES))
        claim = _claim(typed["message"])
    except (OSError, KeyError, TypeError, ValueError) as error:
        raise ConfigError(
            f"cannot read what `ask` wrote: {error}", where=str(folder), remedy="ask again"
        ) from error
    if browser == (signature is not None):
        raise ConfigError("one signature is needed", remedy="give --browser or --signature FILE")
    raw = sign_in_browser(typed, port) if signature is None else _signature(signature)
    try:
        made = files.prove(sheet, claim, raw, secrets.randbelow)
    except ValueError as error:
        raise ConfigError(str(error), where=str(folder)) from error
    out.write_text(files.file_text(made))
    value = {
        "file": str(out),
        "one of": len(made.candidates),
        "for": claim.reader,
        "to check": f"keeper standing verify {out} --group-key 0x{made.sealed.group_key:064x}",
    }
    print_value("Statement of account", value, as_json=as_json)


@app.command()
def verify(
    file: File,
    group_key: Annotated[
        str, typer.Option(help="The committee's x-only key that you trust, 0x and 64 hex digits.")
    ],
    as_json: JsonFlag = False,
) -> None:
    """Check a statement offline; status 1 if it proves nothing."""
    made = _read(file)
    try:
        wrong = files.fault(made, int(group_key, 16))
    except ValueError as error:
        raise ConfigError("the key is no hex", where="--group-key") from error
    claim = made.statement
    value = {
        "valid": wrong is None,
        "fault": wrong,
        "view": claim.view,
        "equity of at least": f"${claim.equity_usd:,}",
        "health of at least": claim.health_percent / 100,
        "written for": claim.reader,
        "one of": len(made.candidates),
    }
    if wrong is None or as_json:
        print_value("One of these accounts stands so well", value, as_json=as_json)
    else:
        console(err=True).print(f"[red]not proven[/]: {wrong}")
    if wrong is not None:
        raise typer.Exit(1)


@app.command("open")
def open_(
    file: File,
    signature: Annotated[Path, typer.Option(help="File with the signature that the owner shows.")],
    as_json: JsonFlag = False,
) -> None:
    """Learn whose statement it is, as an auditor to whom the owner also shows the signature."""
    found = files.opened(_read(file), _signature(signature))
    if found is None:
        raise ConfigError("the signature is not of this statement", where=str(signature))
    value = {
        "account": "0x" + found.row.account.hex(),
        "equity_uusd": found.row.equity,
        "health_ppm": found.row.health_ppm,
    }
    print_value("The statement is by the owner of", value, as_json=as_json)


def _read(file: Path) -> files.AccountStatement:
    try:
        return files.read_file(read_text(file))
    except (OSError, ValueError) as error:
        raise ConfigError(str(error), where=str(file)) from error


def _claim(message: dict[str, str]) -> Statement:
    return Statement(
        bytes.fromhex(message["network"][2:]),
        int(message["view"]),
        int(message["equityUsd"]),
        int(message["healthPercent"]),
        message["reader"],
        keccak(bytes.fromhex(message["secret"][2:])),
    )


def _signature(path: Path) -> bytes:
    try:
        return bytes.fromhex(read_text(path).strip().strip('"').removeprefix("0x"))
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot read the signature: {error}", where=str(path), remedy="65 bytes in hex"
        ) from error


def _private(path: Path, text: str) -> None:
    """Write what only its owner may read: with it, others could have the same signature made."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(text)
