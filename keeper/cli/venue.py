"""`keeper venue`: other people's markets that a node can work on.

list             kinds, and places where their contracts are known to be
add              ask the contracts, then write the section into keeper.toml
new              a package that adds a kind of venue
deploy-helper    create the contract that liquidates and sells in one transaction
"""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import trio
import typer

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import over
from keeper.cli.common.onchain import send
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    console,
    print_json,
    print_rows,
    print_sent,
    print_table,
)
from keeper.common.errors import ConfigError, RemoteFault, UnreachableError
from keeper.common.files import read_text
from keeper.common.units import ChainId
from keeper.settings import config, keys
from keeper.settings.home import write_settings
from keeper.settings.template import value_text
from keeper.transactions.accounts import sender_of_lane
from keeper.transactions.batch_sender import BatchCall
from keeper.transactions.request import SenderRole
from keeper.venues import close_contract, deployments, scaffold
from keeper.venues.kinds import kind_of, names
from keeper.venues.port import outputs
from keeper.venues.settings import VenueSpec, open_venue, venues_of

app = typer.Typer(
    no_args_is_help=True,
    help="Other people's markets that a node can work on.",
    context_settings={"help_option_names": ["-h", "--help"]},
)


@app.command(name="list")
def list_venues(as_json: JsonFlag = False) -> None:
    """List kinds of venues, and deployments that `add` knows."""
    known = deployments.known()
    about = {name: _about(name) for name in names()}
    if as_json:
        print_json({"as_of": deployments.table()["as_of"], "kinds": about, "places": known})
        return
    print_table(("kind", "what"), list(about.items()))
    rows = [(name, row["chain"]) for name, row in known.items()]
    print_table(("place", "chain"), rows, f"known on {deployments.table()['as_of']}")
    console().print("next: keeper venue add KIND@PLACE --home HOME")


def _about(name: str) -> str:
    """Return what a kind is, or why its package cannot be used."""
    try:
        return kind_of(name).about
    except ValueError as error:
        return str(error)


