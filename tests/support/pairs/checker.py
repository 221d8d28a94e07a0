"""List the cases of a world, play them, and check the invariant after each view.

outcome = check(world, pairs(world))
assert not outcome.violations and not outcome.insurance_usd
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import accumulate, product
from random import Random
from typing import NamedTuple

from tests.support.campaign.chains import EXIT_S
from tests.support.campaign.economy import HUB
from tests.support.contracts import USD
from tests.support.pairs.actions import ACTIONS, Owner, Steps
from tests.support.pairs.invariant import TOLERANCE, lent, shortfall, withdrawn_coins
from tests.support.pairs.network import VENUES, A, PairNetwork
from tests.support.pairs.worlds import EVENT_VIEW, Event, World

PAIR_SHARE = 0.9
TRIPLE_SHARE = 0.45
"""An account can afford any one action of a pair, and any two of a triple, but not all."""
AFFORDABLE_SHARE = 0.4
AFFORDABLE_ACTIONS = ("credit A", "credit B", "lend A", "lend B", "withdraw USDC")
BATCH_SIZE = 24
"""The cases that share a network. A report holds 48 requests, so more would delay each other."""
SETTLING_VIEWS = 8
"""The views after the last start, in which its decision is made, executed and final."""
REORG_VIEWS = 2
CREDIT_EXPIRY_S = 4_500
"""After this time, the expiry of every credit is final."""


class Move(NamedTuple):
    """An action, and the view in which it begins."""

    action: str
    view: int


Case = tuple[Move, ...]


@dataclass
class Outcome:
    """What some cases have shown.

    Args:
        violations: case → its largest shortfall, in dollars.
        insurance_usd: what insurance has paid. No world contains a risk for which it may pay.
        served, unserved: how often each action has had its effect, and how often not.
        needless_holds: the kinds of decisions that held funds when they could never be executed.
        liquidations: the executed awards.
        breakers: those that have tripped.
        called: each (contract, function) that has accepted a transaction.
    """

    violations: dict[Case, int] = field(default_factory=dict)
    insurance_usd: float = 0
    served: Counter[str] = field(default_factory=Counter)
    unserved: Counter[str] = field(default_factory=Counter)
    needless_holds: set[str] = field(default_factory=set)
    liquidations: int = 0
    breakers: set[str] = field(default_factory=set)
    called: set[tuple[str, str]] = field(default_factory=set)

    def never_served(self, world: World) -> set[str]:
        """Return the possible actions that had no effect in any case, and so were not checked."""
        return set(self.unserved).difference(self.served, world.impossible)


def pairs(world: World, actions: Sequence[str] = (), seed: int = 0) -> list[Case]:
    """Return every ordered pair of the world's actions, or of these, at every distance.

    With an event, a pair begins in another view at each distance. Eight consecutive seeds give
    every combination of the two.
    """
    cases: list[Case] = []
    numbered = list(enumerate(actions or world.actions))
    for distance, (row, first), (column, second) in product(world.distances, numbered, numbered):
        view = (seed + distance + row + column) % (2 * EVENT_VIEW) if world.event else 0
        cases.append((Move(first, view), Move(second, view + distance)))
    return cases


def triples(world: World, count: int, seed: int = 0) -> list[Case]:
    """Return a sample of different triples, with up to four views between two starts."""
    first_views = range(2 * EVENT_VIEW if world.event else 1)
    gaps = product(first_views, world.distances[:5], range(5))
    # An owner has two orders to bid for.
    chosen = (three for three in product(world.actions, repeat=3) if set(three) != {"rebate"})
    sample = Random(f"{seed} {world}").sample(list(product(chosen, gaps)), count)
    return [tuple(map(Move, actions, accumulate(views), strict=False)) for actions, views in sample]


def check(world: World, cases: Sequence[Case], share: float = PAIR_SHARE) -> Outcome:
    """Play each case with an account of its own."""
    prepared = PairNetwork(world, owners=min(len(cases), BATCH_SIZE))
    outcome = Outcome()
    by_length = sorted(cases, key=lambda case: case[-1].view)
    for first in range(0, len(cases), BATCH_SIZE):
        _Batch(prepared.copy(), by_length[first : first + BATCH_SIZE], share, outcome).play()
    return outcome


class _Batch:
    """Cases that share one network."""

    def __init__(
        self, net: PairNetwork, cases: Sequence[Case], share: float, outcome: Outcome
    ) -> None:
        self.net = net
        self.outcome = outcome
        self.cases = {
            Owner(net, who, share): case for who, case in zip(net.owners, cases, strict=False)
        }
        self.running: dict[Steps, str] = {}
        self._reorg = ExitStack()
        self._logged: set[bytes] = set()
        """The topics of the logs since the last check. They name the accounts that have changed."""
        self._unlogged: dict[Owner, list[int]] = {}
        """The amounts that change without a log, as of the last check."""
        for chain in net.chains:
            chain.observe = lambda _time, topics, _data: self._logged.update(topics)

    def play(self) -> None:
        net = self.net
        insurance_usd = net.tokens(net.insurance)
        last_start = max(case[-1].view for case in self.cases.values())
        for view in range(max(last_start, net.world.outage) + SETTLING_VIEWS + 2 * net.delay):
            self._cause_event(view)
            for owner, case in self.cases.items():
                starting = (move.action for move in case if move.view == view)
                self.running |= {ACTIONS[action](owner): action for action in starting}
            self._act()
            net.step()
            self._check()
        self._act()
        self._wait_for_exits()
        self.outcome.unserved.update(self.running.values())
        self.outcome.insurance_usd += max(0, insurance_usd - net.tokens(net.insurance))
        self.outcome.liquidations += len(net.awards)
        self.outcome.breakers |= net.trips
        self.outcome.needless_holds |= net.needless_holds
        self.outcome.called |= net.called

    def _wait_for_exits(self) -> None:
        """Let credits expire, debts be written off, and exits become ready.

        An order at a retired feed is cancelled only after the feed's maximum age, so it ends here.
        """
        self.net.delay = 0
        late = ("exit", "close A") if self.net.world.has_retired_feed else ("exit",)
        for seconds in (CREDIT_EXPIRY_S, EXIT_S, CREDIT_EXPIRY_S):
            self.net.let_pass(seconds)
            self._act(only=late)
            self._check()

    def _cause_event(self, view: int) -> None:
        net = self.net
        if view == EVENT_VIEW + REORG_VIEWS and net.world.event:
            self._reorg.close()
            self._logged.update(owner.account for owner in self.cases)
        match net.world.event if view == EVENT_VIEW else None:
            case Event.HUB_REORG:
                self._reorg.enter_context(net.reverted(HUB))
            case Event.VENUE_REORG:
                self._reorg.enter_context(net.reverted(A))
            case Event.FORGED_DEPOSIT:
                net.forge_deposits()
            case Event.PRICE_FALL:
                net.fall()
            case Event.MIGRATION:
                net.migrate()
            case None:
                pass

    def _act(self, only: Sequence[str] = ()) -> None:
        for steps, action in list(self.running.items()):
            if (not only or action in only) and next(steps, "ended"):
                del self.running[steps]
                self.outcome.served[action] += 1

    def _check(self) -> None:
        net = self.net
        violations = self.outcome.violations
        for owner, case in self.cases.items():
            who = owner.who
            unlogged = [withdrawn_coins(net, who), *(lent(net, at, who) for at in VENUES)]
            has_changed = owner.account in self._logged or unlogged != self._unlogged.get(owner)
            self._unlogged[owner] = unlogged
            if has_changed and (missing := shortfall(net, who)) > TOLERANCE:
                violations[case] = max(violations.get(case, 0), missing // USD)
        self._logged.clear()
