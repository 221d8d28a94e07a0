"""Simulate a keeper that fills orders with one policy and moves its funds with another.

    an order becomes final ─▶ the filling policy ─▶ the routing policy, with the orders that remain

The tested policy is the routing policy. The simulator steps from event to event, with rounds that
become rarer after each. No rival fills an order, so the keeper pays no rebate.

In the score, `places` groups the orders by their outcome, and has the transfers under `TRANSFERS`.
"""

import heapq
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import msgspec

from keeper.common.units import ceil_div
from policies.api import Act, Decision, Gas, Holding, Kind, MarketView, Order, Price, Skip, Wide
from policies.backtest.costs import CHAINS
from policies.backtest.rival_policies import RunningRival
from policies.backtest.routing.flow import OrderFlow
from policies.backtest.routing.funds import SimulatedFunds
from policies.backtest.score import AwardResult, MarketScore, Score
from policies.backtest.trial import Settings
from policies.data.initial_state import PRICE_UNIT, USDC
from policies.data.orders import PastOrder
from policies.lib import sizing
from policies.records.format import RecordedMarket
from policies.views import DEFINITIONS

ROUND_MS = DEFINITIONS[Kind.ROUTING].min_interval_ms
CLOSE_ROUNDS, MAX_PAUSE_MS = 2, 3_600_000
"""After an event, this many rounds follow as on a node. The pauses then grow fourfold."""
DEFAULT_CHAIN = "base"
FILL_GAS, SEND_GAS, DELIVERY_GAS = 135_000, 216_000, 237_000
"""Measured gas; the first two include their approval."""
MAX_SHOWN = 256
"""Orders in a view, the largest first, as on a node."""
MAX_REASONS = 1_000
"""Different reasons that are counted. A policy may put a new figure into each."""

FILLED, TRANSFERS = "filled", "transfers"
EXPIRED = "expired before they were final"
DECLINED = "declined by the filling policy"
TOO_LARGE = "larger than all funds"
UNPAID = "funds awaited payment"
LATE = "a transfer came too late"
LIMITED = "funds held back by routing."
"""The setting of `[routing]` follows."""
ELSEWHERE = "funds lay on another chain"


@dataclass(slots=True)
class _Waiting:
    """A final order, and what has kept the keeper from filling it."""

    order: Order
    is_wanted: bool = False
    """Whether the filling policy would fill it if funds were no concern."""
    why: str = ""
    limit: str = ""


