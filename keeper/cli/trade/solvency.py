"""`keeper trade solvency`: prove solvency without revealing the account.

ask ─▶ margins.json, sign.json ─ wallet ─▶ prove ─▶ a file ─┬▶ verify, by the reader
                                                            └▶ open, by an auditor

The owner of a margin account signs a statement of its minimum equity and health factor. A ring
signature hides the signer among the candidates: accounts of a sealed snapshot that meet the claim.
The reader receives the statement, the holder presents it, and the challenge is a text that the
reader chose, so that an old statement cannot be reused.
"""

import itertools
import json
import os
import secrets
import shlex
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any
from unicodedata import normalize

import typer

from keeper.cli.common.hub_key import NoActiveKeyError, key_on_hub
from keeper.cli.common.keeper_api import ask_keeper
from keeper.cli.common.loop import run_async
from keeper.cli.common.onchain import print_progress
from keeper.cli.common.options import DURATION, amount_option, health_option
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    console,
    print_json,
    print_out,
    print_rows,
)
from keeper.common.amounts import dollars_down
from keeper.common.durations import parse_duration
from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.storage.files import parse_json, read_text
from keeper.common.timing.clock import CLOCK
from keeper.flows.standing import file as files
from keeper.flows.standing.margin_table import MAX_BYTES, MIN_OWNERS, parse_table
from keeper.flows.standing.ring import nonce_point
from keeper.flows.standing.statement import SolvencyStatement, typed_data
from keeper.guard.setup.signing.page_server import answer_of_length, ask_in_browser
from keeper.guard.setup.signing.wallet import WalletPage, WalletRequest
from keeper.margin.engine import HEALTH_LIMIT
from keeper.settings import config
from keeper.settings import network as descriptor
from keeper.trader.account.figure_text import health_text

app = typer.Typer(
    no_args_is_help=True,
    help="Prove an account's standing (its solvency) without revealing the account.",
)
File = Annotated[Path, typer.Argument(help="A statement of account.")]
MARGINS, SIGN = "margins.json", "sign.json"
KEY_DIGITS = 64
DEFAULT_MAX_AGE = "24h"
MISSING_FIELD_WARNINGS = {
    "holder": "the statement names no holder, so the party that presents it may not have made it",
    "challenge": "the statement has no challenge, so it may be a copy of an earlier one",
    "date": "the statement's date is unknown; add --network FILE to see it",
}
"""The warning for each field that a verified statement may lack."""
DISCLAIMER = (
    "The statement locks no funds. It shows that an owner signed this claim, not that the holder"
    " owns the account."
)
_LABELS = {"stand so well": "accounts that meet it", "one of": "candidates"}
"""Clearer names in tables for released JSON keys."""


