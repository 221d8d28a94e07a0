"""`keeper trade account`: trade with a margin account, and show its state.

With `--network`, `show` prints the account's statement. With a keeper's home, it
shows the certified state; `certified` is false if an endpoint's logs do not give the hash of
contract state that the committee agreed on for that chain (`differing` lists such chains).
`trace` lists the keepers' decisions from the home's archive.

Here a leg is one collateral balance, debt or position of an account. The margin `requirement` is
the maintenance margin after offsets between venues. An `outstanding` decision is sealed, but has
neither been executed nor expired.
"""

from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.onchain import read_secret
from keeper.cli.common.output import (
    Home,
    Index,
    JsonFlag,
    format_expiry,
    print_json,
    print_rows,
    print_table,
)
from keeper.cli.common.trader import Api, KeyFile, Network, Rpc, named_network, open_client
from keeper.cli.trade.account import trade
from keeper.cli.trade.account.exit import exit_
from keeper.cli.trade.account.state_text import print_coin_payments, print_history, print_state
from keeper.common.amounts import dollars, dollars_down, format_units
from keeper.common.errors import ConfigError
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol_text
from keeper.contracts.records.perps import order_queues
from keeper.contracts.records.positions import ledger_in
from keeper.flows.certified_state import CertifiedState, account_id, load_state, open_archive
from keeper.margin.cover import cover_text
from keeper.settings.keys import address_of
from keeper.snapshot.decisions import Decision
from keeper.snapshot.queries.account_basis import coin_payments
from keeper.snapshot.queries.summary import margin_facts
from keeper.trader.history.fills import DEFAULT_ENTRIES, MAX_ENTRIES

app = typer.Typer(no_args_is_help=True, help="Deposit, trade and withdraw with a margin account.")

for command in (
    trade.deposit,
    trade.credit,
    trade.order,
    trade.triggers,
    trade.fill,
    trade.withdraw,
):
    app.command()(command)
app.command("exit")(exit_)

Name = Annotated[str, typer.Argument(help="Account id (32 bytes) or owner address (20), in hex.")]

LEG_KIND_NAMES = ("collateral", "debt", "perp")


def refers_to(decision: Decision, account: bytes) -> bool:
    """Return whether a decision refers to an account."""
    return account in decision.fields


def _decision_row(decision: Decision) -> dict[str, Any]:
    return {
        "kind": decision.kind,
        "chain": decision.chain,
        "leaf": decision.leaf,
        "expiry": decision.expiry,
    }


def _leg(leg: Leg) -> dict[str, Any]:
    return {
        "chain": leg.chain,
        "venue": leg.venue,
        "market": symbol_text(leg.market),
        # A perpetual leg without a size is a realised profit or loss that is not settled yet.
        "kind": "unsettled"
        if leg.kind == LegKind.PERP and not leg.size
        else LEG_KIND_NAMES[leg.kind],
        "size": leg.size,
        "quote_uusd": leg.quote,
    }


def _quote(leg: Leg) -> str:
    """Return a leg's dollar balance. Collateral has none, which does not make it worthless."""
    return "" if leg.kind == LegKind.COLLATERAL and not leg.quote else dollars(leg.quote)


def _size(state: CertifiedState, leg: Leg) -> str:
    table = state.parameters.margin
    instrument = (table.market_of if leg.kind == LegKind.PERP else table.asset_of).get(leg.market)
    return (
        f"{leg.size:,} base units"
        if instrument is None
        else format_units(leg.size, instrument.decimals)
    )


def _orders(state: CertifiedState, account: bytes) -> list[dict[str, int]]:
    """Return how many orders wait to be filled, by chain."""
    queues_by_chain = [
        (spec.id, order_queues(spec, state.tables[spec.id])) for spec in state.spec.chains
    ]
    counts = {chain: queues.get(account, (0, 0)) for chain, queues in queues_by_chain}
    return [
        {"chain": chain, "waiting": placed - processed}
        for chain, (processed, placed) in counts.items()
        if processed < placed
    ]


def _pool_shares(state: CertifiedState, account: bytes) -> list[dict[str, int]]:
    """Return an account's share of each liquidity pool and the part being withdrawn, in ppm."""
    pools = ledger_in(state.agreed.rules).pool_shares
    return [
        {
            "chain": chain,
            "part_ppm": lender.shares * PPM // shares.total,
            "leaving_ppm": shares.leaving_shares(shares.committed)[account] * PPM // shares.total,
        }
        for chain, shares in sorted(pools.items())
        for lender in [shares.lenders.get(account)]
        if lender is not None
    ]


@app.command()
def show(
    context: typer.Context,
    name: Annotated[
        str | None, typer.Argument(help="The owner's address; with a home, also an account id.")
    ] = None,
    network: Network = None,
    key: KeyFile = None,
    rpc: Rpc = None,
    api: Api = None,
    home: Home = Path(),
    index: Index = 0,
    entries: Annotated[
        int,
        typer.Option(
            "--history",
            min=0,
            max=MAX_ENTRIES,
            help="Fills and liquidations to list, with --network.",
        ),
    ] = DEFAULT_ENTRIES,
    as_json: JsonFlag = False,
) -> None:
    """Show an account's balances, positions, stops, health, liquidation prices and history."""
    name = name or ""
    if not name and key is None:
        raise ConfigError("no account is named", remedy="give the owner's address, or --key FILE")
    network = named_network(context, network)
    if network is None:
        owner = "0x" + address_of(read_secret(key)).hex() if key and not name else name
        _show_certified(owner, home, index, as_json)
        return
    client = open_client(network, home, rpc, key, address=name, api=api, index=index)
    state, history = client.show(), client.history(entries)
    if as_json:
        print_json(state.json() | {"history": asdict(history)})
    else:
        print_state(state)
        _print_places(state.json())
        print_history(history)


