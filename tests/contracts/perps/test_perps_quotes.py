"""An order is checked once, and then has one price: its quote, or else the feed's."""

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from random import Random

import pytest

from keeper.common.units import PPM, ppm_ceil
from keeper.contracts import artifact, leaves
from keeper.contracts.releases import runtime_layout
from keeper.margin.breaker import BreakerLevel
from tests.support import contracts
from tests.support.chains.two_market_venue import (
    BELOW,
    BTC,
    DELAY_S,
    ETH,
    FILL_FEE,
    MARKETS,
    MAX_AGE_S,
    RENEWED,
    THRESHOLD_PPM,
    Fill,
    TwoMarketVenue,
    terms,
)
from tests.support.contracts import E8, ETH_USD, USD, Reverted, account_id, back_house, give_credit

INVALID, EXPIRED = "perps: invalid quote", "perps: quote expired"
NO_PRICE_YET = "perps: price not yet available"
BEYOND, UNAVAILABLE = "perps: beyond the price limit", "perps: feed unavailable"


@pytest.fixture
def venue(env):
    return TwoMarketVenue(env)


def test_the_venue_has_room_for_another_thousand_bytes():
    runtime, immutables = runtime_layout(artifact("Perps").bytecode)
    assert len(runtime) + immutables <= 24_576 - 1_000


@pytest.mark.slow
def test_a_quote_is_valid_until_the_feed_takes_over(env, venue):
    venue.close(10)
    quote = venue.vote(1_990)
    env.mine(1, DELAY_S)
    with env.anchor():
        assert venue.fill_quoted(quote) == Fill(size=-10, price=1_990)
    with env.reverts(NO_PRICE_YET):
        venue.fill()
    venue.publish(1_980, after_s=1)
    with env.reverts(EXPIRED):
        venue.fill_quoted(quote)
    assert venue.fill() == Fill(size=-10, price=1_980)


@pytest.mark.slow
def test_a_quote_serves_only_its_price_its_order_and_its_terms(env, venue):
    with env.anchor():
        venue.open(1)
    reverted = venue.due
    env.mine(1, 2)
    venue.open(1)
    price, *proven = quote = venue.vote(2_000)
    for other in ((price - 1, *proven), contracts.vote_quote(env, reverted, price)):
        with env.reverts(INVALID):
            venue.fill_quoted(other)
    give_credit(env, "other", 1_000 * USD)
    env.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="other")
    with env.reverts(INVALID):
        contracts.fill(env, "other", quote=quote)
    venue.fill_quoted(quote)
    venue.open(1)
    with env.reverts(INVALID):
        venue.fill_quoted(quote)


@pytest.mark.slow
def test_a_stolen_group_key_prices_no_order(env, venue):
    venue.open(1)
    order = venue.account, venue.due["number"], venue.due["terms"].to_bytes(32)
    leaf = leaves.quote_leaf(env.chain, env.at["Perps"], *order, E8)
    sealed = env.seal(leaf)
    with env.reverts(INVALID):
        venue.fill_quoted((E8, *sealed.seal[:2], sealed.proof(leaf)))
    with env.reverts("snapshots: bad certificate"):
        contracts.keep_root(env, sealed, operators=2)


@pytest.mark.slow
def test_a_renewal_works_once_and_only_after_the_quotes_have_expired(env, venue):
    venue.close(10)
    quote, renewal = venue.vote(2_000), venue.vote(0)
    with env.reverts(EXPIRED):
        venue.fill_quoted(renewal)
    env.mine(1, DELAY_S + 1)
    assert venue.fill_quoted(renewal) is RENEWED
    with env.reverts(INVALID):
        venue.fill_quoted(quote)
    with env.anchor():
        assert venue.quote(1_500) == Fill(size=-10, price=1_500)
    env.mine(1, DELAY_S + 1)
    with env.reverts(INVALID):
        venue.fill_quoted(renewal)


@pytest.mark.slow
def test_an_owner_has_one_order_at_a_time(env, venue):
    venue.open(1)
    for second in (venue.open, venue.close):
        with env.reverts("perps: order pending"):
            second(1)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "tight", "allowed"), [(1, 2_002, 2_003), (-1, 1_998, 1_997)])
def test_a_limit_must_allow_the_feeds_price_with_its_threshold(env, venue, size, tight, allowed):
    order = venue.open if size > 0 else venue.close
    with env.reverts("perps: limit too tight"):
        order(1, limit=tight)
    order(1, limit=allowed)
    assert venue.quote(allowed) == Fill(size=size, price=allowed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("opens", "price", "for_room"), [(True, 2_100, 210_000), (False, 1_900, 0)]
)
def test_an_order_that_its_limit_cancels_pays_its_fee_and_for_its_room(
    env, venue, opens, price, for_room
):
    realised, at_risk = venue.read("realised"), env.call("Perps", "at_risk").value
    if opens:
        venue.open(10, limit=2_010)
    else:
        venue.close(10, limit=1_990)
    assert venue.quote(price).cancelled == BEYOND
    assert venue.read("realised") == realised - FILL_FEE - for_room
    assert env.call("Perps", "realised", account_id(env.actor("share 0"))).value == for_room
    assert env.call("Perps", "at_risk").value == pytest.approx(at_risk, rel=0.002)


