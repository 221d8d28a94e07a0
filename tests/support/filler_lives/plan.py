"""What a seed chooses for a filler's life."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from random import Random

from keeper.common.units import ChainId
from tests.support.filler_lives.world import CHAINS, Order
from tests.support.virtual_devnet.planned import USD

MINUTE_S = 60
FUNDS = 200_000 * USD
ORDERS_S = 90 * MINUTE_S
"""Users open orders for this long."""
EARLY_LIFE_S = 300
_LIMITS: tuple[Mapping[str, int], ...] = (
    {},
    {},
    {"window_usd": 25_000},
    {"exposure_usd": 20_000},
    {"transfers": 8, "transfer_usd": 5_000},
    {"transfers": 12, "transfer_usd": 4_000, "window_usd": 500_000},
)


class FaultKind(StrEnum):
    """A fault of the world or of the keeper's machine."""

    DEAD_BRIDGE = "dead bridge"
    SLOW_BRIDGE = "slow bridge"
    NO_GAS = "no gas"
    STOP = "stop"
    KILL = "kill"


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault from `at_s` on. Only missing gas concerns a single chain."""

    kind: FaultKind
    at_s: int
    lasts_s: int
    chain: ChainId

    @property
    def end_s(self) -> int:
        """When it ends."""
        return self.at_s + self.lasts_s


@dataclass(frozen=True, slots=True)
class Plan:
    """One life.

    Args:
        is_built_in: the built-in policy runs with a `floor`, and not one with a fixed target.
        targets: the µUSD that the policy is to keep on each chain.
        funds: the µUSD on each of `CHAINS` at the start.
        trusts_cctp: the operator has raised `max_security` at the set-up.
        limits: the settings of `[routing]` that differ from their defaults.
        fills_early: the keeper fills orders before they are final.
        orders: sorted by time.
        rival_s: by an order's number, the age at which a rival fills it.
        faults: they may overlap.
    """

    is_built_in: bool
    targets: Mapping[ChainId, int]
    funds: tuple[int, int]
    trusts_cctp: bool
    limits: Mapping[str, int]
    fills_early: bool
    orders: tuple[Order, ...]
    rival_s: Mapping[int, int]
    faults: tuple[Fault, ...]

    @classmethod
    def of(cls, seed: int) -> Plan:
        random = Random(seed)
        is_built_in, fills_early = random.random() < 0.5, random.random() < 0.4
        wanted = random.choice(CHAINS)
        floor = random.randrange(60_000, 90_000) * USD
        targets = dict.fromkeys(CHAINS, floor) if is_built_in else {wanted: 2 * floor}
        held = random.choice((500, 20_000, 50_000, 100_000)) * USD
        orders = _orders(random, wanted, fills_early)
        has_rival = random.random() < 0.5
        return cls(
            is_built_in,
            targets,
            (held, FUNDS - held) if wanted == CHAINS[0] else (FUNDS - held, held),
            trusts_cctp=random.random() < 0.7,
            limits=random.choice(_LIMITS),
            fills_early=fills_early,
            orders=orders,
            rival_s={
                number: random.randrange(30, min(order.life_s, 1_500) - 30)
                for number, order in enumerate(orders)
                if has_rival and random.random() < 0.3
            },
            faults=_faults(random),
        )


def _orders(random: Random, wanted: ChainId, fills_early: bool) -> tuple[Order, ...]:
    """Return orders that all or mostly pay out on one chain."""
    share, orders = random.choice((1, 0.65)), []
    for at_s in sorted(random.randrange(ORDERS_S) for _ in range(random.randint(5, 9))):
        origin, destination = (
            CHAINS if (wanted == CHAINS[1]) == (random.random() < share) else CHAINS[::-1]
        )
        is_early = fills_early and random.random() < 0.4
        amount = random.randrange(500, 9_000 if is_early else 45_000) * USD
        fee = amount * random.choice((1, 20, 20, 30, 40)) // 10_000
        life_s = EARLY_LIFE_S if is_early else random.choice((30, 40, 50)) * MINUTE_S
        orders.append(Order(at_s, origin, destination, amount, fee, life_s))
    return tuple(orders)


def _faults(random: Random) -> tuple[Fault, ...]:
    chances_and_minutes = {
        FaultKind.DEAD_BRIDGE: (0.6, 30, 90),
        FaultKind.SLOW_BRIDGE: (0.25, 25, 45),
        FaultKind.NO_GAS: (0.3, 10, 40),
        FaultKind.STOP: (0.4, 0, 20),
        FaultKind.KILL: (0.4, 0, 1),
    }
    return tuple(
        Fault(
            kind,
            random.randrange((40 if kind is FaultKind.DEAD_BRIDGE else 80) * MINUTE_S),
            random.randint(least * MINUTE_S, most * MINUTE_S),
            random.choice(CHAINS),
        )
        for kind, (chance, least, most) in chances_and_minutes.items()
        if random.random() < chance
    )
