"""What the guard would have done for positions over past prices, and how they end without. Pure.

    (seconds, price) ─▶ Guarded(wish)   decides as the guard does: `choice.decide`, `rescue.going`
                    ├─▶ Guarded(None)   the control
                    └─▶ Savable         sends all there is at once: what funds and lanes could do

Each position owes USDC against ether, and has funds and a lane of its own. The world is a model: a
step takes `SLOW_S`, the lane what is drawn for it, and unwinding costs 0.35 %. Nobody learns from
the prices before: the guard reckons with the crash that it always reckons with (`volatility.py`).
Each position says at which price and time it wants to look again, so most prices cost nothing.
"""

import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import chain

from keeper.chain.port import BlockRef
from keeper.common.units import PPM, BlockNumber, ChainId, ceil_div, ppm_ceil
from keeper.guard.decision import USD, FundingSource, GuardSettings, RescueMethod, begins_at, decide
from keeper.guard.position import NO_DEBT, Position, TokenPosition
from keeper.guard.rescue import DAY_S, OpenRescue, Rescue, RescueState, going, is_late
from keeper.guard.volatility import Volatility

THRESHOLD_PPM = 830_000
SLOW_S = 4
"""To see a price and be in a block."""
LANE_S = 30
"""What the lane takes in 95 of 100 cases, as the guard knows it."""
UNWIND_PPM = 3_500
USDC, WETH = b"\x01" * 20, b"\x02" * 20
AT = BlockRef(ChainId(1), BlockNumber(1), bytes(32))
NEVER = 1 << 62


@dataclass(frozen=True, slots=True)
class Case:
    """One position, and what may help it; µUSD.

    Args:
        health_ppm: at the first price.
        here, elsewhere: funds beside the debt, and behind the lane.
        latency: seconds that each transfer really takes, in turn.
        order: its owner lets his collateral be sold.
        debt: what it owes.
    """

    health_ppm: int
    here: int
    elsewhere: int
    latency: tuple[int, ...]
    order: bool
    debt: int = 50_000 * USD


def draw(chance: random.Random, least: float, most: float) -> Case:
    """Return a position of a health in a range; two of a hundred transfers take 15 minutes."""
    late = [900 if chance.random() < 0.02 else chance.randint(5, LANE_S) for _ in range(64)]
    here = chance.choice((0, 0, 2_000, 20_000)) * USD
    elsewhere = chance.choice((5_000, 20_000, 60_000)) * USD
    health = int(chance.uniform(least, most) * PPM)
    return Case(health, here, elsewhere, tuple(late), chance.random() < 0.7)


@dataclass(slots=True)
class RescueTotals:
    """Rescues of one kind: how many, what they moved, and what that cost, in µUSD."""

    count: int = 0
    amount: int = 0
    cost: int = 0


@dataclass(slots=True)
class BacktestOutcomes:
    """How positions ended.

    Args:
        positions: how many.
        unguarded_lost: liquidated without a guard.
        lost: liquidated with it.
        savable: that funds and lanes could have kept, whoever had sent them.
        lost_though_savable: liquidated with the guard all the same.
        moved: rescues by kind.
        worst_ppm: the lowest health of a guarded position that was not liquidated.
    """

    positions: int = 0
    unguarded_lost: int = 0
    lost: int = 0
    savable: int = 0
    lost_though_savable: int = 0
    moved: dict[RescueMethod, RescueTotals] = field(
        default_factory=lambda: {way: RescueTotals() for way in RescueMethod}
    )
    worst_ppm: int = NO_DEBT


class _Loan:
    """Ether against dollars; looked at below the price `wake`, and from the time `next_s` on."""

    def __init__(self, case: Case, price: int, begin_ppm: int) -> None:
        self.case, self.debt = case, case.debt
        self.ether = ceil_div(case.debt * case.health_ppm * 10**20, THRESHOLD_PPM * price)
        self.lost = False
        self.wake, self.next_s = self.price_at(begin_ppm), NEVER

    def health(self, price: int) -> int:
        """Return its health at a price of 10**-8 USD."""
        if self.debt <= 0:
            return NO_DEBT
        return self.ether * price // 10**20 * THRESHOLD_PPM // self.debt

    def price_at(self, health_ppm: int) -> int:
        """Return a price above which its health is at least so much."""
        return ceil_div((health_ppm + 1) * self.debt * 10**20, self.ether * THRESHOLD_PPM) + 1

    def rest(self) -> None:
        """Look at no price any more."""
        self.wake, self.next_s = 0, NEVER


