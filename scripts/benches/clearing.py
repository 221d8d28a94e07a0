"""Run clearing on many random histories, and count the views until an invariant is violated.

Each history comes from tests/properties/test_clearing_insurance.py: traders hedge, withdraw and
go bankrupt on two chains, liquidity pools run dry, and payments arrive late or never. Totals are
checked after each. `PYTHONPATH=. python scripts/benches/clearing.py VIEWS` runs longer.
"""

import sys
from collections import Counter

from keeper.snapshot.clearing.conservation import imbalances
from scripts.benches._figure import at_least, figure
from tests.properties.test_clearing_insurance import Table
from tests.support.clearing_model import NETWORK

VIEWS = 20_000


def main(views: int = VIEWS) -> None:
    """Print the views simulated and the invariant violations; more views use more seeds."""
    total: Counter[str] = Counter()
    broken, seed = 0, 0
    while total["views"] < views:
        table, seed = Table(seed), seed + 1
        try:
            table.play()
        except AssertionError as fault:
            broken += 1
            sys.stderr.write(f"seed {seed - 1}: {fault}\n")
        tables = {chain: model.table for chain, model in table.env.chains.items()}
        rules = table.env.snapshot.state.rules
        broken += bool(imbalances(NETWORK, tables, rules, table.env.moved))
        total += table.counts
    at_least("clearing.views", total["views"], "views", views)
    at_least("clearing.insured", total["insured"], "payments", views // 1_000)
    figure("clearing.broken", broken, "evenings", "== 0", broken == 0)


if __name__ == "__main__":
    main(*(int(word) for word in sys.argv[1:]))
