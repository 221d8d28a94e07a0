"""The simulator for protection policies, which bid for the duties of standby orders.

    auction ─▶ duty ─▶ health < trigger ─▶ request ─▶ fill from own funds ─▶ repaid on another chain
                                                   └▶ no funds, or no-show ─▶ penalty, new auction

The owners of the record's dollar loans each have an order with the terms below. Amounts, fees and
premiums come from `keeper.common.formulas.standby`, as in the contract and the rules. Other keepers
fill every request that the policy's keeper does not, but too late to save it from a penalty.

In the score, `tasks` counts auctions, `executed` the keeper's rescues and `no_shows` its misses.
"""

import hashlib
import random
from collections import deque
from dataclasses import dataclass, field
from itertools import islice

import msgspec

from keeper.common.formulas.standby import (
    DUTY_S,
    NOTICE_S,
    RENEWAL_S,
    fill_fee,
    min_penalty,
    premium_for,
    request_amount,
)
from keeper.common.units import PPM, ppm_ceil
from policies.api import (
    COLLATERAL,
    DEBT,
    USD,
    Account,
    Act,
    BridgeQuote,
    Decision,
    Duty,
    Holding,
    MarketView,
    Price,
    Wide,
    legs_of,
)
from policies.backtest.costs import MarketConditions
from policies.backtest.score import AwardResult, Score
from policies.backtest.trial import Settings
from policies.data.initial_state import CHAIN, PRICE_UNIT, USDC, name_of
from policies.lib import sizing
from policies.lib.duties import rebate_of

MAX_LOANS = 100
"""Limit of the loans, because every tick computes the health factor and the duty of each."""
BELOW_PPM, TARGET_PPM = 1_120_000, 1_250_000
BUDGET_PPM = 300_000
"""An order's budget, as a share of the loan's first debt."""
MINIMUM_PPM, PREMIUM_PPM, PENALTY_PPM = 10_000, 110, 50_000
"""An order's smallest request, highest daily premium and penalty, as shares of its first budget."""
MAX_PENALTY = 200 * USD
FEE_PPM = 3_000
RIVAL_COST_PPM = 55
"""A rival's daily cost of holding a budget (2 % a year). It bids a share of the rest."""
YEAR_MS = 365 * DUTY_S * 1000
FILL_GAS_UNITS = 600_000
OTHER_CHAIN = 10
"""The chain on which a rescue is repaid."""
PAYMENT_MS = 600_000
REBALANCE_FEE_PPM = 500
# `security` is a lane's trust model: 0 is a canonical bridge, and 1 an optimistic one.
LANES = (
    BridgeQuote(
        b"\x0a" * 20, OTHER_CHAIN, CHAIN, USDC, fee_ppm=400, fee_fixed=0, p50_ms=450_000,
        p95_ms=900_000, security=1, capacity=Wide(500_000 * USD),
    ),
    BridgeQuote(
        b"\x0b" * 20, OTHER_CHAIN, CHAIN, USDC, fee_ppm=900, fee_fixed=USD, p50_ms=45_000,
        p95_ms=90_000, security=0, capacity=Wide(500_000 * USD),
    ),
)  # fmt: skip
RETURN_MS = PAYMENT_MS + LANES[0].p95_ms
"""The time from a fill until its repayment is back on the loan's chain."""


@dataclass(frozen=True, slots=True)
class _Award:
    """A duty of the policy's keeper or of a rival. `premium` is net of the rebate."""

    is_own: bool
    start_s: int
    end_s: int
    premium: int = 0


@dataclass(slots=True)
class _ProtectedLoan:
    """A standby order and its loan. Amounts are µUSD."""

    id: bytes
    weights: tuple[tuple[bytes, int], ...]
    """(market, size at 18 decimals × liquidation threshold in ppm) of each collateral."""
    debt: int
    budget: int
    minimum: int
    daily_premium: int
    penalty: int
    awards: list[_Award] = field(default_factory=list)
    """The current duty and its renewal."""
    auction: bytes = b""
    """The id of its open auction, which determines the rivals' bids."""

    def health_ppm(self, prices: dict[bytes, int]) -> int:
        weighted = 0
        for market, weight in self.weights:
            weighted += weight * prices[market]
        return weighted // (self.debt * prices[USDC] * 10**12)

    @property
    def is_held(self) -> bool:
        return any(award.is_own for award in self.awards)

    @property
    def can_request(self) -> bool:
        return self.debt > 0 and self.budget >= self.minimum


