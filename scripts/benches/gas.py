"""Measure the gas of the committed bytecode under Osaka's and Amsterdam's prices.

`--docs` rewrites the tables in docs/reference/gas.md. The goals apply under Osaka. The baseline for
the seal is k-of-n ECDSA.
"""

import sys

from tests.support.committee_gas import gas_figures
from tests.support.contract_gas import deployment_gas, measure, measure_amsterdam, write_docs
from tests.support.figures import at_least, at_most, figure


def main() -> bool:
    """Print one figure per row and the ratios to the peer; return whether every goal is met."""
    rows = measure()
    good = [
        figure(row.name, row.gas, "gas")
        if row.limit is None
        else at_most(row.name, row.gas, "gas", row.limit)
        for row in rows
    ]
    gas = {row.name: row.gas for row in rows}
    few, many = (
        gas["Awards.execute: winner, under a stored root, n = 4"],
        gas["Awards.execute: winner, under a stored root, n = 31"],
    )
    good.append(at_most("winner at n = 31 over n = 4", many / few, "ratio", 1.001))
    seal = gas["seal, exec: with the epoch's key and expiry"]
    for name, minimum in (("3-of-4", 2.0), ("11-of-16", 6.0), ("21-of-31", 10.0)):
        ratio = gas[f"{name} ECDSA votes, exec"] / seal
        good.append(at_least(f"{name} ECDSA votes over the seal", ratio, "ratio", minimum))
    for name, (value, limit) in gas_figures().items():
        if limit is None:
            good.append(figure(name, value, "gas"))
        else:
            good.append(at_most(name, value, "gas", limit))
    amsterdam, created = measure_amsterdam(), deployment_gas()
    good += [figure(f"Amsterdam: {row.name}", row.gas, "gas") for row in amsterdam if row.gas]
    good += [figure(f"Amsterdam: deploy {name}", gas[1], "gas") for name, gas in created.items()]
    if "--docs" in sys.argv:
        write_docs(rows, amsterdam, created)
    return all(good)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