@pytest.mark.slow
def test_a_pending_opening_holds_its_room_in_the_pool(env, venue):
    back_house(env, 20_100 * USD, 2)
    venue.open(10)
    give_credit(env, "rival", 10_000 * USD)
    with env.reverts("perps: insufficient pool credit"):
        contracts.trade(env, "rival", E8)
    assert venue.quote(2_200).size == 10


@pytest.mark.slow
def test_a_pending_opening_keeps_its_owner_engaged_after_its_credit(env, venue):
    venue.close(10)
    venue.quote(2_000)
    venue.open(1)
    venue.as_owner("lower_credit", 0)
    assert venue.read("engaged")
    assert venue.quote(2_000).size == 1


@pytest.mark.slow
def test_a_new_aggregator_gives_no_price(env, venue):
    """A proxy that gets another aggregator counts its rounds from 1, in a new phase."""
    venue.close(10)
    venue.publish(1_000)
    feed, (first, *_) = env.at["ETH feed"], env.call("ETH feed", "latestRoundData").values
    asked = MAX_AGE_S, THRESHOLD_PPM
    at = env.now - 1
    assert env.call("Rounds", "order_price", feed, *asked, first - 1, at, False, 0).value
    other_phase = 1 << 64 | first - 1
    assert env.call("Rounds", "order_price", feed, *asked, other_phase, at, False, 0).value == 0


@pytest.mark.slow
def test_a_round_that_was_observed_within_the_delay_can_only_worsen_the_price(env, venue):
    venue.close(10)
    due_at = env.now + DELAY_S
    env.mine(1, DELAY_S + 45)
    for dollars in (2_100, 1_950):
        env.call("ETH feed", "report", dollars * E8, due_at, sender="deployer")
        with env.reverts(NO_PRICE_YET):
            venue.fill()
    venue.publish(2_000, after_s=1)
    assert venue.fill() == Fill(size=-10, price=1_950)


@pytest.mark.slow
def test_two_rounds_a_second_cancel_no_order(env, venue):
    venue.close(10)
    for _ in range(DELAY_S + 1):
        venue.publish(1_990, after_s=1)
        venue.publish(1_990, after_s=0)
    assert venue.fill() == Fill(size=-10, price=1_990)


@pytest.mark.slow
def test_a_silent_feed_cancels_an_order_and_its_trigger_can_fire_again(env, venue):
    venue.set_trigger(BELOW, terms(2_000))
    venue.fire()
    with env.reverts(NO_PRICE_YET):
        venue.fill(DELAY_S + MAX_AGE_S)
    venue.publish(1_995, after_s=1)
    assert venue.fill().cancelled == UNAVAILABLE
    venue.fire()
    assert venue.quote(1_995).size == -10


@pytest.mark.slow
def test_a_flows_order_waits_for_a_price_until_the_keepers_are_gone(env, venue):
    venue.as_escrow("reduce_for", ETH, 4)
    for _ in range(2):
        assert venue.fill(DELAY_S + MAX_AGE_S + 1) is RENEWED
    contracts.lose_keepers(env)
    assert venue.fill(DELAY_S + MAX_AGE_S + 1) == Fill(size=-4, price=2_000)


@pytest.mark.slow
def test_an_order_behind_another_is_priced_only_after_it(env, venue):
    venue.set_trigger(BELOW, terms(2_000))
    venue.open(1, BTC)
    venue.fire()
    venue.publish(1_900)
    venue.publish(60_000, BTC, after_s=0)
    venue.fill()
    with env.reverts(NO_PRICE_YET):
        venue.fill()
    assert venue.quote(1_850) == Fill(size=-10, price=1_850)


@dataclass
class Order:
    """The model of one order in ether, with prices in 10**-8 USD. `side` is 1 for a purchase."""

    side: int
    limit: int
    quote: int
    due_at: int
    worst: int
    first: int = 0
    """The price of the first round that was observed after the delay, if it arrived in time."""
    is_late: bool = False

    def worse(self, *prices):
        return self.side * max(self.side * price for price in prices)

    def better(self, *prices):
        return self.side * min(self.side * price for price in prices)

    def see_round(self, price, observed_at, now):
        if self.first or self.is_late:
            return
        if observed_at <= self.due_at:
            self.worst = self.worse(self.worst, price)
        elif now <= self.due_at + MAX_AGE_S:
            self.first = price
        else:
            self.is_late = True

    def end(self, now):
        """Return the way by which it can end now, and its price or its reason for cancelling."""
        if now <= self.due_at:
            way, price = "quote", self.quote
        elif self.first:
            capped = self.better(self.worst, self.first + self.side * ppm_ceil(self.first, 50_000))
            way, price = "feed", self.worse(self.first, self.better(capped, self.limit or capped))
        else:
            return ("feed", UNAVAILABLE) if now > self.due_at + MAX_AGE_S else None
        return way, BEYOND if self.limit and self.side * (price - self.limit) > 0 else price


