"""Measure answers in a crowd, a liquidation at a frozen feed, and a rise of Bitcoin's fees.

`PYTHONPATH=. python scripts/benches/clearing.py [crowds] [frozen] [fees] [limit]`. Members are
modelled, and time is virtual.
"""

import sys
from dataclasses import replace
from itertools import product
from statistics import median
from time import process_time

from keeper.snapshot.reports import facts
from scripts.benches._figure import at_most, figure
from tests.support.bitcoin_fee_rise import blocks_until_mined
from tests.support.clearing_model import USD, A, B
from tests.support.crowded_answers import Crowd, ReportingNetwork, liquidated_despite_answers
from tests.support.frozen_feed import hedged, owner_gain

CROWD_SIZE = 2_200
NOTIONAL = 4_500_000
TIMED_VIEWS = 7


def crowds() -> None:
    """Print how many of 40 accounts are liquidated although they have deposited enough."""
    for crowd in Crowd:
        liquidated = liquidated_despite_answers(crowd, CROWD_SIZE)
        at_most(f"clearing.liquidated_beside_{crowd}", liquidated, "accounts", 0)


def frozen() -> None:
    """Print a hedged owner's gain from its liquidation after a fall of 10 %."""
    gain = owner_gain(hedged(NOTIONAL), -0.1, is_frozen=True)
    at_most("clearing.gain_at_frozen_feed", gain, "USD", 0)
    gain = owner_gain(hedged(NOTIONAL), -0.1, is_frozen=False)
    figure("clearing.gain_at_working_feed", gain, "USD")


def fees() -> None:
    """Print the blocks that a withdrawal takes if fees rise from 2 to 40 sat/vB."""
    for ledger in ("bitcoin", "litecoin"):
        at_most(f"clearing.{ledger}_withdrawal", blocks_until_mined(ledger), "blocks", 16)


def _with_full_answers() -> ReportingNetwork:
    """Return a network in which two deposits of each account fill the agreed answers."""
    net = ReportingNetwork()
    count = facts.MAX_ANSWERS // 2
    accounts = [net.open_long(number, 800, 3_440) for number in range(count)]
    net.settle_in()
    for account, chain in product(accounts, (A, B)):
        net.deposit(account, chain, 200 * USD)
    net.step()
    # Reports would need hundreds of views to reach the same state.
    seen = {
        key: fact
        for account, events in product(accounts, net.events)
        for key, fact in events.facts_of(account).items()
    }
    state = net.snapshot.state
    states = {**state.rules, facts.STATE_KEY: facts.encode_agreed(facts.AgreedReports(seen))}
    net.snapshot = replace(net.snapshot, state=replace(state, rules=states))
    return net


def limit() -> None:
    """Print the cost of a full list of answers whose accounts are all unhealthy at the cut."""
    net = _with_full_answers()
    net.fall(7)
    views_s = []
    reports_s = []
    for _ in range(TIMED_VIEWS):
        net.step()
        views_s.append(net.derive_s)
        started = process_time()
        net.observed(net.tick)
        reports_s.append(process_time() - started)
    states = net.snapshot.state.rules
    name = f"clearing.{len(facts.agreed_in(states).facts)}_answers"
    figure(f"{name}.state", len(states[facts.STATE_KEY]) / 1e6, "MB")
    figure(f"{name}.view", 1_000 * median(views_s), "CPU ms")
    figure(f"{name}.report", 1_000 * median(reports_s), "CPU ms")


if __name__ == "__main__":
    parts = {part.__name__: part for part in (crowds, frozen, fees, limit)}
    for chosen in sys.argv[1:] or parts:
        parts[chosen]()
