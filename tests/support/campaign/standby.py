"""The campaign's standby orders: owners with loans at real Morpho Blue, keepers on duty and cheats.

What each lock owes, and which duties were missed, is counted apart from the contract and the rules.
"""

from collections import Counter
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.formulas.standby import premium_for
from keeper.common.hashing import keccak
from keeper.contracts import standby
from keeper.contracts.leaves import STANDBY_CLAIM, STANDBY_WITHDRAWAL
from keeper.contracts.standby import LockBalance, StandbyProgress, StandbyTerms
from keeper.devnet.contract_harness import MAX_UINT
from keeper.snapshot.competition.duty_state import DutyAward, StandbyState
from keeper.snapshot.competition.state import decode
from tests.support.campaign.chains import HOUR
from tests.support.campaign.committee import FOUNDERS, group_key
from tests.support.campaign.invariants import require
from tests.support.contracts import NETWORK, USD, make_seal
from tests.support.protocols import morpho

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

SHARES = Path(__file__).parents[2] / "contracts" / "hostile" / "FakeVault.vy"
MAX_OPEN, WINDOW_S, COLLATERAL = 3, 60, 20_000 * USD
DUE_S = 3 * HOUR
"""Deadline of a claim, a penalty or a withdrawal while no breaker or halt holds it back."""
OUTSIDER, LENDER = "passer-by", "standby lender"
ENDINGS = ("fill", "share", "repay", "crash", "cancel", "late", "never")
"""The events after a request. The first five must not penalise a running and funded keeper."""


@dataclass
class Order:
    """One order, and what is known about it apart from the contract."""

    owner: str
    terms: StandbyTerms
    locked_at: int
    amount: int
    fills: Counter[bytes] = field(default_factory=Counter)
    """Payee → what it gave, with its fees."""
    given: int = 0
    premiums: Counter[bytes] = field(default_factory=Counter)
    """Payee → the premiums of the duties that it won."""
    changed_at: int = 0
    """The time of the latest fill or cancellation."""
    cancelled_at: int = 0
    missed: bool = False

    @property
    def id(self) -> bytes:
        return self.terms.id(NETWORK)

    @property
    def chains(self) -> tuple[int, int]:
        """The indexes of the funding chain and of the loan's chain."""
        return self.terms.funding_chain - 1, self.terms.loan_chain - 1


