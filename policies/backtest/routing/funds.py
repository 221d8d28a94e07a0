"""A simulated keeper's dollars on each chain, and its transfers within the node's limits.

fill ── final, and attested ──▶ paid at the order's origin
transfer ── final at its origin ──▶ arrives ── final again ──▶ no longer counts as open
"""

import heapq
from collections import deque
from itertools import permutations
from typing import NamedTuple

from keeper.common.routing_limits import LimitUse, SendingRoom, sending_room
from keeper.common.units import PPM, ppm_ceil
from policies.api import Act, BridgeQuote, Holding, Wide
from policies.backtest.routing.flow import OrderFlow
from policies.data.initial_state import USDC

BRIDGE = b"\x0a" * 20
"""The simulated bridge's address."""
SECURITY = 3
"""CCTP's class: one company signs."""
HANDLING_MS = 30_000
"""From the finality of a fill or a transfer until a keeper has relayed it and it is mined."""


class _Incoming(NamedTuple):
    at_ms: int
    chain: int
    amount: int
    expected: int
    """The amount that a policy sees in flight; 0 for an order's payment."""


class _Transfer(NamedTuple):
    sent_ms: int
    origin: int
    amount: int
    ends_ms: int


class SimulatedFunds:
    """The balances of one keeper. They change only by fills, payments and transfers."""

    def __init__(self, flow: OrderFlow, total: int, finality_ms: int, send_gas: int) -> None:
        self._flow, self._finality_ms, self._send_gas = flow, finality_ms, send_gas
        self.balances = dict.fromkeys(flow.chains, total // len(flow.chains))
        self.in_flight = dict.fromkeys(flow.chains, 0)
        self.unpaid = 0
        """The payments for delivered orders that have not arrived."""
        self._own = dict.fromkeys(flow.chains, 0)
        self._arrivals: list[_Incoming] = []
        self._transfers = deque[_Transfer]()
        self._now_ms = 0

    @property
    def total(self) -> int:
        """All funds, wherever they are."""
        return sum(self.balances.values()) + sum(self.in_flight.values()) + self.unpaid

    def advance(self, now_ms: int) -> None:
        """Credit what has arrived, and forget the transfers that no limit counts any more."""
        self._now_ms = now_ms
        while self._arrivals and self._arrivals[0].at_ms <= now_ms:
            _, chain, amount, expected = heapq.heappop(self._arrivals)
            self.balances[chain] += amount
            self.in_flight[chain] -= expected
            if expected:
                self._own[chain] += amount
            else:
                self.unpaid -= amount
        while self._transfers and max(self._limit_ends(self._transfers[0])) <= now_ms:
            self._transfers.popleft()

    def next_change_ms(self) -> int | None:
        """Return when funds next arrive, or a transfer next leaves a limit."""
        ends = (end for one in self._transfers for end in self._limit_ends(one))
        arrival = (one.at_ms for one in self._arrivals[:1])
        return min((at for at in (*ends, *arrival) if at > self._now_ms), default=None)

    def _limit_ends(self, transfer: _Transfer) -> tuple[int, int]:
        return transfer.ends_ms, transfer.sent_ms + self._flow.limits.window_s * 1000

    def room(self) -> SendingRoom:
        """Return what the node's limits allow now."""
        limits, since_ms = self._flow.limits, self._now_ms - self._flow.limits.window_s * 1000
        if self._flow.bridge.p95_s > limits.deadline_s:
            return SendingRoom(0, "deadline_s", "the lane takes longer than deadline_s")
        recent = [one.amount for one in self._transfers if one.sent_ms > since_ms]
        opened = [one.amount for one in self._transfers if one.ends_ms > self._now_ms]
        return sending_room(limits, LimitUse(len(opened), len(recent), sum(recent), sum(opened)))

    def lanes(self) -> tuple[BridgeQuote, ...]:
        """Return the lanes as a policy sees them."""
        terms, capacity = self._flow.bridge, Wide(self.room().value)
        return tuple(
            BridgeQuote(
                BRIDGE, origin, destination, USDC, fee_ppm=terms.ceiling_ppm, fee_fixed=0,
                p50_ms=terms.p95_s * 500, p95_ms=terms.p95_s * 1000, security=SECURITY,
                capacity=capacity, coin_cost=self._send_gas, wait_ms=self._finality_ms,
            )
            for origin, destination in permutations(self._flow.chains, 2)
        )  # fmt: skip

    def awaited_transfer(self, chain: int) -> bool:
        """Return whether a transfer to a chain is in flight, or has arrived only in this round."""
        return self.in_flight[chain] > 0 or self._own[chain] > 0

    def for_filling(self) -> tuple[Holding, ...]:
        """Return the balances as a filling policy sees them."""
        return tuple(Holding(chain, USDC, Wide(held)) for chain, held in self.balances.items())

    def for_routing(self) -> tuple[Holding, ...]:
        """Return the balances, with the own transfers since the previous call."""
        own, self._own = self._own, dict.fromkeys(self._own, 0)
        return tuple(
            Holding(chain, USDC, Wide(held), Wide(self.in_flight[chain]), own=Wide(own[chain]))
            for chain, held in self.balances.items()
        )

    def fill(self, origin: int, destination: int, amount: int, payment: int) -> None:
        """Deliver an order from the balance, which covers it."""
        self.balances[destination] -= amount
        self.unpaid += payment
        paid_ms = self._now_ms + self._finality_ms + HANDLING_MS
        heapq.heappush(self._arrivals, _Incoming(paid_ms, origin, payment, 0))

    def send(self, act: Act) -> tuple[int, int] | str:
        """Start a transfer, and return its amount and fee, or why a node would refuse it."""
        if len(act.steps) != 1 or act.steps[0].kind != "bridge":
            return "a transfer has exactly one step, of the kind `bridge`"
        (step,), terms = act.steps, self._flow.bridge
        numbers = {name: int(value) for name, value in step.numbers}
        origin, destination = step.chain, numbers.get("destination", step.chain)
        is_lane = origin != destination and {origin, destination} <= self.balances.keys()
        if not is_lane or step.venue != BRIDGE or dict(step.blobs).get("asset") != USDC:
            return "no bridge serves this route"
        amount, room = numbers.get("amount", 0), self.room()
        expected = amount - ppm_ceil(amount, terms.ceiling_ppm)
        if not 0 < amount <= self.balances[origin]:
            return "the amount is not within the balance"
        if amount > room.value:
            return f"the amount is above what {room.setting} leaves"
        if any((one.sent_ms, one.origin) == (self._now_ms, origin) for one in self._transfers):
            return "another transfer is being sent on its origin"
        if terms.p95_s * 1000 > act.ttl_ms:
            return "the lane takes longer than the act's ttl_ms"
        if (amount - expected + self._send_gas) * PPM > amount * self._flow.limits.cost_ppm:
            return "the transfer costs more than cost_ppm"
        if not 0 < numbers.get("least_out", 0) <= expected:
            return "least_out is not between 1 and the amount after the lane's fee"
        fee = ppm_ceil(amount, terms.fee_ppm)
        self.balances[origin] -= amount
        self._own[origin] -= amount
        self.in_flight[destination] += expected
        arrives_ms = self._now_ms + self._finality_ms + HANDLING_MS
        heapq.heappush(self._arrivals, _Incoming(arrives_ms, destination, amount - fee, expected))
        ends_ms = arrives_ms + self._finality_ms
        self._transfers.append(_Transfer(self._now_ms, origin, amount, ends_ms))
        return amount, fee
