"""`keeper bridge transfers | forget`: the routing policy's bridge transfers and their states.

A shipment is `open` while in transit, and `warned` once the keeper has reported it as late.
"""

from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import Shipment, ShipmentState
from keeper.cli.common.keeper_api import ask_keeper
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    print_json,
    print_rows,
    print_table,
    print_value,
)
from keeper.common.amounts import format_units
from keeper.common.errors import ConfigError, StoreError, UnreachableError
from keeper.common.storage.store import Store
from keeper.common.units import symbol_text
from keeper.settings import config, network


def shipments(
    home: Home = Path(),
    only_open: Annotated[bool, typer.Option("--open", help="Only transfers in transit.")] = False,
    as_json: JsonFlag = False,
) -> None:
    """List this keeper's own bridge transfers, newest first.

    A "late" transfer is long overdue or inconsistent; `keeper status` shows which. Its bridge is
    not used until the transfer arrives.
    """
    selected = [shipment for shipment in reversed(_read(home)) if shipment.open or not only_open]
    rows = [_shipment_json(shipment) for shipment in selected]
    if as_json:
        print_json(rows)
        return
    if not rows:
        print_rows("", [("shipments", "none")])
        return
    tokens = _decimals(home)
    cells = [
        (
            row["shipment"][:12],
            row["asset"],
            f"{row['origin']} → {row['destination']}",
            _amount(row["amount"], tokens.get((row["origin"], row["asset"]))),
            f"{row['state']}, late" if row["late"] else row["state"],
        )
        for row in rows
    ]
    print_table(("shipment", "asset", "from → to", "amount", "state"), cells, "Shipments")


def forget(
    shipment: Annotated[str, typer.Argument(help="Its id, or the first digits.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Write off a transfer that will never complete, so that its bridge can be used again.

    Stop the keeper first. The amount then no longer counts as in transit or as exposure to its
    verifier. If the funds arrive later, they are used as usual.
    """
    settings = config.load(home.resolve())
    with suppress(UnreachableError):
        ask_keeper(settings, "/livez")
        raise ConfigError(
            "the keeper is running, and would not see the change",
            where=str(settings.home),
            remedy="stop it, write the transfer off, and start it again",
        )
    matching = [
        candidate
        for candidate in _read(home)
        if candidate.id.hex().startswith(shipment.removeprefix("0x"))
    ]
    if len(matching) != 1:
        raise ConfigError(
            f"{len(matching)} shipments start with {shipment!r}",
            where=str(settings.store_file),
            remedy="`keeper bridge transfers` lists them; give more of its digits",
        )
    (selected,) = matching
    if not (selected.open and selected.warned):
        raise ConfigError(
            f"shipment {selected.id.hex()[:12]} is {selected.state.value}, and not late",
            where=str(settings.store_file),
            remedy="only a late transfer that is still in transit can be written off",
        )
    forgotten = replace(selected, state=ShipmentState.FORGOTTEN, why=f"{selected.why}; written off")
    with closing(Store(settings.store_file)) as store:
        ShipmentStore(store).put(forgotten)
    print_value("written off", _shipment_json(forgotten), as_json=as_json)


def _decimals(home: Path) -> dict[tuple[int, str], int]:
    """Return the decimals of each (chain, asset), or nothing if the network file is unreadable."""
    try:
        spec = network.load(config.load(home.resolve()).network_file)
    except ConfigError, OSError:
        return {}
    return {
        (chain.id, symbol_text(token.asset)): token.decimals
        for chain in spec.chains
        for token in chain.tokens
    }


def _amount(units: int, decimals: int | None) -> str:
    return f"{units:,} base units" if decimals is None else format_units(units, decimals)


def _read(home: Path) -> list[Shipment]:
    settings = config.load(home.resolve())
    try:
        with closing(Store(settings.store_file, read_only=True)) as store:
            return ShipmentStore(store).all()
    except StoreError as error:
        raise ConfigError(
            "this home has no recorded transfers",
            where=str(settings.store_file),
            remedy='run the keeper with routing = "routing" in [policies] first',
        ) from error


def _shipment_json(shipment: Shipment) -> dict[str, Any]:
    return {
        "shipment": shipment.id.hex(),
        "asset": symbol_text(shipment.crossing.asset),
        "origin": shipment.crossing.origin,
        "destination": shipment.crossing.destination,
        "amount": shipment.amount,
        "state": shipment.state.value,
        "late": shipment.open and shipment.warned,
        "decided_ms": shipment.decided_ms,
        "left_ms": shipment.left_ms,
        "ended_ms": shipment.ended_ms,
        "why": shipment.why,
    }