class Guarded(_Loan):
    """A position under guard, or, without a wish, under nobody's."""

    def __init__(
        self, case: Case, price: int, wish: GuardSettings | None, pace: Volatility
    ) -> None:
        """Open it at a price."""
        super().__init__(case, price, PPM if wish is None else earliest(wish, pace))
        self.wish, self.pace = wish, pace
        self.here, self.far = case.here, case.elsewhere
        self.moved = {way: RescueTotals() for way in RescueMethod}
        self.worst = NO_DEBT
        self._rescues: list[Rescue] = []
        self._works_s: dict[bytes, int] = {}

    def look(self, now: int, price: int) -> None:
        """Let arrive what is due, and let the guard decide."""
        self._settle(now, price)
        health = self.health(price)
        self.worst = min(self.worst, health)
        if health < PPM or health >= NO_DEBT:
            self.lost = health < PPM
            self.rest()
            return
        if self.wish is None:
            return
        position = Position(
            b"\x03" * 20, AT, health, (TokenPosition(USDC, "USDC", 6, self.debt, 10**8),),
            (TokenPosition(WETH, "WETH", 18, self.ether, price, THRESHOLD_PPM),),
        )  # fmt: skip
        at = {
            rescue.id: OpenRescue.COMING if rescue.way is RescueMethod.BRING else OpenRescue.SENDING
            for rescue in self._rescues
            if rescue.id in self._works_s
        }
        choice = decide(
            self.wish,
            position,
            self.pace,
            self._means(position, now),
            going(self._rescues, at, now),
        )
        if choice.means is not None:
            self._start(choice.means, choice.amount, health, now)
        # What it leaves alone at this price it leaves alone at higher ones, until money moves or a
        # day's spending is over.
        self.wake = min(price, self.price_at(earliest(self.wish, self.pace)))
        begun = min((rescue.began_s for rescue in self._rescues), default=NEVER)
        self.next_s = now if self._works_s else begun + DAY_S

    def _start(self, means: FundingSource, amount: int, health: int, now: int) -> None:
        done = self.moved[means.way]
        works = now + SLOW_S
        if means.way is RescueMethod.REPAY:
            self.here -= amount
        elif means.way is RescueMethod.BRING:
            self.far -= amount
            works += self.case.latency[done.count % len(self.case.latency)]
        assert min(self.here, self.far) >= 0, "the guard spends what is there"
        done.count, done.amount = done.count + 1, done.amount + amount
        done.cost += means.cost(amount)
        key = sum(move.count for move in self.moved.values()).to_bytes(32, "big")
        self._works_s[key] = works
        self._rescues.append(Rescue(key, b"", means.way, amount, health, "", now, means.seconds))

    def _settle(self, now: int, price: int) -> None:
        """Let what is due change debt, collateral and funds; forget what is a day old."""
        left = []
        for rescue in self._rescues:
            if self._works_s.get(rescue.id, NEVER) <= now:
                del self._works_s[rescue.id]
                repaid = min(rescue.amount, self.debt)
                if rescue.way is RescueMethod.BRING:
                    self.here += rescue.amount
                else:
                    self.debt -= repaid
                if rescue.way is RescueMethod.UNWIND:
                    sold = ppm_ceil(repaid, PPM + UNWIND_PPM)
                    self.ether -= min(self.ether, ceil_div(sold * 10**20, price))
                rescue = rescue.ended(RescueState.DONE, now, "")
            if rescue.id in self._works_s or now - rescue.began_s < DAY_S:
                left.append(rescue)
        self._rescues = left

    def _means(self, position: Position, now: int) -> list[FundingSource]:
        debt = position.debt
        late = any(rescue.id in self._works_s and is_late(rescue, now) for rescue in self._rescues)
        far = 0 if late else min(self.far, debt)
        found = [
            FundingSource(
                RescueMethod.REPAY, "USDC here", USDC, min(self.here, debt), 2, USD // 10
            ),
            FundingSource(RescueMethod.BRING, "USDC from there", USDC, far, LANE_S, USD, 1_000),
        ]
        if self.case.order:
            most = min(debt, position.collaterals[0].value * PPM // (PPM + UNWIND_PPM + 500))
            name = "its own WETH"
            found.append(
                FundingSource(
                    RescueMethod.UNWIND, name, USDC, most, 2, USD, UNWIND_PPM, THRESHOLD_PPM
                )
            )
        return found


class Savable(_Loan):
    """A position to which all that may be spent is sent as soon as the guard may begin."""

    def __init__(self, case: Case, price: int, wish: GuardSettings, pace: Volatility) -> None:
        """Open it at a price."""
        super().__init__(case, price, earliest(wish, pace))
        here = min(case.here, wish.most)
        self._coming = [(2 * SLOW_S + 1, here)]
        self._coming += [(2 * SLOW_S + case.latency[0], min(case.elsewhere, wish.most - here))]
        self._began = NEVER

    def look(self, now: int, price: int) -> None:
        """Let arrive what is due, and see whether it is in time."""
        self._began = min(self._began, now)
        while self._coming and now >= self._began + self._coming[0][0]:
            self.debt -= self._coming.pop(0)[1]
        self.lost = self.health(price) < PPM
        if self.lost or self.debt <= 0:
            self.rest()
        elif not self._coming:
            self.wake, self.next_s = self.price_at(PPM), NEVER
        else:
            self.next_s = now


def earliest(wish: GuardSettings, pace: Volatility) -> int:
    """Return a health above which the guard never begins, whatever it needs."""
    return max(wish.floor_ppm, begins_at(pace, LANE_S))


def replay(
    cases: Sequence[Case],
    wish: GuardSettings,
    prices: Iterable[tuple[int, int]],
    pace: Volatility | None = None,
) -> BacktestOutcomes:
    """Return how positions end that are opened at the first of some prices.

    Args:
        cases: the positions.
        wish: what is asked of the guard for each.
        prices: (seconds, 10**-8 USD) of their collateral, by time.
        pace: what the guard knows of the past.

    Raises:
        ValueError: there are no prices.
    """
    ticks, pace = iter(prices), pace or Volatility()
    first = next(ticks, None)
    if first is None:
        raise ValueError("there are no prices")
    guarded = [Guarded(case, first[1], wish, pace) for case in cases]
    control = [Guarded(case, first[1], None, pace) for case in cases]
    savable = [Savable(case, first[1], wish, pace) for case in cases]
    loans: list[Guarded | Savable] = [*guarded, *control, *savable]
    wake, next_s, lowest = NEVER, NEVER, first[1]
    for now, price in chain([first], ticks):
        lowest = min(lowest, price)
        if price >= wake and now < next_s:
            continue
        for loan in loans:
            if price < loan.wake or now >= loan.next_s:
                loan.look(now, price)
        wake = max(loan.wake for loan in loans)
        next_s = min(loan.next_s for loan in loans)
    found = BacktestOutcomes(len(cases))
    for kept, alone, best in zip(guarded, control, savable, strict=True):
        found.unguarded_lost += alone.lost
        found.lost += kept.lost
        found.savable += not best.lost
        found.lost_though_savable += kept.lost and not best.lost
        if not kept.lost:
            # Whoever was never looked at still owes what he did at the lowest price.
            worst = kept.worst if kept.worst < NO_DEBT else kept.health(lowest)
            found.worst_ppm = min(found.worst_ppm, worst)
        for way, moved in kept.moved.items():
            of_all = found.moved[way]
            of_all.count += moved.count
            of_all.amount += moved.amount
            of_all.cost += moved.cost
    return found
