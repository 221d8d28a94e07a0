"""Seeded stories of orders, triggers, flows, awards, stops and outages, compared with a model."""

from collections import Counter, deque
from contextlib import suppress
from dataclasses import dataclass
from random import Random

import pytest

from keeper.common.units import PPM
from keeper.margin.breaker import BreakerLevel
from tests.support.chains.two_market_venue import (
    ABOVE,
    BELOW,
    BTC,
    DELAY_S,
    ETH,
    MARKETS,
    RENEWED,
    TwoMarketVenue,
    terms,
)
from tests.support.contracts import E8, Reverted

STEPS = 150
PAUSES_S = [0, 2, 11, 31, DELAY_S + 1] * 20 + [3_700]


@dataclass(frozen=True, eq=False)
class Trigger:
    """One setting of a trigger. A later one with the same terms is another."""

    market: int
    side: int
    dollars: int
    share_ppm: int

    @property
    def terms(self):
        return terms(self.dollars, self.share_ppm)


class Story:
    """In the model, a trigger lasts until its first fill or the end of its position."""

    def __init__(self, venue, seed):
        self.venue = venue
        self.random = Random(seed)
        self.prices = {ETH: 2_000, BTC: 60_000}
        self.triggers = {}
        self.queue = deque()
        """The market of each pending order, and its trigger or None."""
        self.due_held = 0
        """The position in the due order's market, at the time when that order became due."""
        self.outcomes = Counter()

    def step(self):
        weights = {
            self.open: 2,
            self.close: 1,
            self.set_trigger: 3,
            self.fire: 4,
            self.fill: 6,
            self.publish: 4,
            self.liquidate: 1,
            self.close_by_flow: 1,
            self.open_by_flow: 1,
            self.disturb: 1,
        }
        self.venue.env.mine(1, self.random.choice(PAUSES_S))
        (move,) = self.random.choices(list(weights), list(weights.values()))
        due = self.venue.due
        with suppress(Reverted):
            move(self.random.choice([ETH, BTC]))
        if self.venue.due is not due:
            self.due_held = round(self.venue.held(self.queue[0][0]) * E8)
        assert self.venue.read("waiting") == len(self.queue)
        for market in (ETH, BTC):
            expected = [self.triggers.get((market, side)) for side in (BELOW, ABOVE)]
            assert self.venue.triggers(market) == [one.terms if one else 0 for one in expected]

    def new_size(self, market):
        return self.random.choice([-1, 1]) * self.random.randrange(1, 9_000) / self.prices[market]

    def new_trigger(self, market):
        return Trigger(
            market=market,
            side=self.random.choice([BELOW, ABOVE]),
            dollars=round(self.prices[market] * self.random.uniform(0.995, 1.005)),
            share_ppm=self.random.choice([PPM, PPM, PPM // 2]),
        )

    def open(self, market):
        trigger = self.random.choice([None, self.new_trigger(market)])
        sides = {("below", "above")[trigger.side]: trigger.terms} if trigger else {}
        size = self.new_size(market)
        limit = self.random.choice(
            [0, 0, round(self.prices[market] * (1.003 if size > 0 else 0.997))]
        )
        self.venue.open(size, market, limit=limit, **sides)
        if trigger:
            self.remember(trigger)
        self.queue.append((market, None))

    def close(self, market):
        self.venue.close(abs(self.venue.held(market)) * self.random.choice([1, 0.5]), market)
        self.queue.append((market, None))

    def set_trigger(self, market):
        trigger = self.new_trigger(market)
        self.venue.set_trigger(trigger.side, trigger.terms, market)
        self.remember(trigger)

    def remember(self, trigger):
        assert not self.queue
        self.triggers[trigger.market, trigger.side] = trigger

    def fire(self, market):
        side = self.random.choice([BELOW, ABOVE])
        self.venue.fire(side, market)
        trigger = self.triggers[market, side]
        distance = self.prices[market] - trigger.dollars
        assert distance >= 0 if side == ABOVE else distance <= 0
        assert (market, trigger) not in self.queue
        self.queue.append((market, trigger))

    def fill(self, _):
        if not self.queue:
            return
        market, trigger = self.queue[0]
        held = round(self.venue.held(market) * E8)
        realised = self.venue.read("realised")
        is_quotable = (
            self.venue.env.now
            <= self.venue.env.call("Perps", "pending_order", self.venue.account, 0).values[1]
        )
        if is_quotable:
            fill = self.venue.quote(round(self.prices[market] * self.random.gauss(1, 0.003)))
        elif (fill := self.venue.fill()) is RENEWED:
            return
        self.queue.popleft()
        if trigger and fill.cancelled:
            assert self.venue.read("realised") == realised
            has_ended = (market, trigger.side) not in self.triggers
            assert has_ended or fill.cancelled == "perps: feed unavailable"
        elif trigger:
            assert self.triggers.pop((market, trigger.side)) is trigger
            assert fill.size * held < 0
            assert abs(round(fill.size * E8)) == min(
                abs(held), abs(self.due_held) * trigger.share_ppm // PPM
            )
        if trigger:
            self.outcomes["cancelled" if fill.cancelled else "filled"] += 1
        self.end_triggers_without_position(market)

    def end_triggers_without_position(self, market):
        if not self.venue.held(market):
            self.triggers = {key: one for key, one in self.triggers.items() if one.market != market}

    def publish(self, market):
        self.prices[market] = round(self.prices[market] * self.random.gauss(1, 0.005))
        self.venue.publish(self.prices[market], market, after_s=1)

    def liquidate(self, market):
        if held := self.venue.held(market):
            self.venue.liquidate(abs(held) * self.random.choice([1, 0.3]), market)
            self.end_triggers_without_position(market)

    def close_by_flow(self, market):
        if self.venue.held(market):
            self.venue.as_escrow("reduce_for", market, abs(self.new_size(market)))
            self.queue.append((market, None))

    def open_by_flow(self, market):
        size = self.new_size(market)
        self.venue.as_escrow("promise", market, size, 0)
        self.venue.as_escrow("open_for", market, size, True)
        self.queue.append((market, None))

    def disturb(self, market):
        if self.random.random() < 0.1:
            self.venue.restart_sequencer()
        level = self.random.choice([BreakerLevel.CLOSED, BreakerLevel.CLOSED, BreakerLevel.STOP])
        self.venue.set_level(level, MARKETS[market])


@pytest.mark.parametrize("stories", [25, pytest.param(500, marks=pytest.mark.more_seeds)])
@pytest.mark.slow
def test_a_trigger_fills_at_most_once_and_only_reduces_its_own_position(env, stories):
    outcomes = Counter()
    for seed in range(stories):
        with env.anchor():
            story = Story(TwoMarketVenue(env), seed)
            for step in range(STEPS):
                try:
                    story.step()
                except (AssertionError, KeyError) as error:
                    error.add_note(f"seed {seed}, step {step}")
                    raise
        outcomes += story.outcomes
    assert outcomes["filled"] >= stories // 3
    assert outcomes["cancelled"]