class Story:
    """The trader orders. At each later step, every caller tries every way to end that order."""

    def __init__(self, venue, seed):
        self.venue, self.env, self.random = venue, venue.env, Random(seed)
        self.sigma = self.random.choice((0.001, 0.004, 0.04))
        side = self.random.choice((1, -1))
        bound = 2_000 * E8 + side * ppm_ceil(2_000 * E8, THRESHOLD_PPM)
        limit = self.random.choice((0, 2_000 + side * 3, 2_000 + side * 8))
        self.is_flow = not limit and self.random.random() < 0.3
        if not self.is_flow:
            (venue.open if side > 0 else venue.close)(5, limit=limit)
        elif side > 0:
            venue.as_escrow("promise", ETH, 5, 0)
            venue.as_escrow("open_for", ETH, 5, True)
        else:
            venue.as_escrow("reduce_for", ETH, 5)
        dollars = self.dollars()
        self.quote, self.due = venue.vote(dollars), venue.due
        self.order = Order(side, limit * E8, dollars * E8, self.env.now + DELAY_S, bound)

    def dollars(self):
        return round(2_000 * self.random.gauss(1, self.sigma))

    def step(self):
        env, venue = self.env, self.venue
        env.mine(1, self.random.choice((2, 10, 10, 30, 30, 30, 2_500)))
        if self.random.random() < 0.25:
            price, observed_at = self.dollars() * E8, env.now - self.random.choice((0, 1))
            env.call("ETH feed", "report", price, observed_at, sender="deployer")
            self.order.see_round(price, observed_at, env.now)
        nonce = env.call("Perps", "credit", env.call("Perps", "house").value).value[1] + 1
        disturbances = (
            lambda: venue.as_owner("lower_credit", 0),
            lambda: back_house(env, 1, nonce, expiry=env.now + 10**5),
            lambda: contracts.trade(env, "other", self.random.choice((20, -20)) * E8),
            lambda: env.call("Breaker", "pause", bytes(32), sender="governor"),
            lambda: venue.set_level(BreakerLevel.STOP),
            venue.restart_sequencer,
            lambda: venue.liquidate(1),
        )
        with suppress(Reverted):
            self.random.choice(disturbances)()

    def ends(self):
        """Return each way that ends the order now, with its result."""
        found = set()
        for way, caller in (("quote", "trader"), ("quote", "x"), ("feed", "trader"), ("feed", "x")):
            function, *proven = ("fill_quoted", *self.quote) if way == "quote" else ("fill",)
            arguments = self.venue.account, account_id(self.env.actor(caller)), *proven
            with self.env.anchor(), suppress(Reverted):
                self.check_risk(pending=5 * (self.order.side > 0))
                held = self.venue.held()
                done = self.env.call("Perps", function, *arguments, sender=caller)
                for event in self.env.events(done, "Perps", "Filled"):
                    why = event["why"].rstrip(b"\0").decode()
                    size = (
                        0 if why else self.order.side * (5 if self.order.side > 0 else min(5, held))
                    )
                    assert event["size"] == round(size * E8)
                    found.add((way, why or event["price"]))
                    self.check_risk(pending=0)
        return found

    def check_risk(self, pending):
        env = self.env
        with env.anchor():
            env.call("ETH feed", "set_answer", 2_000 * E8, sender="deployer")
            env.call("Perps", "settle", self.venue.account, MARKETS[ETH])
            other = env.call("Perps", "position", account_id(env.actor("other")), ETH_USD).value[0]
            longs = round((self.venue.held() + pending) * E8) + max(0, other)
            assert env.call("Perps", "at_risk").value == max(longs, -other) * 2_000 * PPM // E8 // 2


@pytest.mark.parametrize("stories", [30, pytest.param(600, marks=pytest.mark.more_seeds)])
@pytest.mark.slow
def test_one_call_ends_an_order_and_only_its_limit_or_a_silent_feed_cancels_it(env, venue, stories):
    """`at_risk` also counts the positions and the pending opening exactly, at every step."""
    give_credit(env, "other", 10**6 * USD)
    venue.open(10)
    venue.quote(2_000)  # the awards of a story cannot close all of it
    seen = Counter()
    for seed in range(stories):
        with env.anchor():
            story = Story(venue, seed)
            for step in range(10):
                story.step()
                end = story.order.end(env.now)
                if story.is_flow and end == ("feed", UNAVAILABLE):
                    end = None  # it becomes due again
                assert story.ends() == ({end} if end else set()), f"seed {seed}, step {step}"
                seen[end and (end[0], end[1] if isinstance(end[1], str) else "filled")] += 1
    ways = {(way, end) for way in ("quote", "feed") for end in ("filled", BEYOND)}
    assert set(seen) == {None, ("feed", UNAVAILABLE), *ways}
