"""Replay prices against hedged pairs, with the guard's own planner deciding. No I/O.

`model_venue.py` has the prices and the books, and `model_pair.py` the accounts. A pair's *twin* has
the same capital and no guard. The method `TRANSFER` adds margin, and `UNWIND` reduces a position.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from itertools import chain
from statistics import fmean
from typing import Any

import numpy as np

from keeper.common.units import NO_DEBT, PPM, USD
from keeper.guard.history import paused_sources, usage_of
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.guard.margin.matching import GroupStatus, HedgeInputs, plan_hedged
from keeper.guard.margin.model_pair import (
    FILL_TICKS,
    LEGS,
    BaselinePair,
    ModelPair,
    PairResult,
    PairTerms,
)
from keeper.guard.margin.model_venue import RESERVE_DELAY_S, TICK_S, Floats, ModelVenue, path_of
from keeper.guard.margin.state import MarginState
from keeper.guard.planner import Action, PlannedAccount
from keeper.guard.port import AccountReading, ForcedFill, FundingSource
from keeper.guard.rescue import AUTO, GuardSettings, Rescue, RescueMethod, RescueState
from keeper.venues.margin_account import MarginAccount, MarginHolding

__all__ = ["TICK_S", "GuardedPair", "PairOutcome", "replay_pair", "replay_pairs", "summary"]

_KEYS = b"long", b"short"
_EPOCH_S, _JOURNAL_S = 1_800_000_000, 300
"""The time of the first tick, and how long an action that has ended can still change a plan."""
# AUTO: a rescue restores the health factor to a fixed step above the one that triggers it.
_SETTINGS = GuardSettings(floor_ppm=PPM, target_ppm=AUTO, daily_limit=NO_DEBT)  # no limit
_DEPOSIT = FundingSource(
    RescueMethod.TRANSFER, "deposit", "", capacity=NO_DEBT, seconds=RESERVE_DELAY_S,
    reserve="reserve", fixed_cost=USD, minimum=10 * USD, repays_on_arrival=True,
)  # fmt: skip


def _decimal(number: float) -> Decimal:
    return Decimal(f"{number:.12g}")


class GuardedPair(ModelPair):
    """A pair whose top-ups and orders `plan_hedged` decides, with the defaults of `guard pair`."""

    def __init__(self, venues: Sequence[ModelVenue], start: int, terms: PairTerms) -> None:
        super().__init__(venues, start, terms, terms.value / terms.leverage)
        self._levels = [venue.path.levels(isolated=terms.isolated) for venue in venues]
        pools = ("reserve", "reserve") if terms.shared_reserve else ("long", "short")
        self._deposits = [replace(_DEPOSIT, reserve=pool) for pool in pools]
        self._reserves = dict.fromkeys(
            pools, int(terms.reserve * terms.value * USD) // len({*pools})
        )
        legs = tuple(GroupLeg(_KEYS[leg], "", _decimal(self.sizes[leg])) for leg in LEGS)
        band = int(terms.value * USD) // 200
        self._status = GroupStatus(HedgeGroup(b"", "X", legs, band, one_sided=False))
        self._ended: list[Rescue] = []
        self._pending: list[tuple[int, int, Rescue]] = []
        """(due tick, leg, action)."""
        self._released = [0.0, 0.0]
        """By leg, the isolated margin that is back at the next tick."""
        self._forced: tuple[list[ForcedFill], ...] = [], []
        self._readings: dict[bytes, AccountReading] = {}
        self._is_planning, self._count = True, 0

    @property
    def _now_s(self) -> int:
        return _EPOCH_S + self.tick * TICK_S

    def on_forced(self, leg: int, size: float) -> None:
        """Let the leg's next reading show the fill."""
        self._forced[leg].append(ForcedFill(str(self.tick), "X", _decimal(size), self._now_s))

    def due_tick(self) -> float:
        """Return the next tick while a delta is open, and otherwise that of a pending action."""
        if self._is_planning or any(self._released):
            return self.tick + 1
        return min((row[0] for row in self._pending), default=math.inf)

    def level(self, leg: int, ticks: slice) -> Floats | float:
        """Return the level of the next action that the leg can get."""
        methods = {rescue.method for _, own, rescue in self._pending if own == leg}
        if RescueMethod.UNWIND in methods:
            return 0.0
        is_funded = self._reserves[self._deposits[leg].reserve] >= _DEPOSIT.minimum and not methods
        levels: Floats = self._levels[leg][int(is_funded), ticks]
        return levels

    def act(self) -> None:
        """End the actions that are due, and plan with a new reading of each venue that answers."""
        for leg in LEGS:
            self.cash[leg] += self._released[leg]
        self._released = [0.0, 0.0]
        due = [row for row in self._pending if row[0] <= self.tick]
        self._pending = [row for row in self._pending if row[0] > self.tick]
        self._ended = [one for one in self._ended if one.ended_s > self._now_s - _JOURNAL_S]
        self._ended += [self._end(leg, rescue) for _, leg, rescue in due]
        self._plan()

    def _end(self, leg: int, rescue: Rescue) -> Rescue:
        ended = rescue.changed(state=RescueState.DONE, ended_s=self._now_s)
        if rescue.method is RescueMethod.TRANSFER:
            self.cash[leg] += (rescue.amount - _DEPOSIT.fixed_cost) / USD
            return ended
        price, held, equity = float(rescue.price), abs(self.sizes[leg]), self.equity(leg)
        if not (size := self.fill(leg, rescue.amount / USD / price, float(rescue.limit))):
            return ended.changed(state=RescueState.FAILED, result="the order was not filled")
        if self.terms.isolated and self.sizes[leg]:
            self._released[leg] = equity * size / held
            self.cash[leg] -= self._released[leg]
        return ended.changed(amount=int(size * price * USD))

    def _reading(self, leg: int) -> AccountReading:
        path, terms = self.venues[leg].path, self.terms
        size, price = _decimal(self.sizes[leg]), _decimal(self.price(leg))
        holdings = (MarginHolding("X", "X", size, price, tiers=terms.tiers[leg]),) if size else ()
        equity = _decimal(self.equity(leg))
        account = MarginAccount("", "", holdings, equity, isolated=terms.isolated)
        swing = float(path.swings[self.tick]) if size else 0.0  # as `MarginVenue.observe` gives it
        state = MarginState(account, swing=swing, outdated=bool(self._released[leg]))
        return AccountReading(
            state, (self._deposits[leg],), state.reductions(), forced=tuple(self._forced[leg]),
            books={"reduce X": path.book(self.tick, self.taken(leg))},
        )  # fmt: skip

    def _plan(self) -> None:
        now_s, accounts, fresh = self._now_s, {}, []
        rescues = self._ended + [rescue for _, _, rescue in self._pending]
        for leg, key in enumerate(_KEYS):
            is_down = self.venues[leg].is_down(self.tick)
            fresh += [] if is_down else [key]
            if not is_down or key not in self._readings:
                self._readings[key] = self._reading(leg)
            reading, own = self._readings[key], [one for one in rescues if one.account == key]
            paused = paused_sources(own, {}, now_s)
            sources = [
                replace(source, unusable=paused[source.id]) if source.id in paused else source
                for source in (*reading.sources, *reading.reductions)
            ]
            usage = usage_of(own, {}, now_s)
            accounts[key] = PlannedAccount(_SETTINGS, reading.state, sources, usage)
        inputs = HedgeInputs(now_s, self._readings, fresh, rescues, {b"": self._status})
        _, decisions, (self._status,) = plan_hedged(
            accounts, self._reserves, [self._status.group], inputs
        )
        for key in fresh:
            for action in decisions[key].actions:
                self._start(_KEYS.index(key), action)
        is_ordering = any(row[2].method is RescueMethod.UNWIND for row in self._pending)
        is_open = self._status.open_since_s is not None
        self._is_planning = len(fresh) < len(LEGS) or (is_open and not is_ordering)

    def _start(self, leg: int, action: Action) -> None:
        source, due, self._count = action.source, self.tick + FILL_TICKS, self._count + 1
        if source.method is RescueMethod.TRANSFER:
            self._reserves[source.reserve] -= action.amount
            self.trading += source.fixed_cost / USD
            due = self.tick + RESERVE_DELAY_S // TICK_S + self.terms.isolated
            due = self.venues[leg].arrival(due)
        rescue = Rescue(
            self._count.to_bytes(8, "big"), _KEYS[leg], source.method, action.amount, 0, "",
            self._now_s, source.seconds, repays_on_arrival=source.repays_on_arrival,
            source=source.id, price=action.price, limit=action.limit,
        )  # fmt: skip
        self._pending.append((due, leg, rescue))