@app.command()
def add(
    place: Annotated[str, typer.Argument(help="KIND@PLACE, such as aave_v3@base.")],
    home: Home = Path(),
    name: Annotated[str, typer.Option(help="Of the section; made of the place if left out.")] = "",
    setting: Annotated[
        list[str] | None,
        typer.Option("--set", help="KEY=VALUE instead of the known value; KEY= leaves it out."),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Write a known deployment into keeper.toml, once its contracts have answered."""
    settings = config.load(home.resolve())
    file = settings.home / "keeper.toml"
    changed = deployments.section_of(place) | _changes(setting or ())
    row = {key: value for key, value in changed.items() if value != ""}
    if not name:
        name = place.partition("@")[2]
        there = settings.venues.get(name, {}).get("kind", row["kind"])
        name = name if there == row["kind"] else deployments.other_name(place)
    if not name.replace("_", "").replace("-", "").isalnum() or not name.isascii():
        raise ConfigError(
            f"{name!r} cannot name a section", where="--name", remedy="letters, digits, - and _"
        )
    if settings.venues.get(name, {}).get("liquidate") is False and not setting:
        _start_liquidating(file, name)
        if as_json:
            print_json({"section": name, **settings.venues[name], "liquidate": True})
        else:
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
            f"this node has no endpoint of chain {spec.chain}, where {place} is; it has {known}",
            where=str(file),
            remedy=f'add [chains.{spec.chain}] with rpc = ["https://…"]',
        )
    helper = _answers(settings, spec, place)
    lines = [f"{key} = {value_text(value)}" for key, value in row.items()]
    text = read_text(file).rstrip()
    write_settings(file, "\n".join((text, "", f"[venues.{name}]", *lines, "")))
    if as_json:
        print_json({"section": name, "helper": helper, **row})
        return
    print_rows(f"wrote [venues.{name}] into {file}", row.items())
    if not helper and settings.node.mode == "live":
        console().print(close_contract.MISSING)
    console().print(f"next: keeper run --home {home}", markup=False)


def _start_liquidating(file: Path, name: str) -> None:
    """Remove `liquidate = false` from a section that `keeper guard add` wrote."""
    setting = rf"(^\[venues\.{re.escape(name)}\]\s*\n(?:(?!\[).*\n)*?)\s*liquidate\s*=.*\n?"
    text, count = re.subn(setting, r"\1", read_text(file), count=1, flags=re.MULTILINE)
    if not count:
        raise ConfigError(
            f"[venues.{name}] has liquidate = false", where=str(file), remedy="remove that setting"
        )
    write_settings(file, text)


def _changes(texts: Sequence[str]) -> dict[str, Any]:
    changes: dict[str, Any] = {}
    for text in texts:
        key, mark, value = text.partition("=")
        if not mark or not key.strip():
            raise ConfigError(f"{text!r} is no KEY=VALUE", where="--set", remedy="coin=WETH")
        plain = value.strip()
        changes[key.strip()] = int(plain) if plain.isdecimal() else plain
    return changes


def _answers(settings: config.Config, spec: VenueSpec, place: str) -> bool:
    """Return whether the helper is there too, after the venue's contracts answered as they should.

    Raises:
        ConfigError: one is something else.
        UnreachableError: the chain cannot be asked.
    """

    async def ask(chain: EvmChain) -> bool:
        found = int(await chain.endpoints.call("eth_chainId", ()), 16)
        if found != spec.chain:
            raise ConfigError(
                f"the endpoint of chain {spec.chain} answers for chain {found}",
                where=f"[chains.{spec.chain}]",
                remedy="correct its rpc",
            )
        try:
            await open_venue(spec, chain, bytes(20))
        except ValueError as error:
            raise ConfigError(
                str(error),
                where=f"{place} on chain {spec.chain}",
                remedy="look the address up in the venue's own documentation and give it by --set",
            ) from error
        (version,) = await outputs(chain, [close_contract.helper_read()], (await chain.head()).ref)
        return bool(version)

    there: bool = _over(settings, spec.chain, ask)
    return there


def _over(
    settings: config.Config, chain: ChainId, ask: Callable[[EvmChain], Awaitable[Any]]
) -> Any:
    """Return what a question to one of the home's chains answers.

    Raises:
        UnreachableError: no endpoint answers.
    """
    try:
        return trio.run(over, settings.endpoints[chain], chain, ask)
    except RemoteFault as fault:
        raise UnreachableError(
            f"chain {chain} cannot be asked: {fault}",
            where=f"[chains.{chain}] of {settings.home / 'keeper.toml'}",
            remedy="is its rpc right? `keeper doctor` tries every endpoint",
        ) from fault


@app.command(name="deploy-helper")
def deploy_helper(
    chain: Annotated[int, typer.Option(help="Where; it costs about 0.9 million gas, once.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Create the contract that liquidates and sells in one transaction; it belongs to nobody."""
    settings = config.load(home.resolve())
    where = ChainId(chain)
    if where not in settings.endpoints:
        raise ConfigError(
            f"this node has no endpoint of chain {chain}",
            where=str(settings.home / "keeper.toml"),
            remedy=f"one of {', '.join(map(str, settings.endpoints))}",
        )
    address = "0x" + close_contract.helper_address().hex()
    state = _over(settings, where, _helper_state)
    sent: list[str] = []
    if not state["there"]:
        if not state["deployer"]:
            raise ConfigError(
                f"chain {chain} lacks the deployer through which contracts get one address",
                where="0x" + close_contract.DEPLOYER.hex(),
                remedy="github.com/Arachnid/deterministic-deployment-proxy says how to create it",
            )
        payer = sender_of_lane(keys.of(settings), SenderRole.URGENT)
        call = close_contract.deploy(where)
        order = BatchCall(call.to, call.data, gas=close_contract.DEPLOY_GAS)
        sent = send(settings, where, payer, [order])
    if as_json:
        print_json({"helper": address, "chain": chain, "transactions": sent})
        return
    if sent:
        print_sent(sent, f"created {address} on chain {chain}")
    else:
        console().print(f"{address} is on chain {chain} already: it serves everybody")


async def _helper_state(chain: EvmChain) -> Mapping[str, bool]:
    """Return whether the helper, and what creates it, are on a chain."""
    ask = partial(chain.endpoints.call, "eth_getCode")
    found = {}
    for name, address in (
        ("there", close_contract.helper_address()),
        ("deployer", close_contract.DEPLOYER),
    ):
        found[name] = len(await ask(("0x" + address.hex(), "latest"))) > 2
    return found


@app.command()
def new(
    name: Annotated[str, typer.Argument(help="Lower-case Python name, such as my_market.")],
    folder: Annotated[Path, typer.Option(help="Where to make it.")] = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Write a package that adds a kind of venue, with a test that it passes."""
    try:
        files = scaffold.write(folder, name)
    except (ValueError, OSError) as error:
        raise ConfigError(
            str(error), where=str(folder / name), remedy="another name, or another --folder"
        ) from error
    if as_json:
        print_json({"files": [str(file) for file in files]})
        return
    print_rows(f"made {folder / name}", [(file.name, file) for file in files])
    console().print(f"next: pip install -e {folder / name}, then `keeper venue list` shows it")
