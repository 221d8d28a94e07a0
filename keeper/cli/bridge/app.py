"""`keeper bridge`: add a built-in bridge, list the routes with their state, and test one."""

from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.bridges import known
from keeper.bridges.port import Bridge
from keeper.bridges.quotes import RouteQuote, amount_text, check_routes
from keeper.bridges.reader import ChainFaults, causes_of, read_heads, read_terms
from keeper.bridges.settings import bridges_of
from keeper.cli.bridge import shipments
from keeper.cli.bridge.transfer import configured_routes, send_test_transfer
from keeper.cli.bridge.trust import settle_trust, trust_advice
from keeper.cli.common import reload
from keeper.cli.common.amounts import chain_of
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.options import percent_option
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_table
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId, symbol_text
from keeper.settings import config
from keeper.settings.editing import change_settings
from keeper.transactions.ledger import stored_gas_estimates
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.addresses import account_addresses

app = typer.Typer(no_args_is_help=True, help="Add, check and test bridges for the guard's funds.")


@app.command()
@asynchronous
async def add(
    kind: Annotated[str, typer.Argument(help="cctp or across.")] = "cctp",
    asset: Annotated[str, typer.Option(help="USDC; Across also carries USDT and WETH.")] = "USDC",
    chain: Annotated[
        list[str] | None,
        typer.Option(
            help="A chain to connect, by ID or name; repeatable. Default: all configured chains."
        ),
    ] = None,
    fee_ppm: Annotated[
        int | None, percent_option("The fee ceiling, as 0.1% or in ppm of the amount.")
    ] = None,
    service: Annotated[str, typer.Option(help="Another URL for the bridge's HTTP API.")] = "",
    api_key: Annotated[str, typer.Option(help="Across's API key, for fee quotes.")] = "",
    integrator_id: Annotated[str, typer.Option(help="Across's integrator ID, as 0x00ab.")] = "",
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Write a built-in bridge into keeper.toml, after checking its contracts on each chain.

    Repeating the command adds new chains and changes only the options that are given.
    """
    settings = config.load(home.expanduser().resolve())
    path, kind, asset = settings.home / "keeper.toml", kind.strip().lower(), asset.strip().upper()
    chosen = [chain_of(text, settings.endpoints, "--chain") for text in chain or ()]
    joined = _supported_chains(kind, asset, chosen, list(settings.endpoints))
    name, section = known.section_name(kind, asset, joined), known.section(kind, asset, joined)
    existing = settings.bridges.get(name, {})
    overrides = {"fee_ppm": fee_ppm, "service": service, "api_key": api_key}
    overrides["integrator_id"] = integrator_id
    section |= (
        existing
        | {key: value for key, value in overrides.items() if value not in (None, "")}
        | {"chains": section["chains"] | existing.get("chains", {})}
    )
    unused_committee_id = bytes(32)  # these checks do not need the committee's id
    # This call validates all sections.
    bridges_of(settings.bridges | {name: section}, unused_committee_id, str(path))
    (bridge,) = bridges_of({name: section}, unused_committee_id, str(path))
    await _check_contracts(settings, bridge)
    change_settings(settings.home, {"bridges": {name: section}})
    needed = settle_trust(settings, bridge, may_ask=not as_json)
    outcome = reload.apply(settings)
    if as_json:
        chains = [int(chain_id) for chain_id in section["chains"]]
        written = {"section": name, "chains": chains, "restart_needed": outcome == reload.RESTART}
        print_json(written | ({} if needed is None else {"needs_max_security": needed}))
        return
    chain_names = ", ".join(
        known.chain_name(ChainId(int(chain_id))) for chain_id in section["chains"]
    )
    console().print(
        f"Wrote [bridges.{name}] for {chain_names}, with addresses as of {known.table()['as_of']}."
        f" {outcome} `keeper bridge list` checks each route.",
        markup=False,
    )
    if needed is not None:
        console().print(trust_advice(settings, bridge), markup=False)


def _supported_chains(
    kind: str, asset: str, chosen: list[ChainId], configured: list[ChainId]
) -> list[ChainId]:
    if asset not in known.ASSETS.get(kind, ()):
        offered = "; ".join(f"{name} for {', '.join(row)}" for name, row in known.ASSETS.items())
        raise ConfigError(
            f"no bridge {kind!r} is built in for {asset!r}",
            where="keeper bridge add",
            remedy=f"built in are {offered}. docs/how-to/configure-bridges.md describes others",
        )
    supported = known.supported(kind, asset, set(chosen or configured))
    if len(supported) < max(2, len(set(chosen))):
        built_in = known.supported(kind, asset, known.chain_ids().values())
        raise ConfigError(
            f"{kind} connects two or more of {', '.join(map(known.chain_name, built_in))}"
            f" for {asset}, but the chains here are"
            f" {', '.join(map(known.chain_name, chosen or configured))}",
            where="--chain" if chosen else "keeper.toml",
            remedy='add a section [chains.ID] with rpc = ["https://…"], or choose other chains',
        )
    return supported


async def _check_contracts(settings: config.Config, bridge: Bridge) -> None:
    routes = [
        (bridge, crossing)
        for crossing in bridge.crossings()
        if {crossing.origin, crossing.destination} <= set(settings.endpoints)
    ]

    session = session_of(settings)
    clients = session.chains(crossing.origin for _, crossing in routes)
    faults: ChainFaults = {}

    async def read() -> Any:
        return await read_terms(clients, routes, await read_heads(clients, faults), faults)

    # `terms` are a route's fees and limits, and `terms.fault` is the reason why it is unusable.
    for (_, crossing), terms in zip(routes, await session.step(read), strict=True):
        if terms is None or terms.fault:
            raise ConfigError(
                terms.fault if terms else f"an RPC endpoint does not answer: {causes_of(faults)}",
                where=f"{bridge.name} from {known.chain_name(crossing.origin)} to"
                f" {known.chain_name(crossing.destination)}",
                remedy="nothing was written; `keeper doctor` checks the endpoints",
            )


@app.command(name="list")
@asynchronous
async def list_(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Check every route for the guard account: its fee, limit and time, or why it is unusable."""
    settings = config.load(home.expanduser().resolve())
    routes, rows = configured_routes(settings), []
    if routes:
        account = account_addresses(settings)[SenderRole.SETTLEMENT]
        requests = [(bridge, crossing, 0) for _, bridge, crossing in routes]
        gas = stored_gas_estimates(settings.store_file)
        session = session_of(settings)
        quotes = await session.step(
            lambda: check_routes(session.chains(), requests, account, estimates=gas)
        )
        rows = [_route_json(route[0], quote) for route, quote in zip(routes, quotes, strict=True)]
    if as_json:
        print_json(rows)
    elif rows:
        columns = ("bridge", "from", "to", "balance", "fee", "time", "state")
        print_table(columns, [_cells(row) for row in rows], "Routes")
    else:
        console().print("No bridge is configured. `keeper bridge add` adds CCTP for USDC.")


def _route_json(name: str, quote: RouteQuote) -> dict[str, Any]:
    return {
        "bridge": name,
        "asset": symbol_text(quote.crossing.asset),
        "from": quote.crossing.origin,
        "to": quote.crossing.destination,
        "usable": not quote.reason,
        "reason": quote.reason,
        "warning": quote.warning,
        "decimals": quote.decimals,
        "balance": quote.balance,
        "min_amount": quote.min_amount,
        "capacity": quote.capacity,
        "fee_fixed": quote.terms.fee_fixed,
        "fee_ppm": quote.terms.fee_ppm,
        "seconds": quote.seconds,
    }


def _cells(row: dict[str, Any]) -> tuple[str, ...]:
    leading_cells = (row["bridge"], known.chain_name(row["from"]), known.chain_name(row["to"]))
    balance = f"{amount_text(row['balance'], row['decimals'])} {row['asset']}"
    if row["reason"]:
        return (
            *leading_cells,
            balance if row["decimals"] else "",
            "",
            "",
            f"unusable: {row['reason']}",
        )
    fixed = f" + {amount_text(row['fee_fixed'], row['decimals'])}" if row["fee_fixed"] else ""
    state = f"usable, but {row['warning']}" if row["warning"] else "usable"
    return (
        *leading_cells,
        balance,
        f"{row['fee_ppm'] / 10_000:g} %{fixed}",
        f"{row['seconds']} s",
        state,
    )


app.command(name="test")(send_test_transfer)


app.command("transfers")(shipments.shipments)
app.command("forget")(shipments.forget)