def standby_orders(start: MarketView) -> list[_ProtectedLoan]:
    """Return an order for each account that owes only dollars, and is not yet below the trigger.

    Raises:
        ValueError: there is no such account.
    """
    prices = {price.market: price.price for price in start.prices}
    candidates = (_order_of(account, start) for account in start.accounts)
    healthy = (one for one in candidates if one and one.health_ppm(prices) >= BELOW_PPM)
    if orders := list(islice(healthy, MAX_LOANS)):
        return orders
    raise ValueError(
        f"no account has a loan of USDC at a health factor of {BELOW_PPM / PPM} or more, which is"
        " what protection policies protect"
    )


def _order_of(account: Account, start: MarketView) -> _ProtectedLoan | None:
    decimals = {price.market: price.decimals for price in start.prices}
    thresholds = {
        (task.venue, term.asset): term.threshold_ppm for task in start.tasks for term in task.terms
    }
    legs = legs_of(account)
    debts = [leg for leg in legs if leg.kind == DEBT]
    if [leg.market for leg in debts] != [USDC]:
        return None
    (debt,) = debts
    weights = tuple(
        (
            leg.market,
            leg.size
            * 10 ** (18 - decimals[leg.market])
            * thresholds.get((leg.venue, leg.market), PPM),
        )
        for leg in legs
        if leg.kind == COLLATERAL and leg.venue == debt.venue
    )
    budget = debt.size * BUDGET_PPM // PPM
    if budget <= 0:
        return None
    minimum, premium = ppm_ceil(budget, MINIMUM_PPM), ppm_ceil(budget, PREMIUM_PPM)
    penalty = max(min(ppm_ceil(budget, PENALTY_PPM), MAX_PENALTY), min_penalty(budget))
    return _ProtectedLoan(account.account, weights, debt.size, budget, minimum, premium, penalty)


