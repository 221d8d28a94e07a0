"""The simulator for routing and filling policies, which use this keeper's own funds.

A routing policy moves funds between chains over lanes (one-way bridge routes). A filling policy
delivers users' cross-chain orders, in competition with simulated rivals.

    routing   As prices fall, liquidations spend USDC on `CHAIN` and earn 1 %. The collateral is
              sold on `OTHER_CHAIN`, so the funds must be bridged back, with a fee and a delay.
    filling   Orders ask for USDC on `CHAIN`, and pay a little more on `OTHER_CHAIN`. The highest
              rebate wins, and pays the second-highest. The tested policy wins a tie.

A liquidation that lacks funds counts as missed. The result is the funds' earnings, less all fees. A
policy that does nothing runs out of funds.

In the score, `places` holds the results per market, `void` counts the actions that cannot be
executed, and regret is the possible profit less the actual one. `Wide` is a 128-bit integer.
"""

import hashlib
import random
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from keeper.common.units import PPM, ceil_div
from policies.api import Act, BridgeQuote, Decision, Holding, Kind, MarketView, Order, Wide
from policies.backtest.costs import ChainCosts, MarketConditions
from policies.backtest.rivals import RivalBidders
from policies.backtest.score import AwardResult, MarketScore, Score
from policies.data.initial_state import CHAIN, USDC
from policies.lib import sizing

OTHER_CHAIN = 10
"""The chain on which seized collateral is sold and orders pay."""
USD = 10**6
SPENT_PER_PPM = 5 * USD
"""The funds that liquidations need for each ppm of a price fall."""
BONUS_PPM = 10_000
SALE_MS, PAYMENT_MS = 600_000, 600_000
"""The delays from a liquidation to its proceeds, and from a fill to its payment."""
REBALANCE_FEE_PPM = 500
ORDER_EVERY_MS = 120_000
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


class _Arrival(NamedTuple):
    """Funds that will reach a chain."""

    at_ms: int
    chain: int
    amount: int
    is_own_transfer: bool = False


@dataclass(slots=True)
class _OfferedOrder:
    """An order, and when a rival delivers it."""

    order: Order
    taken_ms: int