@app.command()
def ask(
    equity: Annotated[int, amount_option("Minimum equity to claim, in dollars.")],
    health: Annotated[float, health_option("Minimum health factor to claim, like 1.3.", minimum=0)],
    reader: Annotated[str, typer.Option(help="The name of the statement's recipient.")],
    folder: Annotated[Path, typer.Argument(help="Folder to make for this statement.")],
    holder: Annotated[str, typer.Option(help="Your name, as the reader knows you.")] = "",
    challenge: Annotated[
        str,
        typer.Option(help="Text that the reader chose, so that it can detect a reused statement."),
    ] = "",
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Fetch all accounts' latest margins from your keeper, and write the statement to sign.

    Give --holder and --challenge together; without them the statement is not tied to you.
    Because the command requests all accounts, the keeper does not learn which one is yours.
    """
    settings = config.load(home.resolve())
    body = ask_keeper(settings, "/margins")
    if "error" in body:
        raise ConfigError(body["error"], where="/margins", remedy="`keeper status` shows the cause")
    # The statement shows only this secret's hash, so others cannot ask the wallet to sign it again.
    secret = secrets.token_bytes(32)
    try:
        table = parse_table(json.dumps(body))
        sealed = table.sealed
        percent = round(health * 100)
        claim = SolvencyStatement(
            sealed.network,
            sealed.view,
            equity,
            percent,
            reader,
            keccak(secret),
            holder,
            challenge,
        )
    except ValueError as error:
        raise ConfigError(str(error), where="the statement") from error
    folder.mkdir(parents=True, exist_ok=True)
    earlier = _archive_earlier_files(folder)
    (folder / MARGINS).write_text(json.dumps(body))
    _write_private(folder / SIGN, json.dumps(typed_data(claim, secret), indent=1))
    count = sum(
        claim.holds(r.equity, r.health_ppm) and r.account in table.owners for r in table.rows
    )
    value = {
        "view": sealed.view,
        "accounts": len(table.rows),
        "stand so well": count,
        "lacks": _missing_fields(claim),
        "next": f"keeper trade solvency prove {folder} --browser --out statement.json",
    }
    if earlier is not None:
        value["earlier statement moved to"] = str(earlier)
    if count < MIN_OWNERS and not as_json:
        del value["next"]
    _print("Statement to sign", value, as_json)
    if count < MIN_OWNERS and not as_json:
        console(err=True).print(
            f"warning: {count} accounts meet this claim, and `prove` needs {MIN_OWNERS}"
            " owners; repeat the command with a lower --equity or --health",
            style="yellow",
        )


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
    """Turn your wallet's signature into a proof that does not reveal your account."""
    try:
        typed = parse_json(read_text(folder / SIGN))
        table = parse_table(read_text(folder / MARGINS, MAX_BYTES))
        claim = _claim(typed["message"])
    except (OSError, KeyError, TypeError, ValueError) as error:
        raise ConfigError(
            f"cannot read {SIGN} and {MARGINS}: {error}",
            where=str(folder),
            remedy="write them again with `keeper trade solvency ask`",
        ) from error
    if browser == (signature is not None):
        raise ConfigError("one signature is needed", remedy="give --browser or --signature FILE")
    raw = sign_in_browser(typed, port) if signature is None else _signature(signature)
    try:
        proof = files.prove(table, claim, raw, secrets.randbelow)
    except ValueError as error:
        raise ConfigError(str(error), where=str(folder)) from error
    out.write_text(files.file_text(proof))
    check = ["keeper", "trade", "solvency", "verify", str(out), "--network", "network.json"]
    check += ["--max-age", "24h", *(f"--{name}={text}" for name, text in claim.texts.items())]
    value = {
        "file": str(out),
        "one of": len(proof.candidates),
        "for": claim.reader,
        "to check": shlex.join(check),
    }
    _print("Statement of account", value, as_json)


@app.command()
def verify(
    file: File,
    group_key: Annotated[
        str | None,
        typer.Option(help="The committee's public key that you trust, 0x and 64 hex digits."),
    ] = None,
    network: Annotated[
        Path | None, typer.Option(help="The network.json that you trust; it dates the statement.")
    ] = None,
    max_age: Annotated[
        str | None,
        typer.Option(
            metavar=DURATION,
            help=f"Reject an older statement. Needs --network. Default: {DEFAULT_MAX_AGE}, or"
            " any age with --challenge.",
        ),
    ] = None,
    reader: Annotated[str | None, typer.Option(help="Require this reader: your name.")] = None,
    holder: Annotated[str | None, typer.Option(help="Require this holder.")] = None,
    challenge: Annotated[str | None, typer.Option(help="Require your challenge.")] = None,
    rpc: Annotated[list[str] | None, typer.Option(help="CHAIN=URL of the hub chain.")] = None,
    as_json: JsonFlag = False,
) -> None:
    """Verify a statement. The exit status is 1 if it fails a check.

    With --group-key it works offline. Otherwise it reads the key from the hub of --network.
    """
    proof = _read(file)
    claim, date = proof.statement, None
    fault = _fault_on_hub(proof, network, rpc) if group_key is None else _fault(proof, group_key)
    if network is not None and not challenge:
        max_age = max_age or DEFAULT_MAX_AGE
    max_age_s = _max_age_s(max_age, network)
    for name, expected in (("reader", reader), ("holder", holder), ("challenge", challenge)):
        actual = claim.texts.get(name)
        if fault is None and expected is not None and not _same_text(actual, expected):
            fault = f"its {name} is {actual!r}, not {expected!r}" if actual else f"it has no {name}"
    if fault is None and network is not None:
        date, fault = _check_date(proof, network, max_age_s)
    if fault is None and not challenge:
        fault = _copy_fault(is_dated=network is not None, has_reader=reader is not None)
    options = {"reader": reader, "holder": holder, "challenge": challenge, "max-age": max_age}
    value = {
        "valid": fault is None,
        "fault": fault,
        "view": claim.view,
        "date": date,
        "equity of at least": f"${claim.equity_usd:,}",
        "health of at least": claim.health_percent / 100,
        "written for": claim.reader,
        "holder": claim.holder or None,
        "challenge": claim.challenge or None,
        "one of": len(proof.candidates),
        "lacks": _missing_fields(claim) + ([] if date else ["date"]),
        "not checked": [name for name, expected in options.items() if expected is None],
    }
    if fault is None or as_json:
        _print("A candidate signed this claim", value, as_json)
    else:
        console(err=True).print(f"not proven: {fault}", style="red", markup=False)
    if fault is not None:
        raise typer.Exit(1)
    if not as_json:
        for name in _missing_fields(claim) + ([] if date else ["date"]):
            console(err=True).print(f"warning: {MISSING_FIELD_WARNINGS[name]}", style="yellow")
        if skipped := [f"--{name}" for name, expected in options.items() if expected is None]:
            text = f"warning: without {', '.join(skipped)}, an old or copied statement may pass"
            console(err=True).print(text, style="yellow")
        print_out(DISCLAIMER)


def _copy_fault(*, is_dated: bool, has_reader: bool) -> str | None:
    """Return why a statement may be a copy, for a reader who has named no challenge."""
    if not is_dated:
        return (
            "it may be an old statement; give the --challenge that you chose,"
            " or --network and --reader"
        )
    if not has_reader:
        return "it may be a copy of another reader's statement; give --challenge or --reader"
    return None


def _same_text(actual: str | None, expected: str) -> bool:
    """Compare two texts, whether their accents are composed or separate characters."""
    return actual is not None and normalize("NFC", actual) == normalize("NFC", expected)


def _print(title: str, value: Mapping[str, object], as_json: bool) -> None:
    """Print a result as JSON, or as a table without its empty rows."""
    if as_json:
        print_json(value)
        return
    rows = [
        (_LABELS.get(name, name), ", ".join(item) if isinstance(item, list) else item)
        for name, item in value.items()
        if item not in (None, [])
    ]
    print_rows(title, rows)


def _fault(proof: files.AccountStatement, group_key: str) -> str | None:
    try:
        fault = files.fault(proof, int(group_key, 16))
    except ValueError as error:
        raise ConfigError("the key is not hexadecimal", where="--group-key") from error
    digits = len(group_key.strip().lower().removeprefix("0x"))
    if fault is not None and digits != KEY_DIGITS:
        fault += f"; --group-key has {digits} hex digits, and a group key has {KEY_DIGITS}"
    return fault


def _fault_on_hub(
    proof: files.AccountStatement, network: Path | None, rpc: list[str] | None
) -> str | None:
    """Check a statement against the key that the hub's `Committee` holds for its epoch."""
    try:
        key = key_on_hub(network, rpc, proof.statement.network, proof.sealed.epoch)
    except NoActiveKeyError as error:
        return str(error)
    return files.fault(proof, key)


def _missing_fields(claim: SolvencyStatement) -> list[str]:
    return [] if claim.is_named else ["holder", "challenge"]


def _max_age_s(text: str | None, network: Path | None) -> int | None:
    if text is not None and network is None:
        raise ConfigError("--max-age needs the network's clock", remedy="add --network FILE")
    try:
        return None if text is None else parse_duration(text)
    except ValueError as error:
        raise ConfigError(str(error), where="--max-age") from error


def _check_date(
    proof: files.AccountStatement, network: Path, max_age_s: int | None
) -> tuple[str | None, str | None]:
    """Return the date of a verified statement, and the reason to reject it, if any."""
    try:
        sealed_at = files.sealed_at(proof, descriptor.load(network))
    except ValueError as error:
        return None, str(error)
    date = datetime.fromtimestamp(sealed_at, UTC).isoformat()
    if max_age_s is not None and CLOCK.unix() - sealed_at > max_age_s:
        return date, f"its margins are from {date}, which is older than --max-age ({max_age_s:,} s)"
    return date, None


@app.command("open")
def open_(
    file: File,
    signature: Annotated[Path, typer.Option(help="File with the signature that the owner shows.")],
    as_json: JsonFlag = False,
) -> None:
    """Identify a statement's account from the signature that its owner disclosed to you."""
    proof = _read(file)
    signer = files.identify_signer(proof, _signature(signature))
    if signer is None:
        raise ConfigError("the signature is not of this statement", where=str(signature))
    value = {
        "account": "0x" + signer.row.account.hex(),
        "equity_uusd": signer.row.equity,
        "health_ppm": signer.row.health_ppm,
    }
    if as_json:
        print_json(value)
        return
    health = signer.row.health_ppm
    rows = [("account", value["account"]), ("equity", dollars_down(signer.row.equity))]
    rows.append(("health factor", "unlimited" if health >= HEALTH_LIMIT else health_text(health)))
    print_rows("The statement is by the owner of", [*rows, *proof.statement.texts.items()])
    print_out("This does not check the seal or the date; `keeper trade solvency verify` does.")


def _read(file: Path) -> files.AccountStatement:
    try:
        return files.read_file(read_text(file))
    except (OSError, ValueError) as error:
        raise ConfigError(str(error), where=str(file)) from error


def _claim(message: dict[str, str]) -> SolvencyStatement:
    return SolvencyStatement(
        bytes.fromhex(message["network"][2:]),
        int(message["view"]),
        int(message["equityUsd"]),
        int(message["healthPercent"]),
        message["reader"],
        keccak(bytes.fromhex(message["secret"][2:])),
        message.get("holder", ""),
        message.get("challenge", ""),
    )


def sign_in_browser(typed: Mapping[str, Any], port: int) -> bytes:
    """Return a browser wallet's signature of a statement.

    Raises:
        ConfigError: it was not signed in time, or the port is taken.
    """
    message = typed["message"]
    rows = [
        ("To", message["reader"]),
        ("Equity of at least", f"${int(message['equityUsd']):,}"),
        ("Health of at least", f"{int(message['healthPercent']) / 100:g}"),
        ("In view", message["view"]),
    ]
    page = WalletPage(
        "Sign a statement of account",
        "Your wallet signs a message, which moves no funds and costs no gas. The signature goes"
        " only to the command that opened this page. Keep it private, because it reveals your"
        " address.",
        [("Your claim", rows)],
        [WalletRequest("Sign the statement", typed, answer_of_length(65), any_account=True)],
    )
    return run_async(ask_in_browser, page, port, print_progress)[0]


def _signature(path: Path) -> bytes:
    try:
        raw = bytes.fromhex(read_text(path).strip().strip('"').lower().removeprefix("0x"))
        nonce_point(raw)  # rejects a wrong length or recovery byte
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot read the signature: {error}",
            where=str(path),
            remedy="give the wallet's signature of sign.json, 65 bytes in hex",
        ) from error
    return raw


def _archive_earlier_files(folder: Path) -> Path | None:
    """Move the files of an earlier `ask` to a new subfolder, where `prove` can still use them."""
    if not (folder / SIGN).exists():
        return None
    subfolder = next(
        candidate for n in itertools.count(1) if not (candidate := folder / f"earlier-{n}").exists()
    )
    subfolder.mkdir(mode=0o700)
    for name in (SIGN, MARGINS):
        if (folder / name).exists():
            (folder / name).rename(subfolder / name)
    return subfolder


def _write_private(path: Path, text: str) -> None:
    """Write a file that only its owner can read: others could use it to get the same signature."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(text)