@dataclass(frozen=True, slots=True)
class PairOutcome:
    """How a guarded pair and its twin ended. `value` is that of one leg at the start."""

    guarded: PairResult
    twin: PairResult
    value: float


def replay_pair(venues: Sequence[ModelVenue], start: int, terms: PairTerms) -> PairOutcome:
    """Open a pair and its twin at one tick, and hold them until the prices end."""
    guarded, twin = GuardedPair(venues, start, terms), BaselinePair(venues, start, terms)
    return PairOutcome(guarded.run(), twin.run(), terms.value)


def replay_pairs(
    prices: Iterable[tuple[int, int]], terms: PairTerms, count: int
) -> list[PairOutcome]:
    """Replay (seconds, 10**-8 USD) for pairs that open evenly over the first fifth.

    Both venues have these prices, and no incident.

    Raises:
        ValueError: there are no prices.
    """
    rows = np.fromiter(chain.from_iterable(prices), np.float64).reshape(-1, 2)
    if not len(rows):
        raise ValueError("there are no prices")
    venue = ModelVenue(path_of(rows[:, 0], rows[:, 1] / 10**8))
    starts = np.linspace(0, len(venue.path.prices) // 5, count)
    return [replay_pair((venue, venue), int(start), terms) for start in starts]


def summary(outcomes: Sequence[PairOutcome]) -> dict[str, Any]:
    """Return the counts, the mean size and cost of the survivors, and the mean loss of all.

    Costs and losses are fractions of one leg's value.
    """
    alive = [outcome for outcome in outcomes if not outcome.guarded.liquidated]

    def mean(values: Sequence[float], digits: int) -> float | None:
        return round(fmean(values), digits) if values else None

    return {
        "pairs": len(outcomes),
        "guarded_liquidated": len(outcomes) - len(alive),
        "unguarded_liquidated": sum(outcome.twin.liquidated for outcome in outcomes),
        "size_kept": mean([outcome.guarded.size_kept for outcome in alive], 4),
        "cost": mean([outcome.guarded.loss / outcome.value for outcome in alive], 6),
        "reduced": sum(outcome.guarded.reduced for outcome in alive),
        "reduced_needlessly": sum(
            outcome.guarded.reduced and not outcome.twin.liquidated for outcome in outcomes
        ),
        "guarded_loss": mean([outcome.guarded.loss / outcome.value for outcome in outcomes], 6),
        "unguarded_loss": mean([outcome.twin.loss / outcome.value for outcome in outcomes], 6),
    }