class OrderSimulator:
    """One keeper and a flow of orders.

    Args:
        name: the tested policy's.
        flow: the orders and the terms.
        settings: the funds, the finality and the gas. Only a routing policy gets lanes.
        fillers: the filling policy twice. The second sees ample funds, which tells an order that
            the policy declines from one that lacks funds.
    """

    def __init__(
        self, name: str, flow: OrderFlow, settings: Settings, fillers: Sequence[RunningRival]
    ) -> None:
        self._flow, (self._filler, self._funded_filler) = flow, fillers
        self._finality_ms = settings.finality_s * 1000
        self._has_lanes = settings.kind is Kind.ROUTING
        costs = settings.costs() or CHAINS[DEFAULT_CHAIN]
        self._fill_gas, send_gas, self._transfer_gas = (
            sizing.gas_cost(units, costs.calm_wei, costs.token_price)
            for units in (FILL_GAS, SEND_GAS, SEND_GAS + DELIVERY_GAS)
        )
        self._funds = SimulatedFunds(flow, settings.funds, self._finality_ms, send_gas)
        self._base = MarketView(
            view=0,
            now_ms=0,
            seed=0,
            prices=(Price(USDC, PRICE_UNIT, 6, 0),),
            gas=tuple(Gas(chain, costs.calm_wei, costs.token_price) for chain in flow.chains),
        )
        self._seed = settings.seed
        self._coming = deque(enumerate(flow.orders))
        self._waiting: dict[bytes, _Waiting] = {}
        self._deadlines: list[tuple[int, bytes]] = []
        self._has_acted = False
        self._refusals, self._skips = Counter[str](), Counter[str]()
        self._declined: tuple[int, str] = (0, "")
        self.score = Score(name, capital=settings.funds, tasks=len(flow.orders))

    def ticks(self, is_idle_on: Callable[[MarketView], bool]) -> Iterator[RecordedMarket]:
        """Yield the times of the rounds. Each depends on the decisions in the one before."""
        now_ms, quiet_rounds = self._flow.orders[0].at_ms // ROUND_MS * ROUND_MS, 0
        while True:
            yield RecordedMarket(at_ms=now_ms, prices=())
            if not (self._coming or self._waiting):
                return
            quiet_rounds = 0 if self._has_acted else quiet_rounds + 1
            growth = 4 ** min(max(0, quiet_rounds - CLOSE_ROUNDS), 5) * self._flow.skips_rounds
            pause_ms = min(max(1, growth) * ROUND_MS, MAX_PAUSE_MS)
            event_ms = ceil_div(self._next_event_ms(), ROUND_MS) * ROUND_MS
            # A policy that measures rates needs the round before an event too.
            now_ms = max(now_ms + ROUND_MS, min(now_ms + pause_ms, event_ms - ROUND_MS))

    def _next_event_ms(self) -> int:
        times = [self._funds.next_change_ms(), *(at_ms for at_ms, _ in self._deadlines[:1])]
        times += [self._coming[0][1].at_ms + self._finality_ms] if self._coming else []
        return min(at_ms for at_ms in times if at_ms is not None)

    def view(self, at_ms: int, prices: tuple[tuple[bytes, int], ...]) -> MarketView:
        """Advance the time, let the filling policy act, and return the routing policy's view.

        Raises:
            RivalFault: the filling policy failed.
        """
        del prices
        self.score.ticks += 1
        self._has_acted = False
        self._base = msgspec.structs.replace(
            self._base,
            view=self.score.ticks,
            now_ms=at_ms,
            seed=self._seed << 32 | self.score.ticks,
        )
        self._funds.advance(at_ms)
        self._expire(at_ms)
        lanes = self._funds.lanes() if self._has_lanes else ()
        base = msgspec.structs.replace(self._base, bridges=lanes)
        self._admit(base)
        if self._waiting:
            self._fill(base)
        inventory = self._funds.for_routing()
        return msgspec.structs.replace(base, inventory=inventory, orders=self._shown(False))

    def _admit(self, base: MarketView) -> None:
        """Add the orders that have become final."""
        while self._coming and self._coming[0][1].at_ms + self._finality_ms <= base.now_ms:
            waiting = _Waiting(_order_of(*self._coming.popleft()))
            order = waiting.order
            if order.deadline_ms <= base.now_ms:
                self._end(waiting, EXPIRED)
                continue
            ample = Wide(max(self.score.capital, int(order.asked_amount)))
            funds = tuple(Holding(chain, USDC, ample) for chain in self._flow.chains)
            alone = msgspec.structs.replace(base, inventory=funds, orders=(_auctioned(order),))
            for decision in self._funded_filler.decide(alone):
                if decision.task == order.order:
                    waiting.is_wanted, waiting.why = not isinstance(decision, Skip), decision.why
            self._waiting[order.order] = waiting
            heapq.heappush(self._deadlines, (order.deadline_ms, order.order))

    def _shown(self, is_auctioned: bool) -> tuple[Order, ...]:
        orders = (waiting.order for waiting in self._waiting.values())
        largest = heapq.nlargest(MAX_SHOWN, orders, key=lambda order: order.given_amount)
        ordered = sorted(largest, key=lambda order: order.order)
        return tuple(map(_auctioned, ordered) if is_auctioned else ordered)

    def _fill(self, base: MarketView) -> None:
        funds = self._funds
        view = msgspec.structs.replace(
            base, inventory=funds.for_filling(), orders=self._shown(True)
        )
        for act in self._filler.decide(view):
            if not isinstance(act, Act) or act.price < 0 or act.task not in self._waiting:
                continue
            order = self._waiting[act.task].order
            amount, payment = int(order.asked_amount), int(order.given_amount)
            if amount <= funds.balances[order.destination]:
                funds.fill(order.origin, order.destination, amount, payment)
                self._has_acted = True
                self._end(self._waiting.pop(act.task), FILLED)

    def _expire(self, now_ms: int) -> None:
        while self._deadlines and (
            self._deadlines[0][0] <= now_ms or self._deadlines[0][1] not in self._waiting
        ):
            if waiting := self._waiting.pop(heapq.heappop(self._deadlines)[1], None):
                self._end(waiting, self._cause_of_miss(waiting))

    def _cause_of_miss(self, waiting: _Waiting) -> str:
        funds, amount, chain = self._funds, waiting.order.asked_amount, waiting.order.destination
        if amount > funds.total:
            return TOO_LARGE
        if not waiting.is_wanted:
            self._declined = max(self._declined, (int(amount), waiting.why))
            return DECLINED
        if amount <= funds.balances[chain] + funds.in_flight[chain]:
            return LATE if funds.awaited_transfer(chain) else UNPAID
        if amount > funds.total - funds.unpaid:
            return UNPAID
        return LIMITED + waiting.limit if waiting.limit else ELSEWHERE

    def _end(self, waiting: _Waiting, outcome: str) -> None:
        score, order = self.score, waiting.order
        amount, fee = int(order.asked_amount), int(order.given_amount - order.asked_amount)
        gas, profit = (self._fill_gas, fee - self._fill_gas) if outcome == FILLED else (0, 0)
        if outcome == FILLED:
            score.executed += 1
            score.volume += amount
            score.gross += fee
        self._book(outcome, "order", order.order, amount, gas, profit).possible += fee

    def _book(
        self, outcome: str, kind: str, task: bytes, amount: int, gas: int, profit: int
    ) -> MarketScore:
        score = self.score
        score.gas += gas
        score.earn(profit)
        if profit:
            score.earnings.append((self._base.now_ms, profit))
        row = self._base.now_ms, outcome, kind, "USDC", "", task.hex(), score.policy, amount
        score.closes.append(AwardResult(*row, gas=gas, profit=profit))
        group = score.places.setdefault(outcome, MarketScore())
        group.tasks += 1
        group.volume += amount
        group.net += profit
        return group

    def apply_decisions(self, view: MarketView, decisions: tuple[Decision, ...]) -> None:
        """Send the transfers that a node would accept."""
        del view
        for decision in decisions:
            if not isinstance(decision, Act):
                _count(self._skips, decision.why)
            elif isinstance(sent := self._funds.send(decision), str):
                self.score.refused += 1
                _count(self._refusals, sent)
            else:
                (amount, fee), gas, self._has_acted = sent, self._transfer_gas, True
                self.score.paid += fee
                self._book(TRANSFERS, "transfer", decision.task, amount, gas, -fee - gas)
        if self._waiting and not (room := self._funds.room()).value:
            for waiting in self._waiting.values():
                waiting.limit = room.setting

    def sample(self) -> None:
        """Sample the time, the profit and the funds for the plots."""
        score = self.score
        point = {"at_ms": self._base.now_ms, "profit": score.net, "equity": self._funds.total}
        for name, value in point.items():
            score.curves[name].append(value)

    def finish(self) -> Score:
        """Return the score, with the reasons for which the policies did nothing."""
        score = self.score
        for why, times in self._refusals.most_common(1):
            score.caveats.append(f"A node refuses {times:,} acts of {score.policy}: {why}.")
        if TRANSFERS not in score.places and self._has_lanes:
            reasons = "".join(f": {why}" for why, _ in self._skips.most_common(1))
            score.caveats.append(f"{score.policy} sent no transfer{reasons}.")
        if not score.executed and self._declined[1]:
            score.caveats.append(f"{self._filler.name} filled nothing: {self._declined[1]}.")
        score.conclude()
        return score


def _count(reasons: Counter[str], why: str) -> None:
    if why in reasons or len(reasons) < MAX_REASONS:
        reasons[why] += 1


def _order_of(number: int, past: PastOrder) -> Order:
    return Order(
        number.to_bytes(32, "big"), past.origin, past.destination, settler=b"\x0c" * 20,
        given=USDC, given_amount=Wide(past.amount + past.fee), asked=USDC,
        asked_amount=Wide(past.amount), deadline_ms=past.deadline_ms,
    )  # fmt: skip


def _auctioned(order: Order) -> Order:
    """Return an order as a filling policy sees it."""
    spread = int(order.given_amount - order.asked_amount)
    return msgspec.structs.replace(order, auctioned=True, max_rebate=spread)
