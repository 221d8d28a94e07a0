"""The routing policy over hours of traffic serves nearly all demand with few transfers.

    traffic (seeded, drains one chain) ─▶ holdings ─▶ Routing.decide ─▶ transfers ─▶ arrive later

Two controls get the same traffic: one never rebalances, and one does not see funds in flight.
"""

import random
from dataclasses import dataclass, field

import pytest

from keeper.common.units import symbol
from policies.api import Act, BridgeQuote, Holding, MarketView, Wide
from policies.routing import Routing, RoutingConfig

USDC = symbol("USDC")
CHAINS = (1, 10, 42)
MINUTE = 60_000
LATE = 12
"""Minutes a transfer takes."""
START = 10**12
FEE_PPM = 400


@dataclass
class Env:
    """Holdings on three chains, and the transfers in flight between them."""

    seed: int
    told: bool = True
    held: dict[int, int] = field(default_factory=lambda: dict.fromkeys(CHAINS, START))
    flying: list[tuple[int, int, int]] = field(default_factory=list)
    asked: int = 0
    served: int = 0
    moves: int = 0
    state: bytes = b""

    def view(self, minute: int) -> MarketView:
        coming = dict.fromkeys(CHAINS, 0)
        for _, chain, amount in self.flying:
            coming[chain] += amount * self.told
        lanes = tuple(
            BridgeQuote(
                bytes([a, b]) * 10, a, b, USDC, FEE_PPM, 10**6, LATE * MINUTE // 2,
                LATE * MINUTE, 2, Wide(10**13),
            )
            for a in CHAINS
            for b in CHAINS
            if a != b
        )  # fmt: skip
        rows = tuple(Holding(c, USDC, Wide(self.held[c]), Wide(coming[c])) for c in CHAINS)
        return MarketView(minute, minute * MINUTE, self.seed, inventory=rows, bridges=lanes)

    def traffic(self, rng: random.Random, minute: int) -> None:
        """Simulate users who deposit on one chain and withdraw on another, draining one chain."""
        for _ in range(rng.randint(0, 2)):
            start, end = rng.sample(CHAINS, 2)
            if rng.random() < 0.4 and minute % 240 < 120:
                start, end = CHAINS[1 + (minute // 240) % 2], CHAINS[0]
            amount = rng.randint(START // 200, START // 40)
            self.asked += amount
            if self.held[end] >= amount:
                self.served += amount
                self.held[end] -= amount
                self.held[start] += amount

    def carry(self, minute: int) -> None:
        for _, chain, amount in [transfer for transfer in self.flying if transfer[0] <= minute]:
            self.held[chain] += amount
        self.flying = [transfer for transfer in self.flying if transfer[0] > minute]

    def move(self, policy: Routing, minute: int) -> None:
        decisions, self.state = policy.decide(self.view(minute), self.state)
        for decision in decisions:
            if not isinstance(decision, Act):
                continue
            (step,) = decision.steps
            names = dict(step.numbers)
            amount, least = int(names["amount"]), int(names["least_out"])
            assert 0 < least <= amount - amount * FEE_PPM // 10**6 - 10**6
            assert amount <= self.held[step.chain], "a plan spends what is there"
            self.held[step.chain] -= amount
            self.flying.append((minute + LATE, int(names["destination"]), least))
            self.moves += 1


def run(seed: int, policy: Routing | None, told: bool = True) -> Env:
    env, rng = Env(seed, told), random.Random(seed)
    for minute in range(720):
        env.carry(minute)
        env.traffic(rng, minute)
        if policy is not None:
            env.move(policy, minute)
    return env


@pytest.mark.parametrize("seed", range(200, 208))
@pytest.mark.slow
def test_demand_is_served_with_few_transfers(seed: int) -> None:
    config = RoutingConfig(floor=START // 10)
    still = run(seed, None)
    aware = run(seed, Routing(config))
    assert still.served * 100 < 97 * still.asked, "without moves there is not enough"
    assert aware.served * 100 >= 99 * aware.asked
    assert aware.moves <= 6


@pytest.mark.parametrize("seed", range(200, 208))
@pytest.mark.slow
def test_counting_funds_in_flight_halves_the_moves_of_the_forecast(seed: int) -> None:
    forecast_only = Routing(RoutingConfig(floor=START // 10, reserve_ppm=0))
    aware, blind = run(seed, forecast_only), run(seed, forecast_only, told=False)
    assert aware.served * 100 >= 99 * aware.asked
    assert blind.moves >= 2 * aware.moves
