"""Measure how fast four keepers work off a backlog when blocks are final after 16 minutes.

The real rules, policy and bidder run with the set "main" on model chains with blocks of 1 s, in
simulated time.
"""

from statistics import median

from tests.support.figures import at_least, at_most, figure
from tests.support.models.clearing import USD, A, B, trader
from tests.support.models.slow_finality import SlowNetwork, main_parameters, planned_parameters

FINAL_S = 960
PLANNED_RATE = 30
GOALS = {"credits": 4_480, "withdrawals": 5_120}
"""Ten times what release 0.2.0 served in a finality period."""
REQUESTS = 6_000
"""Requests of each kind: more than the goal, and fewer than the 9,360 that a queue holds."""


def _network(pool_usd: int) -> SlowNetwork:
    parameters = main_parameters(FINAL_S)
    return SlowNetwork(FINAL_S, pool_usd=pool_usd, parameters=parameters)


def _fall(network: SlowNetwork, accounts: int, unhealthy: int, most_s: int) -> list[int]:
    """Return the seconds from a fall of 12 % to each account's liquidation, in ascending order."""
    waiting = network.open_longs(accounts, unhealthy)
    network.settle_in()
    network.fall()
    network.step()
    start, quiet = network.now, 0
    while waiting - network.liquidated.keys() and network.now - start < most_s:
        quiet = 0 if network.is_busy else quiet + 1
        # While every keeper waits for final blocks, time passes in larger steps.
        since_final = (network.now - start) % FINAL_S
        network.step(min(120, FINAL_S - since_final) if quiet > 12 and since_final > 20 else 1)
    return sorted(at - start for at in network.liquidated.values())


def last_liquidation() -> None:
    """Print the time until the last of 573 unhealthy accounts among 2,000 is liquidated."""
    name, pool_usd = "scale.backlog.last_of_573", 100_000_000
    times = _fall(_network(pool_usd), 2_000, 573, 9_000)
    assert len(times) == 573, "some accounts were not liquidated"
    figure(f"{name}.pool", pool_usd, "USD")
    at_most(name, times[-1], "s", 65)


def _burst(name: str, pool_usd: int, planned_rate: int, goal: int) -> SlowNetwork:
    parameters = planned_parameters(FINAL_S, pool_usd, planned_rate)
    network = SlowNetwork(FINAL_S, pool_usd=pool_usd, parameters=parameters)
    times = _fall(network, 5_000, 5_000, FINAL_S)
    at_least(name, len(times) / times[-1] if len(times) == 5_000 else 0, "liquidations/s", goal)
    return network


def burst_rate() -> None:
    """Print the liquidations a second with 5,000 unhealthy accounts, and a view's cost after it.

    All are liquidated before the first award is final. _scale_steady.py goes on beyond that.
    One plan has no `liquidations_per_s`, and one asks for `PLANNED_RATE`.
    """
    name, pool_usd = "scale.backlog.burst", 1_000_000_000
    figure(f"{name}.pool", pool_usd, "USD")
    _burst(f"{name}.planned", pool_usd, PLANNED_RATE, goal=PLANNED_RATE)
    network = _burst(name, pool_usd, 0, goal=20)
    awards, costs = network.competition.awards, []
    per_dollar = USD * network.parameters.competition.bond_per_unit
    figure(f"{name}.locked_bonds", sum(award.lock for award in awards) // per_dollar, "USD")
    for _ in range(9):
        network.step()
        costs.append(network.derive_s)
    at_most(f"scale.backlog.view_with_{len(awards)}_open_awards", 1e3 * median(costs), "ms", 100)


def _served() -> tuple[int, int]:
    """Return the credits and withdrawals that are served before the first of them is final."""
    network = _network(100_000_000)
    for account in map(trader, range(REQUESTS)):
        network.deposit(account, A, 1_000 * USD)
    network.settle_in()
    before = network.delivered.copy()  # the pools' credits
    for account in map(trader, range(REQUESTS)):
        network.request_credit(account, 100 * USD)
        network.request_withdraw(account, A, 200 * USD)
    network.step(FINAL_S + 1)
    end = network.now + FINAL_S
    while network.is_busy and network.now < end:
        network.step()
    served = network.delivered - before
    return served["Credit", B], served["Release", A]


def requests() -> None:
    """Print the credits and withdrawals that one finality period serves."""
    for kind, count in zip(GOALS, _served(), strict=True):
        at_least(f"scale.backlog.{kind}", count, "in a finality period", GOALS[kind])


def run() -> None:
    """Print all figures."""
    last_liquidation()
    burst_rate()
    requests()
