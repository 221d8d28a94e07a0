"""Reorgs above the final block, members that lag or lie, and owners who race the keepers.

| property | statement |
|---|---|
| final payments | Each payment and penalty of a view is also decided without any report. |
| true reports | An agreed fact or an answered request was in a block, if only in a reverted one. |
| no gain from races | Owners together keep no more than their results and the vanished advances. |

Five owners race requests, loans, triggers, losses and withdrawals at a new network's margins, on
odd seeds with an allowance. Each round reverts up to about a minute of one chain, and every fifth
freezes a venue's feed. One of four members reports falsely, and the others lag by up to 40 s. A
release that reads an unfinalized deposit must violate the first property, and two liars the second.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from random import Random

from keeper.common.units import PPM, ChainId
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.network.deploy.plan_parameters import main_set
from keeper.settings.parameters import Parameters
from keeper.snapshot.decision_fields import CreditFields, fields_of
from keeper.snapshot.decisions import AttachedObservation
from keeper.snapshot.derive import derive
from keeper.snapshot.reports import facts
from keeper.snapshot.reports.facts import NO_FACT, REPORT_CODEC, Fact, FactKind, MemberReport
from keeper.snapshot.types import MissingInputs, Snapshot
from tests.support.campaign.chains import FEEDS
from tests.support.campaign.economy import (
    CHAINS,
    DEPLOYED,
    HUB,
    LARGE,
    SLOW_S,
    SMALL,
    Economy,
    played_once,
)
from tests.support.campaign.invariants import Violation, require
from tests.support.contracts import ETH_USD, USD

RACE_PROPERTIES = ("final payments", "true reports", "no gain from races")
VENUES, CONFIRMATIONS, INSURANCE = (SMALL, LARGE), 10, 100_000
OWNERS = tuple(f"owner {number}" for number in range(5))
MOVES = ("deposit", "open", "open", "open", "reduce", "withdraw", "lower", "lend", "stop")
FROZEN_EVERY = 5
"""A feed is frozen in one of this many rounds."""
ROUNDING = 25
_PAID_FIELDS = {"Release": 4, "Transfer": 4, "Penalty": 3}
"""How many of a decision's first fields name its parties and its amount."""


class ReportingEconomy(Economy):
    """An `Economy` whose members differ, and that checks "final payments" in every view."""

    def __init__(self, allowance: int, is_planned: bool) -> None:
        def govern(base: Parameters) -> Parameters:
            if is_planned:
                base = with_margin_terms(base, [ChainId(at + 1) for at in VENUES])
            hub, *others = base.margin.chains
            if allowance:
                hub = replace(hub, confirmations=CONFIRMATIONS, allowance=allowance * USD)
            return replace(base, margin=replace(base.margin, chains=(hub, *others)))

        timings = {ChainId(at + 1): BlockTiming(1_000, SLOW_S) for at in CHAINS}
        markets = govern(main_set(Parameters.devnet(list(timings)), timings)).margin.market_of
        ratios = tuple(markets[market].credit_ppm for market in DEPLOYED.markets)
        self.venue_ratio = ratios[0] / PPM
        terms = replace(DEPLOYED, initial_ppm=ratios)
        super().__init__(insurance=INSURANCE, terms=terms, govern=govern)
        self.ratio = 1.05 * self.venue_ratio if is_planned else self.ratio
        self.members: dict[int, int | Callable[[], bytes]] = dict.fromkeys(range(4), 0)
        """Each attached member's lag in seconds, or the function that makes up its report."""

    @property
    def agreed(self) -> facts.AgreedReports:
        """The agreed reports."""
        return facts.agreed_in(self.snapshot.state.rules)

    def request(self, at: int, who: str, dollars: float) -> None:
        """Request a credit of this limit."""
        self.must(at, "Perps", "request_credit", 0, int(dollars * USD), sender=who)

    def credit(self, at: int, who: str, notional: float) -> None:
        """Request the credit for a position's margin and fee."""
        self.request(at, who, abs(notional) * (self.venue_ratio + 0.0007) + 1)

    def limit(self, at: int, who: str) -> float:
        """Return the limit of the credit that a venue has."""
        return int(self.read(at, "credit", self.id(who))[0]) / USD

    def _reports(self) -> dict[int, bytes]:
        honest = {lag: self.report(lag) for lag in set(self.members.values()) if not callable(lag)}
        return {at: lag() if callable(lag) else honest[lag] for at, lag in self.members.items()}

    def _check_view(self, parent: Snapshot, observed: list[AttachedObservation]) -> None:
        super()._check_view(parent, observed)
        states = {key: raw for key, raw in parent.state.rules.items() if key != facts.STATE_KEY}
        if states == parent.state.rules and not any(seen.body.reports for seen in observed):
            return
        silent = [replace(seen, body=replace(seen.body, reports=b"")) for seen in observed]
        after, self.snapshot = self.snapshot, parent  # `at` prunes up to this snapshot's cut
        parent = replace(parent, state=replace(parent.state, rules=states))
        view = derive(self.setting, self, parent, self.view_number, self.tick, silent, self.bodies)
        assert not isinstance(view, MissingInputs)
        self.snapshot, without = after, view[0]
        extra = _payments(after) - _payments(without)
        require(not extra, "final payments", f"only reports explain {list(extra)}")
        # An advance postpones the write-off of a loss that its deposit will pay.
        is_same = after.state.rules[LEDGER_STATE] == without.state.rules[LEDGER_STATE]
        require(is_same or bool(self.agreed.advances), "final payments", "the ledger differs")


