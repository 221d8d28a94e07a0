"""Simulate a keeper that fills orders with one policy and moves its funds with another.

    an order becomes final ─▶ all fillers bid ─▶ the routing policy, with the orders that remain

Either of the keeper's policies may be the tested one. The rivals only fill.

In the score, `places` groups the orders by their outcome, and has the transfers under `TRANSFERS`.
"""

import heapq
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from policies.api import Act, BridgeQuote, Decision, Defer, Kind, MarketView, Order, Price, Wide
from policies.backtest.rival_policies import RivalFault, RunningRival
from policies.backtest.routing.auctions import SimulatedFiller, as_offered, award
from policies.backtest.routing.flow import FILLER, ROUTER, OrderFlow
from policies.backtest.routing.funds import FILL_GAS, SimulatedFunds
from policies.backtest.routing.rounds import ROUND_MS, Rounds
from policies.backtest.score import AwardResult, MarketScore, Score
from policies.backtest.trial import Settings
from policies.data.initial_state import PRICE_UNIT, USDC
from policies.data.orders import PastOrder
from policies.lib.skip_causes import NO_FUNDS, TOO_LATE
from policies.records.format import RecordedMarket

BUILT_IN_ROUTER, BUILT_IN_FILLER = "policies.routing:Routing", "policies.filling:Filling"
OBSERVER = "policies.observer:Observer"
"""These three have no timers, so they need no rounds while nothing happens."""
FORECAST_MS = 60 * ROUND_MS
"""The built-in router's forecast of an outflow falls to a millionth within this time."""
MAX_SHOWN = 256
"""Orders in a view, the largest first, as on a node."""
MAX_REASONS = 1_000
"""Different reasons that are counted. A policy may put a new figure into each."""

FILLED, TRANSFERS = "filled", "transfers"
EXPIRED = "expired before they were final"
DECLINED = "declined by the filling policy"
OUTBID = "a rival won the auction"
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
    since_ms: int
    is_wanted: bool = False
    """Whether the filling policy lacks only the funds."""
    why: str = ""
    limit: str = ""