class StandbyOrders:
    """`move` makes one move of an owner, a keeper or an outsider. `check` follows every view."""

    def __init__(self, run: Campaign) -> None:
        self.run = run
        self.open: list[Order] = []
        self.held: list[StandbyTerms] = []
        """Terms for which the contract may hold tokens on their loan's chain."""
        self.penalties: dict[DutyAward, int] = {}
        """A duty that must be penalised → the time of its missed request."""
        self.is_due = False
        """Whether a claim, a penalty or a withdrawal has a deadline."""
        envs = [chain.env for chain in run.chains]
        self.markets = [morpho.deploy_market(env, env.at["Padding"]) for env in envs]
        for env in envs:
            env.deploy_source("Shares", SHARES, env.at["DevToken"])

    def _mint(self, at: int, token: str, who: str, amount: int, spender: str) -> None:
        env = self.run.chains[at].env
        env.call(token, "mint", env.actor(who), amount)
        if token != "Shares":  # they need no allowance
            env.call(token, "approve", env.at[spender], MAX_UINT, sender=who)

    def _read(self, at: int, data: bytes) -> bytes:
        env = self.run.chains[at].env
        return env.send(env.at["Standby"], data, env.actor(OUTSIDER))[0]

    def _balance(self, order: Order) -> LockBalance:
        return LockBalance.decode(self._read(order.chains[0], standby.balance_data(order.id)))

    def _progress(self, terms: StandbyTerms) -> StandbyProgress:
        data = standby.progress_data(terms.id(NETWORK))
        return StandbyProgress.decode(self._read(terms.loan_chain - 1, data))

    def _loan(self, terms: StandbyTerms) -> tuple[int, int]:
        """Return the health factor in ppm, and the debt."""
        env, loan = self.run.chains[terms.loan_chain - 1].env, terms.struct()[5]
        health, debt, _ = env.call("Standby", "read_loan", loan, terms.debt_token).values
        return health // 10**12, debt

    @property
    def state(self) -> StandbyState:
        """The agreed duties."""
        return decode(self.run.snapshot.state.rules["award"]).standby

    # --- moves

    def move(self, at: int, actor: str) -> None:
        """Lock on a chain, or do something with an open order."""
        run, draw = self.run, self.run.random
        if any(chain.halted for chain in run.chains):
            return
        if draw.randrange(MAX_OPEN) >= len(self.open):
            self.lock(at, shares=draw.random() < 0.4)
            return
        moves = (self.auction, self.endanger, self.cheat, self._move_share_price, self.cancel)
        draw.choices(moves, (3, 8, 2, 1, 1))[0](draw.choice(self.open))

    def lock(self, at: int, *, shares: bool = False, hours: int = 0) -> Order:
        """Lock the least that is accepted or more, for a loan on either chain, and auction it."""
        run, draw = self.run, self.run.random
        run.counts["standby locks"] += 1
        owner, there = f"owner {run.counts['standby locks']}", draw.choice([at, 1 - at, 1 - at])
        env, other, market = run.chains[at].env, run.chains[there].env, self.markets[there]
        token, budget = "Shares" if shares else "DevToken", draw.randint(10, 150) * 100 * USD
        terms = StandbyTerms(
            owner=env.actor(owner),
            funding_chain=run.chains[at].spec.id,
            token=env.at[token],
            asset=env.at["DevToken"],
            loan_chain=run.chains[there].spec.id,
            venue=other.at["Morpho"],
            borrower=other.actor(owner),
            market=morpho.market_id(market),
            debt_token=other.at["DevToken"],
            below_ppm=1_120_000,
            target_ppm=1_300_000,
            budget=budget,
            minimum=budget // draw.choice([10, standby.MAX_FILLS]),
            fee_ppm=draw.choice([0, 3_000, standby.MAX_FEE_PPM]),
            premium=draw.choice([0, 3, 40]) * USD,
            penalty=draw.choice([0, 10**16, 2**100]),
            window=WINDOW_S,
            until=env.now + (hours or draw.choice([6, 30, 30 * 24])) * HOUR,
        )
        amount = terms.required_value(env.now) * draw.choice([1, 2])
        if shares:
            amount = env.call("Shares", "convertToShares", amount + 2).value
        self._mint(at, token, owner, amount, "Standby")
        assert not run.send(at, "Standby", "lock", terms.struct(), amount, sender=owner)
        self._mint(there, "Padding", owner, COLLATERAL, "Morpho")
        other.call("Morpho", "supplyCollateral", market, COLLATERAL, terms.owner, b"", sender=owner)
        self.open.append(order := Order(owner, terms, env.now, amount))
        run.let_pass(24)
        run.let_pass(max(chain.final_s for chain in run.chains) + 24)
        self.auction(order)
        return order

    def auction(self, order: Order) -> None:
        """Let some founders bid for the order's next duty, if it needs one."""
        run, draw, before = self.run, self.run.random, self.state.roster.of(order.id)
        if all(task.order != order.id for task in self.state.tasks):
            return
        bidders = draw.sample(FOUNDERS, draw.randint(1, 3))
        run.orders.bid(order.id, {name: draw.randint(0, 4) * USD for name in bidders})
        for duty in set(self.state.roster.of(order.id)) - set(before):
            run.counts["standby duties"] += 1
            order.premiums[duty.payee] += duty.premium
            highest = premium_for(order.terms.premium, duty.end - duty.start)
            require(duty.premium <= highest, "locks", f"a duty costs {duty.premium} of {highest}")
            for _ in range(3):  # a duty is void if no view follows its award at once
                run.let_pass(8)

    def endanger(self, order: Order, ending: str = "") -> None:
        """Let the owner borrow until it can request, and go on with one of the `ENDINGS`."""
        run, terms, at = self.run, order.terms, order.chains[1]
        env, ending = run.chains[at].env, ending or run.random.choice(ENDINGS)
        self._borrow(order)
        if run.send(at, "Standby", "request", terms.struct(), sender=order.owner):
            self._fill(order, terms, OUTSIDER)  # an earlier request may be open
            return
        if not self._progress(terms).unfilled:
            return  # the held tokens were enough
        duty, requested_at = self.state.roster.on_duty(order.id, env.now), env.now
        keeper = run.council.bonded[duty.keeper] if duty else OUTSIDER
        if ending in ("late", "never"):
            self._miss(order, duty, requested_at)
            if ending == "late":
                run.let_pass(WINDOW_S + 24)
                self._fill(order, terms, keeper)
            else:
                run.let_pass(2 * WINDOW_S)
            return
        run.let_pass(run.random.choice([1, 12, WINDOW_S - 12]))
        self._interfere(order, ending)
        is_open = bool(self._progress(terms).unfilled)
        refused = self._fill(order, terms, keeper)
        require(not (is_open and refused), "duties", f"after {ending}, a fill fails: {refused}")
        env.call("OracleMock", "setPrice", morpho.PAR)

    def _borrow(self, order: Order) -> None:
        at, owner = order.chains[1], order.terms.owner
        debt = COLLATERAL * morpho.LLTV // 10**18 * 100 // self.run.random.randint(101, 111)
        if (more := debt - self._loan(order.terms)[1]) > 0:
            args = (self.markets[at], more, 0, owner, self.run.chains[at].env.actor(LENDER))
            self.run.chains[at].env.call("Morpho", "borrow", *args, sender=order.owner)

    def _miss(self, order: Order, duty: DutyAward | None, requested_at: int) -> None:
        run = self.run
        if duty is not None:
            run.orders.forfeited[run.council.bonded[duty.keeper]] += duty.lock
            if not order.missed:  # a miss can void the keeper's next duty too
                self.penalties[duty] = requested_at
            order.missed = True

    def _interfere(self, order: Order, ending: str) -> None:
        """Do what an owner or an outsider can do between a request and the keeper's fill."""
        terms, at = order.terms, order.chains[1]
        env = self.run.chains[at].env
        if ending == "share":
            part = self.run.random.choice([1, terms.minimum, self._progress(terms).unfilled - 1])
            self._fill(order, terms, OUTSIDER, part)
        elif ending == "repay":
            shares = env.call("Morpho", "position", terms.market, terms.owner).values[1]
            self._mint(at, "DevToken", LENDER, 2 * COLLATERAL, "Morpho")
            args = (self.markets[at], 0, shares, terms.owner, b"")
            env.call("Morpho", "repay", *args, sender=LENDER)
        elif ending == "crash":
            env.call("OracleMock", "setPrice", morpho.PAR // 2)
            self.held.append(terms)
        elif ending == "cancel":
            self.cancel(order)

    def _fill(self, order: Order, terms: StandbyTerms, name: str, most: int = MAX_UINT) -> str:
        """Fill with the sender as the payee; return why that was refused, or an empty string."""
        run, at = self.run, order.chains[1]
        env = run.chains[at].env
        self._mint(at, "DevToken", name, terms.budget, "Standby")
        before, needed = run.wallet(at, name), self._loan(terms)[0] < terms.below_ppm
        needed |= bool(self._progress(terms).open_amount(env.now))
        refused = run.send(
            at, "Standby", "fill", terms.struct(), most, env.actor(name), sender=name
        )
        if (given := before - run.wallet(at, name)) and terms == order.terms:
            run.counts["standby fills"] += 1
            order.fills[env.actor(name)] += given + terms.fee(given)
            order.given, order.changed_at = order.given + given, run.now
            allowed = needed and not order.cancelled_at and env.now <= terms.final_at
            allowed = allowed and given >= terms.minimum and order.given <= terms.budget
            require(allowed, "locks", f"{name} could fill {given} that the lock should not pay")
        return refused

    def cheat(self, order: Order) -> None:
        """Fill again and again, fill terms that were never locked, and try to end the order."""
        run, terms, (funding, at) = self.run, order.terms, order.chains
        for _ in range(3):
            self._fill(order, terms, OUTSIDER)
        self._fill(order, replace(terms, below_ppm=2 * 10**6, target_ppm=3 * 10**6), OUTSIDER)
        if run.chains[at].env.now <= terms.final_at:
            require(bool(run.send(at, "Standby", "cancel", terms.struct())), "locks", "a cancel")
        if run.chains[funding].env.now < terms.escape_at:
            require(bool(run.send(funding, "Standby", "escape", order.id)), "locks", "an escape")

    def _move_share_price(self, order: Order) -> None:
        """Let the shares gain. A loss would be the keepers', which a contract test covers."""
        env = self.run.chains[order.chains[0]].env
        env.call("Shares", "behave", env.call("Shares", "convertToAssets", 1_010_000).value, False)

    def cancel(self, order: Order) -> None:
        run, at = self.run, order.chains[1]
        assert not run.send(at, "Standby", "cancel", order.terms.struct(), sender=order.owner)
        if not order.cancelled_at:
            order.cancelled_at, order.changed_at = run.chains[at].env.now, run.now

    def forge(self, epoch: int) -> None:
        """Try to claim or release every open lock with a stolen group key."""
        for order in self.open:
            at, draw = order.chains[0], self.run.random
            env = self.run.chains[at].env
            claim = (env.actor("thief"), draw.choice([1, order.terms.budget]), 0)
            kind, rest = draw.choice([(STANDBY_CLAIM, claim), (STANDBY_WITHDRAWAL, (0,))])
            rows = [kind.leaf(*env.place("Standby", epoch), order.id, *rest), keccak(b"another")]
            seal = make_seal(group_key(epoch), epoch, 10**9, merkle_root(rows))
            for tried in (seal, (*seal[:3], 0, 0, 0)):
                args = (tried, merkle_proof(rows, 0), order.id, *rest)
                refused = self.run.send(at, "Standby", kind.call, *args, sender="thief")
                require(bool(refused), "theft", f"a stolen key makes a {kind.name}")
            self.run.counts["standby forgeries"] += 1

    # --- invariants

    def check(self) -> None:
        """Check what the locks paid, and the deadlines of claims, withdrawals and penalties."""
        run, self.is_due = self.run, False
        for order in list(self.open):
            balance = self._balance(order)
            unclaimed = self._check_claims(order, balance)
            ended_at = order.cancelled_at or order.terms.final_at
            if balance.closed:
                require(ended_at <= run.now and not unclaimed, "locks", "a lock is released early")
                self._check_rest(order, balance)
                self.open.remove(order)
                run.counts["standby withdrawals"] += 1
            elif ended_at < run.now:
                self._within(max(ended_at, order.changed_at), f"the lock of {order.owner}")
            elif unclaimed:
                self._within(order.changed_at, f"a fill for {order.owner}")
        hub = run.chains[0].env
        for duty, at in list(self.penalties.items()):
            is_punished = hub.call("Bonds", "punished", keccak(duty.id + bytes(12) + duty.keeper))
            run.counts["standby penalties"] += is_punished.value
            if is_punished.value or run.disturbed > at - HOUR:  # a halt may excuse the keeper
                del self.penalties[duty]
            else:
                self._within(at, "the penalty of a miss")

    def _within(self, since: int, what: str) -> None:
        run, self.is_due = self.run, True
        waited = run.now - max(since, run.calm_since, run.alive_since)
        require(waited <= DUE_S, "duties", f"{what} has waited {waited} s")

    def _check_claims(self, order: Order, balance: LockBalance) -> int:
        """Check that the lock pays only for fills and duties, and return the unclaimed fills."""
        env, fills, premiums = self.run.chains[order.chains[0]].env, 0, 0
        for payee in order.fills.keys() | order.premiums.keys():
            for_fills, for_duties = env.call("Standby", "claimed", order.id, payee).value
            earned = for_fills <= order.fills[payee] and for_duties <= order.premiums[payee]
            require(earned, "locks", f"a payee has claimed {for_fills} and {for_duties}")
            fills, premiums = fills + for_fills, premiums + for_duties
        require(balance.claimed == fills + premiums, "locks", "a stranger has claimed")
        served_s = (order.cancelled_at or self.run.now) - order.locked_at
        highest = premium_for(order.terms.premium, served_s)
        require(premiums <= highest, "locks", f"the premiums are {premiums} of {highest}")
        return order.fills.total() - fills

    def _check_rest(self, order: Order, balance: LockBalance) -> None:
        env, terms = self.run.chains[order.chains[0]].env, order.terms
        if terms.holds_shares:  # their price never falls below 1
            for payee in (*order.fills, *order.premiums, terms.owner):
                env.call("Standby", "pay", order.id, payee)
            balance = self._balance(order)
            rest = env.call("Shares", "balanceOf", terms.owner).value
        else:
            rest = self.run.wallet(order.chains[0], order.owner)
        whole = not balance.remaining and rest >= order.amount - balance.claimed
        require(whole, "locks", f"{order.owner} got {rest} of {order.amount} back")

    def check_amounts(self) -> None:
        """Check that each contract holds exactly its locks and the tokens that a venue refused."""
        expected = Counter[tuple[int, bytes]]()
        for order in self.open:
            expected[order.terms.funding_chain, order.terms.token] += self._balance(order).remaining
        for terms in set(self.held):
            expected[terms.loan_chain, terms.debt_token] += self._progress(terms).held
        for env in (chain.env for chain in self.run.chains):
            for token in ("DevToken", "Shares"):
                has = env.call(token, "balanceOf", env.at["Standby"]).value
                owes = expected[env.chain, env.at[token]]
                require(has == owes, "conservation", f"Standby has {has} {token} and owes {owes}")