def _payments(snapshot: Snapshot) -> Counter[object]:
    return Counter(
        (decision.kind, decision.chain, decision.fields[: _PAID_FIELDS[decision.kind]])
        for decision in snapshot.decisions
        if decision.kind in _PAID_FIELDS
    )


@played_once
def funded(allowance: int = 0, *, is_planned: bool = False) -> ReportingEconomy:
    """Return a network with lenders in both pools, and with an allowance on the hub.

    `is_planned` gives it the margins of `keeper network new`, where credit has the least backing.
    """
    net = ReportingEconomy(allowance, is_planned)
    for at in VENUES:
        net.lend(at, f"lender {at}", 4_000_000)
    net.settle()
    return net


class RaceRun:
    """One seed's races. Odd seeds have an allowance. `play` returns the violated property."""

    def __init__(self, seed: int, rounds: int = 12, liars: int = 1) -> None:
        self.draw, self.rounds, self.liars = Random(seed), rounds, liars
        self.allowance = 15_000 * (seed % 2)
        self.net: ReportingEconomy = funded(self.allowance, is_planned=True)
        self.requested: set[tuple[int, bytes, int]] = set()
        self.most_paid_in = Counter[bytes]()
        self.trend, self._lies = self.draw.choice([-1, 1]), Random(seed)
        self._frozen_rounds = range(2 + seed % 3, rounds, FROZEN_EVERY)

    def play(self) -> dict[str, str]:
        """Race for some finality periods, close and withdraw everything, and count the money."""
        net = self.net
        net.enter(*((LARGE, who, -self.trend * 30_000) for who in OWNERS[:3]))
        try:
            for number in range(self.rounds):
                self._freeze(number in self._frozen_rounds)
                net.price *= 1 + self.trend * self.draw.uniform(0, 0.03)
                self._moves()
                with net.reverted(self.draw.choice(CHAINS)):
                    self._moves()
                self._moves()
                self._let_pass(self.draw.choice([300, net.final_s]))
            self._freeze(False)
            self._count_money()
        except Violation as violation:
            return {violation.invariant: str(violation)}
        return {}

    def _freeze(self, is_frozen: bool) -> None:
        """Let the large venue's feed of ether publish nothing at the present price, or resume."""
        net = self.net
        net.stale = {(LARGE, FEEDS[ETH_USD][0])} if is_frozen else set()
        net.feed_prices = {(LARGE, ETH_USD): net.price} if is_frozen else {}
        net.counts["frozen"] += is_frozen

    def _moves(self) -> None:
        net, draw = self.net, self.draw
        who, at = draw.choice(OWNERS), draw.choice([*VENUES, LARGE])
        for move in draw.choices(MOVES, k=3):
            if move == "deposit":
                net.put(who, draw.choice([200, 2_000, 10_000]))
            elif move == "open":
                self._open(at, who)
            elif move == "reduce":
                net.order(at, who, net.size(at, who) // draw.choice([1, 2]), closes=True)
            elif move == "withdraw":
                net.ask(HUB, who, net.balance(HUB, net.id(who)) // draw.choice([1, 2]))
            elif move == "lend":
                amount = net.balance(HUB, net.id(who)) // draw.choice([1, 2])
                net.send(at, "House", "lend", 0, amount, sender=who)
            elif move == "stop":
                price = net.price * (1 + self.trend / 100)
                net.set_trigger(at, who, int(self.trend > 0), price, PPM)
            else:
                net.send(at, "Perps", "lower_credit", 0, 0, sender=who)
            self._let_pass(draw.choice([1, CONFIRMATIONS + 1]))
        net.liquidate()

    def _open(self, at: int, who: str) -> None:
        """Request about the most that the newest balance covers, and use the credit in force."""
        net, draw = self.net, self.draw
        dollars = int(net.tokens(net.id(who)) * draw.choice([0.3, 0.7, 0.95, 2])) + 1
        net.request(at, who, dollars)
        self.requested.add((at + 1, net.id(who), dollars * USD))
        self._let_pass(CONFIRMATIONS + 1)
        side = -self.trend * draw.choice([1, 1, -1])
        notional = draw.choice([0.3, 0.99]) * net.limit(at, who) / net.venue_ratio
        net.counts["opened"] += net.order(at, who, side * net.units(notional))

    def _let_pass(self, seconds: int) -> None:
        """Decide a view whose leader attaches the liars and at least a quorum."""
        net, draw = self.net, self.draw
        honest = draw.sample(range(self.liars, 4), draw.randint(3, 4) - self.liars)
        net.members = {member: draw.choice([0, 0, 0, 8, 40]) for member in honest}
        lie = self._lie()
        net.members |= dict.fromkeys(range(self.liars), lambda: lie)
        self.most_paid_in |= Counter({net.id(who): net.paid_in[who] * USD for who in OWNERS})
        net.let_pass(seconds)
        for (kind, _, account, _, _), fact in net.agreed.facts.items():
            net.counts[kind.name] += 1
            is_paid = kind is FactKind.TRADES or fact.level <= self.most_paid_in[account]
            require(is_paid and fact.realised != (10**12,), "true reports", f"{fact} is made up")
        for decision in net.snapshot.decisions:
            if decision.kind == "Credit":
                credit = fields_of(decision, CreditFields)
                if credit.limit and credit.account in map(net.id, OWNERS):
                    is_true = (decision.chain, credit.account, credit.limit) in self.requested
                    require(is_true, "true reports", f"nobody requested {decision.fields}")

    def _lie(self) -> bytes:
        """Return noise, a denial or a confirmation of everything, or made-up events."""
        net, draw = self.net, self._lies
        hub, venue = net.chains[HUB].spec, net.chains[LARGE].spec.id
        account, chains = net.id(draw.choice(OWNERS)), tuple(chain.spec.id for chain in net.chains)
        closed = Fact(2**40, ((ETH_USD, 0, 0, 0),), (10**12,))
        made_up = {
            (kind, hub.id, account, hub.vault, hub.tokens[0].address): Fact(10**12)
            for kind in (FactKind.DEPOSITS, FactKind.CONFIRMED)
        } | {(FactKind.TRADES, venue, account, b"", b""): closed}
        lies = [
            MemberReport(chains, view=net.view_number),
            MemberReport(facts=dict.fromkeys(net.agreed.facts, NO_FACT)),
            MemberReport(chains, ((venue, account, 7, 99),) * 2, made_up, net.view_number),
        ]
        return draw.choice([draw.randbytes(40), *map(REPORT_CODEC.encode, lies)])

    def _count_money(self) -> None:
        net, name = self.net, "no gain from races"
        net.members = dict.fromkeys(range(4), 0)
        for _ in range(2):
            for who in OWNERS:
                for at in VENUES:
                    net.close(at, who)
            net.settle()
        results = sum(net.read(at, "realised", net.id(who)) for at in VENUES for who in OWNERS)
        held = sum(net.tokens(net.id(who)) for who in OWNERS) + net.cash(*OWNERS)
        held += sum(net.lent[net.id(who)] for who in OWNERS) / USD
        gain = held - sum(net.paid_in[who] for who in OWNERS) - results / USD
        allowed = ROUNDING + (self.allowance if net.agreed.advances else 0)
        require(gain <= allowed, name, f"owners kept ${gain:,.0f} beyond their results")
