"""`keeper account show | trace | order | fill`: what the certified state says of one account.

    newest final view ─ cut ─▶ logs up to exactly these blocks ─▶ tables, roots as in the cut?
    book ─ prices, ledger, outstanding ──────────────────────────▶ legs, margin, what is in flight
    archive ─────────────────────────────────────────────────────▶ trace: every decision about it

Needs the node's home and its endpoints; a running node is not disturbed. Where a root differs from
the cut, the endpoint does not tell what the keepers agreed on, and the answer says so.
"""

from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.account import trade
from keeper.cli.common.output import (
    Home,
    Index,
    JsonFlag,
    moment,
    print_json,
    print_rows,
    print_table,
)
from keeper.common.legs import Leg
from keeper.common.units import PPM, symbol_text
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.perps import lines
from keeper.contracts.records.positions import LEDGER_STATE, accounts
from keeper.flows.certified_state import CertifiedState, account_id, load_state, open_archive
from keeper.snapshot.decisions import Decision
from keeper.snapshot.summary import margin_facts

app = typer.Typer(no_args_is_help=True, help="Margin accounts in the certified state.")

app.command()(trade.order)
app.command()(trade.fill)

Name = Annotated[str, typer.Argument(help="Account id (32 bytes) or owner address (20), in hex.")]

KINDS = ("collateral", "debt", "perp")


def about(decision: Decision, account: bytes) -> bool:
    """Return whether a decision names an account."""
    return account in decision.fields


def _flight(decision: Decision) -> dict[str, Any]:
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
        "kind": "unsettled" if leg.kind == 2 and not leg.size else KINDS[leg.kind],
        "size": leg.size,
        "quote_uusd": leg.quote,
    }


def _orders(state: CertifiedState, account: bytes) -> list[dict[str, int]]:
    """Return how many orders wait to be filled, by chain."""
    found = [(spec.id, lines(spec, state.tables[spec.id])) for spec in state.spec.chains]
    waiting = {chain: each.get(account, (0, 0)) for chain, each in found}
    return [
        {"chain": chain, "waiting": placed - over}
        for chain, (over, placed) in waiting.items()
        if over < placed
    ]


def _lent(state: CertifiedState, account: bytes) -> list[dict[str, int]]:
    """Return an account's part of the houses that it lends to, and what of it leaves, ppm."""
    houses = decode(state.book.rules.get(LEDGER_STATE, b"")).houses
    return [
        {
            "chain": chain,
            "part_ppm": held.shares * PPM // shares.total,
            "leaving_ppm": held.leaving * PPM // shares.total,
        }
        for chain, shares in sorted(houses.items())
        for held in [shares.lenders.get(account)]
        if held is not None
    ]


@app.command()
def show(name: Name, home: Home = Path(), index: Index = 0, as_json: JsonFlag = False) -> None:
    """Show an account's legs on every chain, its margin, and what is on its way."""
    state = load_state(home)
    account = account_id(state.spec, name, index)
    legs = accounts(state.spec, state.tables, state.book.rules).get(account, ())
    margin = state.margin(legs)
    value: dict[str, Any] = {
        "account": account,
        "view": state.view.header.view,
        "sealed": state.view.seal is not None,
        "certified": not state.differing,
        "legs": [_leg(leg) for leg in legs],
        "orders": _orders(state, account),
        "lent": _lent(state, account),
        "outstanding": [_flight(d) for d in state.book.outstanding if about(d, account)],
    }
    value |= margin_facts(margin)
    if as_json:
        print_json(value)
        return
    rows = [(key, item) for key, item in value.items() if not isinstance(item, list)]
    print_rows("Account", [(key, "0x" + i.hex() if isinstance(i, bytes) else i) for key, i in rows])
    columns = ("chain", "kind", "market", "size", "quote µUSD")
    cells = [
        (r["chain"], r["kind"], r["market"], r["size"], r["quote_uusd"]) for r in value["legs"]
    ]
    print_table(columns, cells, "Legs")
    if value["orders"]:
        print_table(
            ("chain", "orders"), [tuple(r.values()) for r in value["orders"]], "To be filled"
        )
    if value["lent"]:
        parts = [(r["chain"], f"{r['part_ppm'] / 10_000:.4f} %") for r in value["lent"]]
        print_table(("chain", "part of the house"), parts, "Lent: keeper house show")
    flying = [(r["kind"], r["chain"], moment(r["expiry"])) for r in value["outstanding"]]
    print_table(("decision", "chain", "until"), flying, "On the way")


@app.command()
def trace(name: Name, home: Home = Path(), index: Index = 0, as_json: JsonFlag = False) -> None:
    """List every decision about an account that this node holds, oldest first."""
    _, spec, archive = open_archive(home)
    account = account_id(spec, name, index)
    held = archive.newest_book()
    flying = {decision.leaf for decision in held[1].outstanding} if held is not None else set()
    found = [
        {
            "view": view.header.view,
            "sealed": view.seal is not None,
            "on_its_way": decision.leaf in flying,
            **_flight(decision),
            "fields": [list(f) if isinstance(f, tuple) else f for f in decision.fields],
        }
        for view in archive.since(0)
        for decision in view.decisions
        if about(decision, account)
    ]
    if as_json:
        print_json(found)
        return
    columns = ("view", "decision", "chain", "until", "sealed", "on its way")
    cells = [
        (
            r["view"],
            r["kind"],
            r["chain"],
            moment(r["expiry"]),
            r["sealed"],
            r["on_its_way"],
        )
        for r in found
    ]
    print_table(columns, cells, "Decisions")
