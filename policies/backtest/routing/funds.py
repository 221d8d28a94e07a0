"""A simulated keeper's dollars on each chain, and its transfers within the node's limits.

fill ── final, and attested ──▶ paid at the order's origin
transfer ── over CCTP, final at its origin ──▶ arrives ── final ──▶ no longer counts as open
"""

import heapq
from collections import deque
from itertools import permutations
from typing import NamedTuple

from keeper.common.routing_limits import LimitUse, SendingRoom, sending_room
from keeper.common.units import PPM, ppm_ceil
from policies.api import Act, BridgeQuote, Holding, Wide
from policies.backtest.routing.flow import OrderFlow, SimulatedBridge
from policies.data.initial_state import USDC
from policies.lib import sizing

FILL_GAS, SEND_GAS, DELIVERY_GAS = 135_000, 216_000, 237_000
"""Measured gas; the first two include their approval."""
HANDLING_MS = 30_000
"""From the finality of a fill or a transfer until a keeper has relayed it and it is mined."""


class _Incoming(NamedTuple):
    at_ms: int
    chain: int
    amount: int
    expected: int
    """The amount that a policy sees in flight; 0 for an order's payment."""


class SentTransfer(NamedTuple):
    """A transfer with its costs, which is open until `ends_ms`."""

    sent_ms: int
    bridge: SimulatedBridge
    origin: int
    destination: int
    amount: int
    fee: int
    gas: int
    ends_ms: int


class SimulatedFunds:
    """The balances of one keeper. They change only by fills, payments and transfers."""

    def __init__(self, flow: OrderFlow, total: int, finality_ms: int) -> None:
        self._flow, self._finality_ms = flow, finality_ms
        self._gas = {row.chain: row for row in flow.gas}
        self._lanes = {
            (bytes([10 + at]) * 20, *ends): bridge
            for at, bridge in enumerate(flow.bridges)
            for ends in permutations(flow.chains, 2)
            if set(ends) <= set(bridge.chains or ends)
        }
        self.balances = dict.fromkeys(flow.chains, total // len(flow.chains))
        self.in_flight = dict.fromkeys(flow.chains, 0)
        self.unpaid = 0
        """The payments for delivered orders that have not arrived."""
        self._own = dict.fromkeys(flow.chains, 0)
        self._arrivals: list[_Incoming] = []
        self._transfers = deque[SentTransfer]()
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

    def _limit_ends(self, transfer: SentTransfer) -> tuple[int, int]:
        return transfer.ends_ms, transfer.sent_ms + self._flow.limits.window_s * 1000

    def room(self, bridge: SimulatedBridge) -> SendingRoom:
        """Return what the node's limits allow on a bridge now."""
        limits, since_ms = self._flow.limits, self._now_ms - self._flow.limits.window_s * 1000
        if bridge.p95_s > limits.deadline_s:
            return SendingRoom(0, "deadline_s", "the lane takes longer than deadline_s")
        recent = [one.amount for one in self._transfers if one.sent_ms > since_ms]
        opened = [one for one in self._transfers if one.ends_ms > self._now_ms]
        exposure = sum(one.amount for one in opened if one.bridge.name == bridge.name)
        return sending_room(limits, LimitUse(len(opened), len(recent), sum(recent), exposure))

    def lanes(self) -> tuple[BridgeQuote, ...]:
        """Return the lanes as a policy sees them."""
        room = {bridge: Wide(self.room(bridge).value) for bridge in self._flow.bridges}
        return tuple(
            BridgeQuote(
                address, origin, destination, USDC, bridge.ceiling_ppm, bridge.fee_fixed,
                p50_ms=bridge.p95_s * 500, p95_ms=bridge.p95_s * 1000, security=bridge.security,
                capacity=room[bridge], coin_cost=self.gas_cost(origin, SEND_GAS),
                wait_ms=self._finality_ms * bridge.is_attested, expected_fee_ppm=bridge.fee_ppm,
            )
            for (address, origin, destination), bridge in self._lanes.items()
        )  # fmt: skip

    def gas_cost(self, chain: int, units: int) -> int:
        """Return the µUSD that gas costs on a chain."""
        return sizing.gas_cost(units, self._gas[chain].price_wei, self._gas[chain].coin_price)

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

    def send(self, act: Act) -> SentTransfer | str:
        """Start a transfer and return it, or return why a node would refuse it."""
        if len(act.steps) != 1 or act.steps[0].kind != "bridge":
            return "a transfer has exactly one step, of the kind `bridge`"
        (step,) = act.steps
        numbers = {name: int(value) for name, value in step.numbers}
        origin, destination = step.chain, numbers.get("destination", step.chain)
        bridge = self._lanes.get((step.venue, origin, destination))
        if bridge is None or dict(step.blobs).get("asset") != USDC:
            return "no bridge serves this route"
        amount, room = numbers.get("amount", 0), self.room(bridge)
        expected = amount - ppm_ceil(amount, bridge.ceiling_ppm) - bridge.fee_fixed
        gas = self.gas_cost(origin, SEND_GAS)
        if not 0 < amount <= self.balances[origin]:
            return "the amount is not within the balance"
        if amount > room.value:
            return f"the amount is above what {room.setting} leaves"
        if any((one.sent_ms, one.origin) == (self._now_ms, origin) for one in self._transfers):
            return "another transfer is being sent on its origin"
        if bridge.p95_s * 1000 > act.ttl_ms:
            return "the lane takes longer than the act's ttl_ms"
        if (amount - expected + gas) * PPM > amount * self._flow.limits.cost_ppm:
            return "the transfer costs more than cost_ppm"
        if not 0 < numbers.get("least_out", 0) <= expected:
            return "least_out is not between 1 and the amount after the lane's fee"
        fee = ppm_ceil(amount, bridge.fee_ppm) + bridge.fee_fixed
        self.balances[origin] -= amount
        self._own[origin] -= amount
        self.in_flight[destination] += expected
        takes_ms = bridge.p95_s * 500
        if bridge.is_attested:
            takes_ms = max(takes_ms, self._finality_ms + HANDLING_MS)
            gas += self.gas_cost(destination, DELIVERY_GAS)
        arrives_ms = self._now_ms + takes_ms
        heapq.heappush(self._arrivals, _Incoming(arrives_ms, destination, amount - fee, expected))
        ends_ms = arrives_ms + self._finality_ms
        sent = SentTransfer(self._now_ms, bridge, origin, destination, amount, fee, gas, ends_ms)
        self._transfers.append(sent)
        return sent