class InventorySimulator:
    """The keeper's own funds on two chains.

    Invariant: funds change only through spending, sales, transfers, deliveries and payments.
    """

    def __init__(
        self,
        name: str,
        start: MarketView,
        kind: Kind,
        seed: int,
        costs: ChainCosts | None = None,
        rivals: RivalBidders | None = None,
    ) -> None:
        self._start, self._kind = start, kind
        self._conditions = None if costs is None else MarketConditions(start, costs)
        self._gas = start.gas
        self._rivals = rivals or RivalBidders((), seed)
        self._rng = random.Random(seed)
        # Orders that are only watched must not change the latencies that a seed draws.
        self._order_rng = self._rng if kind is Kind.FILLING else random.Random(seed)
        own = sum(int(holding.available) for holding in start.inventory if holding.asset == USDC)
        self._balances = {CHAIN: own // 4, OTHER_CHAIN: own - own // 4}
        self._arrivals: list[_Arrival] = []
        self._own_inflows = {CHAIN: 0, OTHER_CHAIN: 0}
        self._orders: dict[bytes, _OfferedOrder] = {}
        self._prices = {price.market: price.price for price in start.prices}
        self._now, self._view_number = start.now_ms, start.view
        self._market_score = MarketScore()
        places = {"liquidations" if kind is Kind.ROUTING else "orders": self._market_score}
        self.score = Score(name, capital=own, places=places)

    def view(self, at_ms: int, prices: tuple[tuple[bytes, int], ...]) -> MarketView:
        """Advance the time and return the policy's next view."""
        self.score.ticks += 1
        self._view_number += 1
        span, self._now = max(0, at_ms - self._now), at_ms
        for arrival in [pending for pending in self._arrivals if pending.at_ms <= at_ms]:
            self._arrivals.remove(arrival)
            self._balances[arrival.chain] += arrival.amount
            self._own_inflows[arrival.chain] += arrival.amount if arrival.is_own_transfer else 0
        self._update_orders(span)
        if self._kind is Kind.ROUTING:
            self._spend(prices)
        self._prices.update(prices)
        if self._conditions is not None:
            self._conditions.advance(at_ms, self._prices)
            self._gas = self._conditions.gas()
        holdings = tuple(
            Holding(
                chain,
                USDC,
                available=Wide(balance),
                in_flight=Wide(
                    sum(
                        arrival.amount
                        for arrival in self._arrivals
                        if arrival.chain == chain and arrival.is_own_transfer
                    )
                ),
                own=Wide(self._own_inflows[chain]),  # net own transfers since the last view
            )
            for chain, balance in sorted(self._balances.items())
        )
        self._own_inflows = {CHAIN: 0, OTHER_CHAIN: 0}
        return msgspec.structs.replace(
            self._start,
            view=self._view_number,
            now_ms=at_ms,
            seed=self._view_number,
            accounts=(),
            tasks=(),
            prices=tuple(
                msgspec.structs.replace(price, price=self._prices[price.market])
                for price in self._start.prices
            ),
            inventory=holdings,
            gas=self._gas,
            bridges=LANES,
            orders=tuple(order.order for order in self._orders.values()),
        )

    def _spend(self, prices: tuple[tuple[bytes, int], ...]) -> None:
        """Spend funds on the liquidations that a price fall causes, as far as they last."""
        fall = sum(
            max(0, self._prices[name] - price) * PPM // self._prices[name] for name, price in prices
        )
        if not fall:
            return
        needed = fall * SPENT_PER_PPM
        served = min(needed, self._balances[CHAIN])
        self._balances[CHAIN] -= served
        self._arrivals.append(_Arrival(self._now + SALE_MS, OTHER_CHAIN, served))
        self.score.tasks += 1
        self._market_score.tasks += 1
        self._market_score.possible += needed * BONUS_PPM // PPM
        if served < needed:
            self.score.lost += 1
            self._market_score.lost += 1
        self._earn(served * BONUS_PPM // PPM)

    def _update_orders(self, span_ms: int) -> None:
        """Remove finished orders and add new ones. A routing policy only watches them."""
        fills = self._kind is Kind.FILLING
        for name, offered in list(self._orders.items()):
            if min(offered.taken_ms, offered.order.deadline_ms) <= self._now:
                self.score.lost += fills and offered.taken_ms <= self._now
                self._market_score.lost += fills and offered.taken_ms <= self._now
                del self._orders[name]
                self._rivals.forget(name)
        if self._order_rng.randrange(ORDER_EVERY_MS) >= span_ms:
            return
        asked_amount = self._order_rng.randrange(1_000, 20_000) * USD
        spread = asked_amount * self._order_rng.randrange(6_000) // PPM
        name = hashlib.blake2b(self._view_number.to_bytes(8, "big"), digest_size=32).digest()
        order = Order(
            name, origin=OTHER_CHAIN, destination=CHAIN, settler=b"\x0c" * 20, given=USDC,
            given_amount=Wide(asked_amount + spread), asked=USDC, asked_amount=Wide(asked_amount),
            deadline_ms=self._now + 600_000, auctioned=fills, max_rebate=spread if fills else 0,
        )  # fmt: skip
        self._orders[name] = _OfferedOrder(
            order, self._now + self._order_rng.randrange(5_000, 300_000)
        )
        if fills:
            self.score.tasks += 1
            self._market_score.tasks += 1
            self._market_score.possible += spread

    def apply_decisions(self, view: MarketView, decisions: tuple[Decision, ...]) -> None:
        """Execute the policy's decisions, as far as funds and lanes allow."""
        for act in decisions:
            if not isinstance(act, Act):
                continue
            # A node delivers an order without reading the steps.
            if self._kind is Kind.FILLING and act.task in self._orders:
                self._deliver(self._orders.pop(act.task).order, act)
            for step in act.steps:
                numbers = dict(step.numbers)
                if step.kind == "bridge":
                    lane = next(
                        (bridge for bridge in view.bridges if bridge.bridge == step.venue), None
                    )
                    if lane is not None and step.chain == lane.origin:
                        self._bridge(lane, int(numbers.get("amount", 0)), act)

    def _bridge(self, lane: BridgeQuote, amount: int, act: Act) -> None:
        # `coin_cost` is the gas and the bridge's native-token fee, in the asset's unit.
        fee = ceil_div(amount * lane.fee_ppm, PPM) + lane.fee_fixed + lane.coin_cost
        if not fee < amount <= min(self._balances[lane.origin], int(lane.capacity)):
            self.score.void += 1
            return
        latency_ms = self._rng.randrange(lane.p50_ms, lane.p95_ms)
        self._balances[lane.origin] -= amount
        self._own_inflows[lane.origin] -= amount
        self._arrivals.append(
            _Arrival(self._now + latency_ms, lane.destination, amount - fee, is_own_transfer=True)
        )
        self._record_execution(amount, fee, -fee, act)

    def _deliver(self, order: Order, act: Act) -> None:
        asked_amount, given_amount = int(order.asked_amount), int(order.given_amount)
        if asked_amount > self._balances[order.destination]:
            self.score.void += 1
            return
        gas = self._gas[0]
        fee = sizing.gas_cost(250_000, gas.price_wei, gas.coin_price)
        fee += ceil_div(given_amount * REBALANCE_FEE_PPM, PPM)
        rebate = self._rival_rebate(order, profit=given_amount - asked_amount - fee)
        if act.price < rebate:
            self.score.lost += 1
            self._market_score.lost += 1
            return
        self.score.rebates += rebate
        fee += rebate
        self._balances[order.destination] -= asked_amount
        paid_at_ms = self._now + PAYMENT_MS + LANES[0].p95_ms
        self._arrivals.append(_Arrival(paid_at_ms, order.destination, given_amount - fee))
        self._record_execution(asked_amount, fee, given_amount - asked_amount - fee, act)

    def _rival_rebate(self, order: Order, profit: int) -> int:
        """Return the rivals' best bid for an order, or 0."""
        best = self._rivals.bid(order.order, profit, self.score.ticks)
        self._rivals.forget(order.order)
        return 0 if best is None else best[0]

    def _record_execution(self, volume: int, fee: int, profit: int, act: Act) -> None:
        score = self.score
        score.executed += 1
        score.volume += volume
        score.paid += fee
        score.predicted += act.profit
        self._market_score.executed += 1
        self._market_score.volume += volume
        score.closes.append(
            AwardResult(
                self._now, "executed", self._kind.value, "USDC", "", act.task.hex(), score.policy,
                volume, price=fee, profit=profit, predicted=act.profit, why=act.why,
            )
        )  # fmt: skip
        self._earn(profit)

    def _earn(self, amount: int) -> None:
        self.score.gross += max(0, amount)
        self.score.earn(amount)
        self._market_score.net += amount

    def sample(self) -> None:
        """Sample time, price, profit, bad debt (0), regret and the keeper's funds for the plots."""
        score = self.score
        price = next((price for name, price in self._prices.items() if name != USDC), 0)
        own = sum(self._balances.values()) + sum(arrival.amount for arrival in self._arrivals)
        now = (self._now, price, score.net, 0, self._market_score.possible - score.net, own)
        for curve, value in zip(score.curves.values(), now, strict=True):
            curve.append(value)

    def finish(self) -> Score:
        """Return the score."""
        self.score.regret = max(0, self._market_score.possible - self.score.net)
        self.score.conclude()
        return self.score