class ProtectionSimulator:
    """The keeper's duties, its bond, and its funds on the loans' chain.

    Invariant: net profit = premiums + fees − gas − the cost of moving funds back − penalties.
    """

    def __init__(self, name: str, start: MarketView, settings: Settings) -> None:
        self._start, self._no_show_ppm = start, settings.no_show_ppm
        self._by_id = {order.id: order for order in standby_orders(start)}
        self._orders = self._by_id.values()
        self._rivals, self._rng = settings.rival_bidders(), random.Random(settings.seed)
        costs = settings.costs()
        self._conditions = None if costs is None else MarketConditions(start, costs)
        self._gas, self._bond = start.gas, start.bond_free
        self._prices = {USDC: PRICE_UNIT} | {price.market: price.price for price in start.prices}
        self._funds = sum(int(row.available) for row in start.inventory if row.asset == USDC)
        self._returning = deque[tuple[int, int]]()
        """(arrival in ms, amount) of repayments."""
        self._now_ms = start.now_ms
        self.score = Score(name, capital=self._funds, of_duties=True)

    def view(self, at_ms: int, prices: tuple[tuple[bytes, int], ...]) -> MarketView:
        """Move to the next prices, settle duties and requests, and return the policy's view."""
        self.score.ticks += 1
        self._now_ms, now_s = at_ms, at_ms // 1000
        self._prices.update(prices)
        if self._conditions is not None:
            self._conditions.advance(at_ms, self._prices)
            self._gas = self._conditions.gas()
        while self._returning and self._returning[0][0] <= at_ms:
            self._funds += self._returning.popleft()[1]
        for order in self._orders:
            while order.awards and order.awards[0].end_s <= now_s:
                self._pay_premium(order, order.awards.pop(0))
            if order.can_request and (health_ppm := order.health_ppm(self._prices)) < BELOW_PPM:
                self._request(order, health_ppm)
        offered = self._open_auctions(now_s)
        held = [order for order in self._orders if order.is_held]
        duties = {order.id: self._duty(order, auctioned=False) for order in held}
        duties |= {order.id: self._duty(order, auctioned=True) for order in offered}
        number = self._start.view + self.score.ticks
        return MarketView(
            view=number,
            now_ms=at_ms,
            seed=number,
            prices=tuple(
                Price(price.market, self._prices[price.market], price.decimals, age_ms=0)
                for price in self._start.prices
            ),
            gas=self._gas,
            inventory=(Holding(CHAIN, USDC, Wide(self._funds)),),
            bridges=LANES,
            # The rules keep half of the free bond for liquidations.
            bond_free=max(0, self._bond - sum(order.penalty for order in held)) // 2,
            duties=tuple(duties.values()),
        )

    def _open_auctions(self, now_s: int) -> list[_ProtectedLoan]:
        """Return the orders in auction."""
        due = [
            order
            for order in self._orders
            if (not order.awards or order.awards[-1].end_s - now_s <= RENEWAL_S)
            and order.can_request
        ]
        for order in due:
            if not order.auction:
                day = (now_s - self._start.now_ms // 1000 + RENEWAL_S) // DUTY_S
                order.auction = hashlib.blake2b(order.id + b"%d" % day, digest_size=32).digest()
                self.score.tasks += 1
        return due

    def _duty(self, order: _ProtectedLoan, *, auctioned: bool) -> Duty:
        if auctioned:
            earliest_s = self._now_ms // 1000 + NOTICE_S
            start_s = max(earliest_s, order.awards[-1].end_s if order.awards else 0)
            end_s, premium = start_s + DUTY_S, premium_for(order.daily_premium, DUTY_S)
        else:
            own = next(award for award in reversed(order.awards) if award.is_own)
            start_s, end_s, premium = own.start_s, own.end_s, own.premium
        return Duty(
            order.id, CHAIN, USDC, OTHER_CHAIN, Wide(order.budget), Wide(order.debt),
            order.health_ppm(self._prices) if order.debt else PPM * PPM, BELOW_PPM, TARGET_PPM,
            Wide(order.minimum), FEE_PPM, premium, order.penalty, start_s * 1000, end_s * 1000,
            auctioned, order.is_held, collateral=order.weights[0][0], gas_units=FILL_GAS_UNITS,
        )  # fmt: skip

    def apply_decisions(self, view: MarketView, decisions: tuple[Decision, ...]) -> None:
        """Award each duty in auction to the highest rebate, at the second price."""
        offered = {duty.order: duty for duty in view.duties if duty.auctioned}
        acts = {act.task: act for act in decisions if isinstance(act, Act)}
        bids = {
            task: msgspec.structs.replace(act, price=rebate)
            for task, act in acts.items()
            if (rebate := rebate_of(offered.get(task), act)) is not None
        }
        self.score.refused += len(acts) - len(bids)
        bond_free = view.bond_free
        # The rules let a keeper guard no more than the value of its bond.
        capacity = self._bond - sum(duty.budget for duty in view.duties if duty.held) if bids else 0
        for duty in offered.values():
            order, act = self._by_id[duty.order], bids.get(duty.order)
            lock, value = (0, 0) if duty.held else (duty.penalty, order.budget)
            if act is not None and (lock > bond_free or (value and value > capacity)):
                self.score.refused += 1
                act = None
            margin = duty.premium - order.budget * RIVAL_COST_PPM // PPM
            rival = self._rivals.bid(order.auction, margin, self.score.ticks)
            if act is not None and (rival is None or act.price >= rival[0]):
                bond_free, capacity = bond_free - lock, capacity - value
                self.score.duties += 1
                self._award(order, duty, act, 0 if rival is None else rival[0], None)
            elif rival is not None:
                self.score.lost += 1
                self._award(order, duty, act, *rival)
        if bids:
            held = [order for order in self._orders if order.is_held]
            # The bond must be worth the budgets, and twice the penalties.
            required = max(sum(one.budget for one in held), 2 * sum(one.penalty for one in held))
            self.score.bond = max(self.score.bond, required)

    def _award(
        self, order: _ProtectedLoan, duty: Duty, act: Act | None, rebate: int, rival: str | None
    ) -> None:
        is_own, by = rival is None, rival or self.score.policy
        start_s, end_s = duty.start_ms // 1000, duty.end_ms // 1000
        order.awards.append(_Award(is_own, start_s, end_s, duty.premium - rebate))
        self._rivals.forget(order.auction)
        order.auction = b""
        result = self._result(order, "won" if is_own else "lost")
        bid, why = (0, "") if act is None else (act.price, act.why)
        self.score.closes.append(
            msgspec.structs.replace(
                result, by=by, volume=order.budget, bid=bid, price=rebate, why=why
            )
        )

    def _request(self, order: _ProtectedLoan, health_ppm: int) -> None:
        amount = request_amount(
            order.debt, order.debt, health_ppm, TARGET_PPM,
            minimum=order.minimum, unspent=order.budget,
        )  # fmt: skip
        order.debt, order.budget = max(0, order.debt - amount), order.budget - amount
        duty = order.awards[0] if order.awards else None
        if duty is None or not duty.is_own or duty.start_s > self._now_ms // 1000:
            return
        if self._rng.randrange(PPM) < self._no_show_ppm:
            self._miss(order, amount, "the keeper was down")
        elif amount > self._funds:
            self._miss(order, amount, f"the keeper had only {self._funds} µUSD")
        else:
            self._fill(order, amount)

    def _fill(self, order: _ProtectedLoan, amount: int) -> None:
        score, fee = self.score, fill_fee(amount, FEE_PPM)
        gas = sizing.gas_cost(FILL_GAS_UNITS, self._gas[0].price_wei, self._gas[0].coin_price)
        bridge_fee = ppm_ceil(amount + fee, REBALANCE_FEE_PPM)
        self._funds -= amount
        self._returning.append((self._now_ms + RETURN_MS, amount + fee - bridge_fee))
        score.executed += 1
        score.volume += amount
        score.fees += fee
        score.gas += gas
        score.paid += bridge_fee
        score.max_inventory = max(score.max_inventory, sum(due for _, due in self._returning))
        self._book(self._result(order, "executed", amount, gas=gas, profit=fee - gas - bridge_fee))

    def _miss(self, order: _ProtectedLoan, amount: int, why: str) -> None:
        """Take the penalty. The duty and its renewal end without a premium."""
        order.awards.clear()
        self._bond -= order.penalty
        self.score.no_shows += 1
        self.score.penalties += order.penalty
        self._book(self._result(order, "missed", amount, profit=-order.penalty, why=why))

    def _pay_premium(self, order: _ProtectedLoan, award: _Award) -> None:
        """Book a duty's premium, or its part so far if the backtest ends first."""
        served_s = min(award.end_s, self._now_ms // 1000) - award.start_s
        if award.is_own and served_s > 0:
            premium = award.premium * served_s // (award.end_s - award.start_s)
            self.score.premiums += premium
            self._book(self._result(order, "served", profit=premium))

    def _result(
        self,
        order: _ProtectedLoan,
        result: str,
        volume: int = 0,
        *,
        gas: int = 0,
        profit: int = 0,
        why: str = "",
    ) -> AwardResult:
        return AwardResult(
            self._now_ms, result, "duty", "USDC", name_of(order.id), order.id.hex(),
            self.score.policy, volume, gas=gas, profit=profit, why=why,
        )  # fmt: skip

    def _book(self, result: AwardResult) -> None:
        self.score.earn(result.profit)
        self.score.closes.append(result)

    def sample(self) -> None:
        """Sample time, price, profit and the funds on the loans' chain for the plots."""
        price = next((price for name, price in self._prices.items() if name != USDC), 0)
        now = (self._now_ms, price, self.score.net, 0, 0, self._funds)
        for curve, value in zip(self.score.curves.values(), now, strict=True):
            curve.append(value)

    def finish(self) -> Score:
        """Book the premiums of the running duties, and return the score."""
        for order in self._orders:
            for award in order.awards:
                self._pay_premium(order, award)
        self.sample()
        score, elapsed_ms = self.score, self._now_ms - self._start.now_ms
        if (capital := score.capital + score.bond) and elapsed_ms:
            score.duty_return_ppm = score.net * PPM // capital
            score.yearly_premiums_ppm = score.premiums * PPM * YEAR_MS // (capital * elapsed_ms)
        score.conclude()
        return score
