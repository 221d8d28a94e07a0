"""`keeper venue`: the third-party markets that a keeper can liquidate on.

list             kinds of venues, and known deployments
add              check a deployment's contracts, estimate the scan, and write its section
report           compare real liquidations with this keeper's decisions
import, export   the list of borrowers
new              create a package that adds a kind of venue

In KIND@PLACE, the kind is a protocol and the place is one of its deployments. The scan is the first
search of the chain's logs for borrowers.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.chain.evm.client import EvmChain
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    console,
    print_json,
    print_rows,
    print_table,
)
from keeper.cli.venue.borrowers import export_borrowers, import_borrowers, on_chain
from keeper.cli.venue.report import report
from keeper.cli.venue.speed import Forecast, measure_forecast
from keeper.common.errors import ConfigError, RemoteFault, UnreachableError, as_config_error
from keeper.liquidator.reaction import SpeedChoice
from keeper.liquidator.scan_estimate import ScanEstimate, estimate_scan
from keeper.liquidator.services import KIND
from keeper.settings import config
from keeper.settings.editing import change_settings, one_section
from keeper.venues import close_contract, deployments, scaffold
from keeper.venues.contract_checks import contract_warnings
from keeper.venues.kinds import kind_of, names
from keeper.venues.port import outputs
from keeper.venues.settings import VenueSpec, open_venue, venues_of

SLOW_SCAN_CALLS = 150_000
"""A scan that costs more than a day of liquidating gets a warning."""

app = typer.Typer(
    no_args_is_help=True,
    help="Add lending markets to liquidate on, and see whether it pays.",
    context_settings={"help_option_names": ["-h", "--help"]},
)


@app.command(name="list")
def list_venues(as_json: JsonFlag = False) -> None:
    """List kinds of venues, and deployments that `add` knows."""
    known = deployments.known_deployments()
    about = {name: _about(name) for name in names()}
    if as_json:
        print_json({"as_of": deployments.table()["as_of"], "kinds": about, "places": known})
        return
    print_table(("kind", "what"), list(about.items()))
    rows = [(name, row["chain"]) for name, row in known.items()]
    print_table(("place", "chain"), rows, f"known on {deployments.table()['as_of']}")
    console().print("next: keeper venue add PLACE, such as aave_v3@base")


def _about(name: str) -> str:
    """Return the description of a venue kind, or why its package cannot be used."""
    try:
        return kind_of(name).about
    except ValueError as error:
        return str(error)


@app.command()
@asynchronous
async def add(
    place: Annotated[
        str,
        typer.Argument(
            metavar="VENUE",
            help="A protocol and its deployment, such as aave_v3@base; see `venue list`.",
        ),
    ],
    home: Home = Path(),
    name: Annotated[
        str, typer.Option(help="The venue's name in keeper.toml; by default the part after @.")
    ] = "",
    setting: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            help="KEY=VALUE instead of the known value, such as pool=0x… or tokens.WETH=0x…;"
            " KEY= leaves it out.",
        ),
    ] = None,
    speed: Annotated[
        SpeedChoice,
        typer.Option(
            help="`fast` sees every block and pays 5 % of the profit as priority fee. `fastest`"
            " also sends without a simulation, and may lose $100 of gas a day.",
        ),
    ] = SpeedChoice.CHEAP,
    as_json: JsonFlag = False,
) -> None:
    """Write a known deployment into keeper.toml, after checking its contracts."""
    settings = config.load(home.resolve())
    file = settings.home / "keeper.toml"
    changed = _changed(deployments.section_of(place, "PLACE"), setting or ())
    row = {key: value for key, value in changed.items() if value != ""}
    if not name:
        name = place.partition("@")[2]
        existing_kind = settings.venues.get(name, {}).get("kind", row["kind"])
        name = name if existing_kind == row["kind"] else deployments.qualified_section_name(place)
    if not name.replace("_", "").replace("-", "").isalnum() or not name.isascii():
        raise ConfigError(
            f"{name!r} cannot name a section", where="--name", remedy="use letters, digits, - and _"
        )
    if settings.venues.get(name, {}).get("liquidate") is False and not setting:
        (spec,) = venues_of({name: settings.venues[name]}, str(file))
        _check_choice(settings, replace(spec, liquidate=True), "edit the section, and repeat this")
        forecast = await _forecast(settings, spec, speed)
        faster = forecast.timing.settings(speed) if forecast else {}
        faster = {key: value for key, value in faster.items() if key not in settings.venues[name]}
        change_settings(settings.home, {"venues": {name: {"liquidate": None, **faster}}})
        if as_json:
            section = {**settings.venues[name], **faster, "liquidate": True}
            print_json({"section": name, **section, **(forecast.shares if forecast else {})})
        else:
            if forecast:
                forecast.print(speed)
            console().print(
                f"[venues.{name}] now has a liquidator; restart the keeper", markup=False
            )
        return
    if name in settings.venues:
        raise ConfigError(
            f"there is a [venues.{name}] already",
            where=str(file),
            remedy="give this one another --name, or change the section by hand",
        )
    (spec,) = venues_of({name: row}, place)
    if spec.chain not in settings.endpoints:
        known = ", ".join(map(str, settings.endpoints))
        raise ConfigError(
            f"this home has no endpoint of chain {spec.chain}, where {place} is; it has {known}",
            where=str(file),
            remedy=f'add [chains.{spec.chain}] with rpc = ["https://…"]',
        )
    _check_choice(settings, spec, "repeat this with --set KEY=VALUE")
    helper, scan = await _check(settings, spec, place, row)
    await _check_addresses(settings, spec, row, deployments.section_of(place, "PLACE"))
    forecast = await on_chain(settings, spec.chain, partial(measure_forecast, spec))
    timing = forecast.timing
    row |= {key: value for key, value in timing.settings(speed).items() if key not in changed}
    change_settings(settings.home, {"venues": {name: one_section(row)}})
    if as_json:
        print_json(
            {
                "section": name,
                "helper": helper,
                "scan": scan and asdict(scan),
                "speeds": timing.choices(),
                **forecast.shares,
                **row,
            }
        )
        return
    print_rows(f"wrote [venues.{name}] into {file}", row.items())
    if spec.liquidate:
        console().print(_scan_text(scan), markup=False)
        forecast.print(speed)
    console().print(f"next: keeper run --home {home}", markup=False)


def _check_choice(settings: config.Config, spec: VenueSpec, remedy: str) -> None:
    """Refuse a liquidator that would send nothing in a live keeper. Warn in any other mode."""
    if not spec.missing_choice:
        return
    if settings.mode_of(KIND) == "live":
        raise ConfigError(spec.missing_choice, where=spec.name, remedy=remedy)
    warning = f"warning: live mode would send nothing: {spec.missing_choice}"
    console(err=True).print(warning, markup=False)


async def _check_addresses(
    settings: config.Config, spec: VenueSpec, row: Mapping[str, Any], known: Mapping[str, Any]
) -> None:
    """Refuse an address of `--set` that cannot work, and warn of such a known one."""

    async def faults_of(section: Mapping[str, Any]) -> list[str]:
        return await on_chain(
            settings, spec.chain, lambda client: contract_warnings(client.endpoints, section)
        )

    given = {key for key, value in row.items() if known.get(key) != value}
    if given & {"router", "quoter"}:
        given |= {"router", "quoter"}
    if faults := await faults_of({key: row[key] for key in row if key in given}):
        raise ConfigError(faults[0], where="--set", remedy="correct the address, and repeat this")
    for fault in await faults_of({key: row[key] for key in row if key not in given}):
        console(err=True).print(f"warning: {fault}; correct it in keeper.toml", markup=False)


async def _forecast(
    settings: config.Config, spec: VenueSpec, speed: SpeedChoice
) -> Forecast | None:
    """Return the forecast of a section that exists. The cheap speed needs no endpoint."""
    try:
        return await on_chain(settings, spec.chain, partial(measure_forecast, spec))
    except UnreachableError as error:
        if speed is not SpeedChoice.CHEAP:
            raise
        console(err=True).print(f"warning: auctions were not checked: {error}", markup=False)
        return None


def _changed(section: Mapping[str, Any], texts: Sequence[str]) -> dict[str, Any]:
    """Return a section with each KEY=VALUE applied. `tokens.SYMBOL` is one of its tokens."""
    changed = dict(section)
    for text in texts:
        key, mark, value = text.partition("=")
        if not mark or not key.strip():
            raise ConfigError(
                f"{text!r} is not KEY=VALUE", where="--set", remedy="for example coin=WETH"
            )
        stripped = value.strip()
        table, _, symbol = key.strip().partition(".")
        if table == "tokens" and symbol:
            tokens = {**_tokens(changed), symbol: stripped}
            changed[table] = {name: address for name, address in tokens.items() if address}
        elif stripped in ("true", "false"):
            changed[key.strip()] = stripped == "true"
        else:
            changed[key.strip()] = int(stripped) if stripped.isdecimal() else stripped
    return changed


def _tokens(section: Mapping[str, Any]) -> Mapping[str, str]:
    tokens = section.get("tokens")
    return tokens if isinstance(tokens, dict) else {}


async def _check(
    settings: config.Config, spec: VenueSpec, place: str, row: Mapping[str, Any]
) -> tuple[bool, ScanEstimate | None]:
    """Check the venue's contracts; return whether the helper exists, and the cost of the scan.

    Raises:
        ConfigError: an address is not the expected contract.
        UnreachableError: the chain cannot be read.
    """

    async def check(chain: EvmChain) -> tuple[bool, ScanEstimate | None]:
        try:
            venue = await open_venue(spec, chain, keeper=bytes(20))
        except ValueError as error:
            raise ConfigError(
                str(error),
                where=f"{place} on chain {spec.chain}",
                remedy=_address_remedy(str(error), row),
            ) from error
        (helper,) = await outputs(chain, [close_contract.helper_read()], (await chain.head()).ref)
        try:
            scan = await estimate_scan(chain, venue, spec.first_block) if spec.liquidate else None
        except RemoteFault:
            scan = None
        return bool(helper), scan

    await session_of(settings).check_chain_ids([spec.chain])
    return await on_chain(settings, spec.chain, check)


def _address_remedy(error: str, row: Mapping[str, Any]) -> str:
    """Return how to replace the address that an error names."""
    tokens = {f"tokens.{name}": address for name, address in _tokens(row).items()}
    addresses = {key: str(value).lower() for key, value in {**row, **tokens}.items()}
    keys = [key for key, value in addresses.items() if value[:2] == "0x" and value in error.lower()]
    option = f"--set {keys[0]}=0x…" if keys else f"--set KEY=VALUE; the keys are {', '.join(row)}"
    return f"look the address up in the venue's own documentation and give it by {option}"


def _scan_text(scan: ScanEstimate | None) -> str:
    other_ways = "use another endpoint for the first run, or `keeper venue import` a list"
    if scan is None:
        return f"This endpoint answered no log query, which finding borrowers needs: {other_ways}."
    minutes = scan.seconds / 60
    duration = f"{minutes:,.0f} min" if minutes < 120 else f"{minutes / 60:,.0f} hours"
    text = (
        f"Finding all borrowers scans {scan.blocks:,} blocks, {scan.blocks_per_call:,} at a time:"
        f" about {scan.calls:,} RPC calls, and {duration if minutes >= 1 else 'under a minute'}."
    )
    if scan.old_logs_error:
        return (
            f"This endpoint refuses logs at first_block ({scan.old_logs_error}), so it cannot find"
            f" all borrowers: {other_ways}."
        )
    return text + (f" That is slow: {other_ways}." if scan.calls > SLOW_SCAN_CALLS else "")


app.command()(report)
app.command(name="import")(import_borrowers)
app.command(name="export")(export_borrowers)


@app.command()
def new(
    name: Annotated[str, typer.Argument(help="Lower-case Python name, such as my_market.")],
    folder: Annotated[Path, typer.Option(help="The parent directory.")] = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Write a package that adds a kind of venue, with a test that it passes."""
    remedy = "choose another name or --folder"
    with as_config_error(ValueError, OSError, where=str(folder / name), remedy=remedy):
        files = scaffold.write(folder, name)
    if as_json:
        print_json({"files": [str(file) for file in files]})
        return
    print_rows(f"made {folder / name}", [(file.name, file) for file in files])
    console().print("next: install it as its README says, then `keeper venue list` shows it")
