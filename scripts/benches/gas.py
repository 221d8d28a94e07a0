"""Measure the gas of the committed bytecode under Osaka's and Amsterdam's prices.

`--docs` rewrites the tables in docs/reference/gas.md. The goals apply under Osaka. The baseline for
the seal is k-of-n ECDSA.
"""

import sys

from tests.support.figures import at_least, at_most, exit_by_goals, figure
from tests.support.gas.committee_gas import gas_figures
from tests.support.gas.contract_gas import deployment_gas, measure, measure_amsterdam, write_docs


def main() -> None:
    """Print one figure per row and the ratios to the peer."""
    rows = measure()
    limited = {row.name: (row.gas, row.limit) for row in rows} | gas_figures()
    for name, (value, limit) in limited.items():
        if limit is None:
            figure(name, value, "gas")
        else:
            at_most(name, value, "gas", limit)
    gas = {row.name: row.gas for row in rows}
    few, many = (
        gas["Awards.execute: winner, under a stored root, n = 4"],
        gas["Awards.execute: winner, under a stored root, n = 31"],
    )
    at_most("winner at n = 31 over n = 4", many / few, "ratio", 1.001)
    seal = gas["seal, exec: with the epoch's key and expiry"]
    for name, minimum in (("3-of-4", 2.0), ("11-of-16", 6.0), ("21-of-31", 10.0)):
        ratio = gas[f"{name} ECDSA votes, exec"] / seal
        at_least(f"{name} ECDSA votes over the seal", ratio, "ratio", minimum)
    amsterdam, created = measure_amsterdam(), deployment_gas()
    for row in amsterdam:
        if row.gas:
            figure(f"Amsterdam: {row.name}", row.gas, "gas")
    for name, (_, used) in created.items():
        figure(f"Amsterdam: deploy {name}", used, "gas")
    if "--docs" in sys.argv:
        write_docs(rows, amsterdam, created)


if __name__ == "__main__":
    main()
    exit_by_goals()