def _print_places(value: Mapping[str, Any]) -> None:
    """Print the places of an `AccountCover`."""
    covers = {pool["chain"]: cover_text(pool["cover_ppm"]) for pool in value.get("pools", ())}
    cells = [
        (
            at["chain"],
            at["market"],
            covers.get(at["chain"], "-"),
            f"{at['place']} of {at['positions']}" if at["on_larger_side"] else "not on larger side",
            dollars(at["ahead_uusd"]) if at["on_larger_side"] else "-",
        )
        for at in value.get("deleveraging", ())
    ]
    if cells:
        columns = "chain", "market", "pool's cover", "your place", "ahead of you"
        print_table(columns, cells, "Deleveraging, which begins below a cover of 1")


def _show_certified(name: str, home: Path, index: int, as_json: bool) -> None:
    state = load_state(home)
    account = account_id(state.spec, name, index)
    legs = state.legs(account)
    margin = state.margin(legs)
    payments = list(coin_payments(state.spec, state.agreed.rules, account))
    value: dict[str, Any] = {
        "account": account,
        "view": state.view.header.view,
        "sealed": state.view.seal is not None,
        "certified": not state.differing,
        "age_s": state.age_s,
        "stale": bool(state.staleness_warning),
        "legs": [_leg(leg) for leg in legs],
        "orders": _orders(state, account),
        "lent": _pool_shares(state, account),
        "coin_payments": [payment.json() for payment in payments],
        "outstanding": [
            _decision_row(d) for d in state.agreed.outstanding if refers_to(d, account)
        ],
    }
    if margin is not None:
        value |= margin_facts(state.engine(), legs, margin)
        value |= state.cover_of(account) or {}
    if as_json:
        print_json(value)
        return
    rows = [("account", "0x" + account.hex()), ("view", value["view"])]
    rows += [("warning", state.staleness_warning)] if value["stale"] else []
    rows += [(key, "yes" if value[key] else "no") for key in ("sealed", "certified")]
    if margin is not None:
        health = format_units(margin.health_ppm // 100, 4) if margin.requirement else "-"
        healthy = "yes" if margin.healthy else "no"
        rows += [
            ("equity", dollars_down(margin.equity)),
            ("initial margin", dollars(margin.imr)),
            ("maintenance margin", dollars(margin.mmr)),
            ("margin requirement", dollars(margin.requirement)),
            ("free collateral", dollars_down(value["free_collateral_uusd"])),
            ("health (liquidation below 1)", health),
            ("healthy", f"unknown ({healthy} at that view)" if value["stale"] else healthy),
        ]
    rows += [("warning", text) for text in value.get("warnings", ())]
    print_rows("Account", rows)
    columns = ("chain", "kind", "market", "size", "quote")
    cells = [
        (r["chain"], r["kind"], r["market"], _size(state, leg), _quote(leg))
        for r, leg in zip(value["legs"], legs, strict=True)
    ]
    print_table(columns, cells, "Legs")
    _print_places(value)
    if value["orders"]:
        print_table(
            ("chain", "orders"), [tuple(r.values()) for r in value["orders"]], "To be filled"
        )
    if value["lent"]:
        parts = [(r["chain"], f"{r['part_ppm'] / 10_000:.4f} %") for r in value["lent"]]
        print_table(
            ("chain", "share of the pool"), parts, "Liquidity pools: keeper trade pool show"
        )
    pending = [(r["kind"], r["chain"], format_expiry(r["expiry"])) for r in value["outstanding"]]
    print_table(("decision", "chain", "until"), pending, "Pending decisions")
    print_coin_payments(payments)


@app.command()
def trace(name: Name, home: Home = Path(), index: Index = 0, as_json: JsonFlag = False) -> None:
    """List this keeper's archived decisions about an account, oldest first."""
    _, spec, archive = open_archive(home)
    account = account_id(spec, name, index)
    newest = archive.newest_state()
    pending = {decision.leaf for decision in newest[1].outstanding} if newest is not None else set()
    rows = [
        {
            "view": view.header.view,
            "sealed": view.seal is not None,
            "on_its_way": decision.leaf in pending,
            **_decision_row(decision),
            "fields": [list(f) if isinstance(f, tuple) else f for f in decision.fields],
        }
        for view in archive.since(0)
        for decision in view.decisions
        if refers_to(decision, account)
    ]
    if as_json:
        print_json(rows)
        return
    columns = ("view", "decision", "chain", "until", "sealed", "pending")
    cells = [
        (
            r["view"],
            r["kind"],
            r["chain"],
            format_expiry(r["expiry"]),
            r["sealed"],
            r["on_its_way"],
        )
        for r in rows
    ]
    print_table(columns, cells, "Decisions")
