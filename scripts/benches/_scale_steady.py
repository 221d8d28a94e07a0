"""Measure liquidations that go on for longer than blocks take to become final.

Awards then end as fast as they are made, their bonds are used again, and the transfers of their
losses are in flight too. Bonds and a view's cost grow in proportion to the time to finality, which
is two minutes here so that the run is short.
"""

from statistics import mean

from scripts.benches._figure import at_least, at_most, figure
from tests.support.clearing_model import USD, B
from tests.support.slow_finality import SlowNetwork

FINAL_S, ACCOUNTS, START_S = 120, 6_000, 10
BOND_USD = 160_000
"""The bond of each of four members. Together they cover about half of the accounts at once."""


def run() -> None:
    """Print the rate, the locked bonds and a view's CPU time in the second finality period."""
    network = SlowNetwork(FINAL_S, pool_usd=1_000_000_000, bond_usd=BOND_USD)
    network.open_longs(ACCOUNTS, ACCOUNTS)
    network.settle_in()
    network.fall()
    for _ in range(START_S + FINAL_S):
        network.step()
    before, costs = network.delivered["Award", B], []
    for _ in range(FINAL_S):
        network.step()
        costs.append(network.derive_s)
    rate = (network.delivered["Award", B] - before) / FINAL_S
    at_least("scale.steady.rate", rate, "liquidations/s", 20)
    awards, state = network.competition.awards, network.snapshot.state
    per_dollar = USD * network.parameters.competition.bond_per_unit
    figure("scale.steady.locked_bonds", sum(award.lock for award in awards) // per_dollar, "USD")
    figure("scale.steady.open_awards", len(awards), "")
    transfers = sum(decision.kind == "Transfer" for decision in state.outstanding)
    figure("scale.steady.transfers_in_flight", transfers, "")
    # The leader derives a view first and the others after it, and both must fit a tick of 1 s.
    at_most("scale.steady.view", 1e3 * mean(costs[-20:]), "ms", 500)
