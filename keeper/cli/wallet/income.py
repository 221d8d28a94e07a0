"""`keeper wallet income`: show or export the income ledger."""

import sys
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from keeper.cli.common.output import Home, JsonFlag, print_json, print_table
from keeper.common.amounts import truncated_dollars
from keeper.common.chains.facts import GWEI
from keeper.common.errors import ConfigError
from keeper.common.formatting import chain_name, gas
from keeper.common.storage.store import Store
from keeper.settings import config

if TYPE_CHECKING:
    from keeper.node.income.ledger import IncomeTotal


def income(
    csv: Annotated[
        Path | None, typer.Option(help="Write every entry to this new file, or with - to stdout.")
    ] = None,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show the income and the costs of each policy since the keeper was set up."""
    from keeper.node.income.export import write_csv  # these load the policies' runtime
    from keeper.node.income.ledger import IncomeLedger

    path = config.load(home.expanduser().resolve()).store_file
    with closing(Store(path, read_only=True) if path.exists() else Store(":memory:")) as store:
        ledger = IncomeLedger(store)
        with store.reading():  # a running keeper may book meanwhile
            if csv == Path("-"):
                write_csv(ledger, sys.stdout)
                return
            if csv is not None:
                try:
                    with csv.expanduser().open("x", encoding="utf-8", newline="") as file:
                        write_csv(ledger, file)
                except OSError as error:
                    cause = f"cannot create the file: {error.strerror}"
                    raise ConfigError(cause, where=str(csv), remedy="name another") from error
            _print(ledger.totals(), as_json=as_json)


def _print(totals: list[IncomeTotal], *, as_json: bool) -> None:
    counts, uusd, unpriced = Counter[tuple[str, str]](), Counter[tuple[str, str]](), Counter[int]()
    for total in sorted(totals, key=lambda total: (not total.policy, total.policy, -total.uusd)):
        counts[total.policy, total.kind] += total.count
        uusd[total.policy, total.kind] += total.uusd
        if not total.is_priced:
            unpriced[total.chain] -= total.gwei * GWEI
    if as_json:
        sums = [
            {"policy": policy, "kind": kind, "count": counts[policy, kind], "uusd": amount}
            for (policy, kind), amount in uusd.items()
        ]
        costs = {str(chain): wei for chain, wei in unpriced.items()}
        print_json({"net_uusd": uusd.total(), "totals": sums, "unpriced_costs_wei": costs})
        return
    rows = [
        (policy or "none", kind, f"{counts[policy, kind]:,}", truncated_dollars(amount))
        for (policy, kind), amount in uusd.items()
    ]
    net = "all", "net", "", truncated_dollars(uusd.total())
    print_table(("policy", "kind", "count", "amount"), [*rows, net])
    for chain, wei in unpriced.items():
        typer.echo(f"Costs of {gas(wei, chain)} on {chain_name(chain)} have no price in dollars.")