class OrderSimulator:
    """One keeper, its rivals and a flow of orders.

    Args:
        name: the tested policy's.
        target: its class.
        flow: the orders and the terms.
        settings: the kind of the tested policy, the funds, the finality and the other policies.
        others: those of `settings.against`, running.
    """

    def __init__(
        self,
        name: str,
        target: str,
        flow: OrderFlow,
        settings: Settings,
        others: Sequence[RunningRival],
    ) -> None:
        self._flow, self._seed, self._finality_ms = flow, settings.seed, settings.finality_s * 1000
        self._tests_filler = settings.kind is Kind.FILLING
        roles = [one.role for one in settings.against]
        own = dict(zip(roles, others, strict=True))
        rivals = [one for one in zip(roles, others, strict=True) if one[0] not in (FILLER, ROUTER)]
        for role in own.keys() & {FILLER, ROUTER}:
            own[role].feed.signals = settings.signals
        funds = partial(SimulatedFunds, flow, settings.funds, self._finality_ms)
        self._own = SimulatedFiller(name, b"0", funds(), own.get(FILLER))
        self._fillers = [self._own] + [
            SimulatedFiller(f"rival {at}", b"%d" % at, funds(), rival)
            for at, (_, rival) in enumerate(rivals, 1)
        ]
        self._funds, self._router = self._own.funds, own.get(ROUTER)
        targets = [(one.role, one.target) for one in settings.against]
        targets.append((FILLER if self._tests_filler else ROUTER, target))
        self._router_target = dict(targets).get(ROUTER)
        self._has_timed_filler = any(
            role != ROUTER and one not in (BUILT_IN_FILLER, OBSERVER) for role, one in targets
        )
        self._rounds = Rounds(flow.orders[0].at_ms)
        self._start_ms = self._event_ms = self._rounds.now_ms
        self._base = MarketView(0, 0, 0, prices=(Price(USDC, PRICE_UNIT, 6, 0),), gas=flow.gas)
        self._routing_view = self._base
        self._lanes: tuple[BridgeQuote, ...] = ()
        self._is_new = True
        """Whether the orders or any funds differ from those of the previous round."""
        self._has_moved = False
        """Whether this round has had a fill or a transfer."""
        self._coming = deque(enumerate(flow.orders))
        self._waiting: dict[bytes, _Waiting] = {}
        self._deadlines: list[tuple[int, bytes]] = []
        self._deferred_ms: list[int] = []
        self._fault: RivalFault | None = None
        self._refusals, self._skips = Counter[str](), Counter[str]()
        self._declined: tuple[int, str] = (0, "")
        self.score = Score(name, capital=settings.funds, tasks=len(flow.orders))

    # --- time

    def ticks(self, is_idle_on: Callable[[MarketView], bool]) -> Iterator[RecordedMarket]:
        """Yield the times of the rounds. `is_idle_on` asks the tested policy, without an effect."""
        rounds, ask = self._rounds, self._router.is_idle_on if self._router else is_idle_on

        def is_idle_at(at_ms: int) -> bool:
            try:
                return ask(self._at(self._routing_view, at_ms))
            except RivalFault as fault:
                self._fault = fault
                return False

        has_timed_router = self._router_target not in (None, BUILT_IN_ROUTER, OBSERVER)
        while True:
            yield RecordedMarket(at_ms=rounds.now_ms, prices=())
            if not (self._coming or self._waiting):
                return
            if not self._flow.skips_rounds or self._can_still_fill(has_timed_router):
                rounds.play_until(rounds.now_ms + ROUND_MS)
            if self._has_moved:
                self._event_ms = rounds.now_ms + ROUND_MS
            elif self._is_new:
                self._event_ms = self._next_event_ms()
            next_ms = min([self._event_ms, *self._deferred_ms])
            rounds.advance(next_ms, is_idle_at if has_timed_router else None)

    def _can_still_fill(self, has_timed_router: bool) -> bool:
        """Return whether a policy with a timer could get a waiting order filled."""
        return any(
            waiting.order.asked_amount <= max(filler.funds.total for filler in self._fillers)
            for waiting in self._waiting.values()
            if self._has_timed_filler or (has_timed_router and waiting.is_wanted)
        )

    def _next_event_ms(self) -> int:
        fillers = self._fillers if self._waiting else self._fillers[:1]
        times = [filler.funds.next_change_ms() for filler in fillers]
        times += [at_ms for at_ms, _ in self._deadlines[:1]]
        times += [self._coming[0][1].at_ms + self._finality_ms] if self._coming else []
        return min(at_ms for at_ms in times if at_ms is not None)

    def _at(self, view: MarketView, at_ms: int) -> MarketView:
        number = (at_ms - self._start_ms) // ROUND_MS + 1
        return replace(view, view=number, now_ms=at_ms, seed=self._seed << 32 | number)

    # --- a round

    def view(self, at_ms: int, prices: tuple[tuple[bytes, int], ...]) -> MarketView:
        """Advance the time, and return the tested policy's view.

        Raises:
            RivalFault: another policy failed.
        """
        del prices
        if self._fault is not None:
            raise self._fault
        self.score.ticks += 1
        self._base, self._deferred_ms = self._at(self._base, at_ms), []
        self._is_new, self._has_moved = at_ms >= self._event_ms, False
        for filler in self._fillers:
            filler.funds.advance(at_ms)
        if self._is_new:
            self._rounds.play_until(at_ms + ROUND_MS)
            self._expire(at_ms)
            self._admit(at_ms)
            # Only a routing policy's node quotes its bridges.
            self._lanes = self._funds.lanes() if self._router_target else ()
        if self._tests_filler:
            return self._view_of(self._own)
        self._fill(())
        return self._next_routing_view()

    def apply_decisions(self, view: MarketView, decisions: tuple[Decision, ...]) -> None:
        """Apply the tested policy's decisions, and finish the round.

        Raises:
            RivalFault: another policy failed.
        """
        del view
        if not self._tests_filler:
            self._send(decisions)
            return
        self._fill(decisions)
        if self._router is not None:
            self._send(self._router.decide(self._next_routing_view()))

    def _admit(self, now_ms: int) -> None:
        """Add the orders that have become final."""
        while self._coming and self._coming[0][1].at_ms + self._finality_ms <= now_ms:
            order = _order_of(*self._coming.popleft())
            if order.deadline_ms <= now_ms:
                self._book_order(_Waiting(order, now_ms), EXPIRED)
            else:
                self._waiting[order.order] = _Waiting(order, now_ms)
                heapq.heappush(self._deadlines, (order.deadline_ms, order.order))

    def _expire(self, now_ms: int) -> None:
        while self._deadlines and (
            self._deadlines[0][0] <= now_ms or self._deadlines[0][1] not in self._waiting
        ):
            if waiting := self._waiting.pop(heapq.heappop(self._deadlines)[1], None):
                self._book_order(waiting, self._cause_of_miss(waiting))

    def _shown(self) -> list[_Waiting]:
        waiting = self._waiting.values()
        largest = heapq.nlargest(MAX_SHOWN, waiting, key=lambda one: one.order.given_amount)
        return sorted(largest, key=lambda one: one.order.order)

    def _offered(self, waiting: _Waiting) -> Order:
        return as_offered(waiting.order, self._base.now_ms - waiting.since_ms)

    def _view_of(self, filler: SimulatedFiller) -> MarketView:
        return replace(
            self._base,
            inventory=filler.funds.for_filling(),
            orders=tuple(map(self._offered, self._shown())),
            bridges=self._lanes if filler is self._own else (),
            auctions=filler.auctions,
        )

    def _next_routing_view(self) -> MarketView:
        inventory = self._funds.for_routing()
        if self._router_target == BUILT_IN_ROUTER and inventory != self._routing_view.inventory:
            self._rounds.play_until(self._base.now_ms + FORECAST_MS)
        orders = tuple(waiting.order for waiting in self._shown())
        view = replace(self._base, inventory=inventory, orders=orders, bridges=self._lanes)
        self._routing_view = view
        return view

    def _fill(self, tested: Sequence[Decision]) -> None:
        """Collect every filler's bids, and let each order's winner deliver it."""
        if not (self._waiting and (self._is_new or self._has_timed_filler)):
            return
        bids: dict[bytes, dict[SimulatedFiller, int]] = {}
        for filler in self._fillers:
            decisions = filler.policy.decide(self._view_of(filler)) if filler.policy else tested
            free = dict(filler.funds.balances)
            for decision in decisions:
                waiting = self._waiting.get(decision.task)
                if waiting is None or filler in bids.get(decision.task, ()):
                    continue
                if filler is self._own and not (waiting.why and TOO_LATE in decision.why):
                    waiting.why = decision.why
                    waiting.is_wanted = isinstance(decision, Act) or NO_FUNDS in decision.why
                chain, amount = waiting.order.destination, waiting.order.asked_amount
                if isinstance(decision, Act) and decision.price >= 0 and amount <= free[chain]:
                    free[chain] -= amount
                    bids.setdefault(decision.task, {})[filler] = decision.price
        for task, offers in bids.items():
            self._deliver(self._waiting.pop(task), offers)

    def _deliver(self, waiting: _Waiting, bids: dict[SimulatedFiller, int]) -> None:
        order = self._offered(waiting)
        winner, rebate = award(order, bids, self._fillers, self._base.view, self._seed)
        outcome = FILLED
        if winner is not self._own:
            outcome = OUTBID if self._own in bids else self._cause_of_miss(waiting)
        payment = order.given_amount - rebate
        winner.funds.fill(order.origin, order.destination, order.asked_amount, payment)
        self._book_order(waiting, outcome, winner.name, bids.get(self._own, 0), rebate)
        self._has_moved = True

    def _send(self, decisions: Sequence[Decision]) -> None:
        """Send the transfers that a node would accept."""
        for decision in decisions:
            if isinstance(decision, Defer) and decision.until_ms > self._base.now_ms:
                self._deferred_ms.append(decision.until_ms + ROUND_MS)
            if not isinstance(decision, Act):
                _count(self._skips, decision.why)
            elif isinstance(sent := self._funds.send(decision), str):
                self.score.refused += 1
                _count(self._refusals, sent)
            else:
                self.score.paid += sent.fee
                row = AwardResult(
                    self._base.now_ms, TRANSFERS, "transfer", "USDC",
                    f"{sent.origin} {sent.destination}", decision.task.hex(), self.score.policy,
                    sent.amount, gas=sent.gas, profit=-sent.fee - sent.gas, why=decision.why,
                )  # fmt: skip
                self._book(row)
                self._has_moved = True
        if self._waiting and (self._is_new or self._has_moved) and self._flow.bridges:
            room = max(map(self._funds.room, self._flow.bridges))
            for waiting in () if room.value else self._waiting.values():
                waiting.limit = room.setting

    # --- the score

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

    def _book_order(
        self, waiting: _Waiting, outcome: str, by: str = "", bid: int = 0, rebate: int = 0
    ) -> None:
        score, order, gas, profit = self.score, waiting.order, 0, 0
        amount, fee = int(order.asked_amount), int(order.given_amount - order.asked_amount)
        if outcome == FILLED:
            gas = self._funds.gas_cost(order.destination, FILL_GAS)
            profit = fee - rebate - gas
            score.executed += 1
            score.volume += amount
            score.gross += fee
            score.rebates += rebate
        row = AwardResult(
            self._base.now_ms, outcome, "order", "USDC", f"{order.origin} {order.destination}",
            order.order.hex(), by, amount, bid, rebate, gas, profit, why=waiting.why,
        )  # fmt: skip
        self._book(row).possible += fee

    def _book(self, row: AwardResult) -> MarketScore:
        """Add a row, whose `account` holds its origin and its destination."""
        score = self.score
        score.gas += row.gas
        score.earn(row.profit)
        if row.profit:
            score.earnings.append((row.at_ms, row.profit))
        score.closes.append(row)
        group = score.places.setdefault(row.result, MarketScore())
        group.tasks += 1
        group.volume += row.volume
        group.net += row.profit
        return group

    def sample(self) -> None:
        """Sample the time, the profit and the funds for the plots."""
        score = self.score
        point = {"at_ms": self._base.now_ms, "profit": score.net, "equity": self._funds.total}
        for name, value in point.items():
            score.curves[name].append(value)

    def finish(self) -> Score:
        """Return the score, with the reasons for which the policies did nothing."""
        score, filler = self.score, self._own.policy or self._own
        router = self._router.name if self._router else score.policy
        for why, times in self._refusals.most_common(1):
            score.caveats.append(f"A node refuses {times:,} acts of {router}: {why}.")
        if TRANSFERS not in score.places and self._router_target not in (None, OBSERVER):
            reasons = "".join(f": {why}" for why, _ in self._skips.most_common(1))
            score.caveats.append(f"{router} sent no transfer{reasons}.")
        if not score.executed and self._declined[1]:
            score.caveats.append(f"{filler.name} filled nothing: {self._declined[1]}.")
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
