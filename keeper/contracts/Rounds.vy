# pragma version 0.4.3
# pragma evm-version prague
"""
@title Rounds
@license Apache-2.0
@notice Reads the rounds of Chainlink feeds for Perps, whose header defines an order's price.
@dev It has no storage and no owner. It is a contract of its own because of the limit on the size of
    Perps, whose callers see its revert reasons.

    A round id is the number of the feed's aggregator (its phase), followed by 64 bits that count
    from 1. Prices are in 1e-8 USD, and an answer below 0 counts as 0.
"""
from keeper.contracts import AggregatorV3

struct Round:
    id: uint256
    price: uint256
    observed_at: uint256
    arrived_at: uint256  # on chain

struct OrderPrices:
    unchanged: uint256  # case 2, as far as this feed allows it; or 0
    observed: uint256  # cases 1 and 3; or 0
    waits_until: uint256  # the last second in which an order without a price waits for one

PPM: constant(uint256) = 1_000_000
MASK_64: constant(uint256) = 2**64 - 1
DELIVERY: constant(uint256) = 30  # seconds within which feeds deliver a price that they observed
WAIT: constant(uint256) = DELIVERY + 10  # seconds; Chainlink's SVR feeds on Base hide a round for up to 10 s
GRACE: constant(uint256) = 1_800  # seconds that a sequencer must be up before a missing update is meaningful
FEED_RETIRED: constant(uint256) = 3 * 86_400  # seconds without an update after which a feed counts as retired
MAX_ROUNDS: constant(uint256) = 128  # that one search reads: one a second, for longer than an order delay and WAIT
JUMP_PPM: constant(uint256) = 5_000  # a round jumps if it moves the price by more than this and two thresholds


@external
@view
def latest(feed: address) -> Round:
    """
    @notice The feed's latest round, regardless of its age.
    """
    return self._latest(feed)


@external
@view
def has_price(feed: address) -> bool:
    """
    @notice Whether the feed returns a positive price of any age.
    @dev A sender that lets the feed run out of gas leaves Perps 1/32 of it, which is too little for
        the storage write that follows.
    """
    answered: bool = False
    answer: Bytes[160] = b""
    answered, answer = raw_call(
        feed, method_id("latestRoundData()"), max_outsize=160, is_static_call=True, revert_on_failure=False
    )
    return answered and len(answer) == 160 and convert(extract32(answer, 32), int256) > 0


@external
@view
def is_up(uptime_feed: address, at: uint256) -> bool:
    """
    @notice Whether a rollup's sequencer has been up since GRACE before a time.
    """
    status: AggregatorV3.RoundData = staticcall AggregatorV3(uptime_feed).latestRoundData()
    return status.answer == 0 and status.started_at + GRACE <= at  # the answer 0 means up


@external
@view
def fresh_price(feed: address, max_age: uint32) -> uint256:
    """
    @notice The latest price. Reverts unless it is positive and at most `max_age` seconds old.
    """
    return self._fresh(feed, max_age).price


@external
@view
def price_at(feed: address, at: uint256) -> uint256:
    """
    @notice The price of the last round that had arrived at a time, or else of the phase's first.
    @dev The step doubles until it passes that round, so the search reaches back any distance.
    """
    later: Round = self._latest(feed)
    if later.arrived_at <= at:
        return later.price
    step: uint256 = 1
    for k: uint256 in range(MAX_ROUNDS):
        if later.id & MASK_64 <= 1:
            break
        step = min(step, (later.id & MASK_64) - 1)
        earlier: Round = self._round(feed, later.id - step)
        if earlier.arrived_at > at:
            later = earlier
            step *= 2
        elif step == 1:
            return earlier.price
        else:
            step //= 2
    return later.price


@external
@view
def order_prices(
    feed: address, max_age: uint32, threshold_ppm: uint32, round: uint256, at: uint256, buys: bool
) -> OrderPrices:
    """
    @notice The prices that an order can get.
    @param round The feed's latest round when the order was placed.
    @param at The end of the order's delay.
    """
    found: OrderPrices = empty(OrderPrices)
    newest: Round = self._latest(feed)
    if newest.id >> 64 != round >> 64:
        return found  # the feed switched to another aggregator, whose round ids are unrelated
    last: uint256 = round
    late: bool = False
    for k: uint256 in range(MAX_ROUNDS):
        if last == newest.id:
            break
        after: Round = newest if last + 1 == newest.id else self._round(feed, last + 1)
        if after.arrived_at > at + DELIVERY and not late:
            late = True
            found.unchanged = self._unchanged_price(self._round(feed, last), max_age, threshold_ppm, at, buys)
        if after.observed_at > at:
            found.observed = after.price
            return found
        last = after.id
    if last == newest.id:
        found.waits_until = max(at + WAIT, newest.arrived_at + FEED_RETIRED)
        if not late and block.timestamp > at + WAIT:
            found.unchanged = self._unchanged_price(newest, max_age, threshold_ppm, at, buys)
    return found


@external
@view
def has_reached(feed: address, max_age: uint32, threshold_ppm: uint32, price: uint256, above: bool) -> bool:
    """
    @notice Whether a fresh feed is at or below a price, or with `above`, at or above it.
    @dev A round that jumps may be wrong, so the one before it must have reached the price too.
    """
    newest: Round = self._fresh(feed, max_age)
    if newest.id & MASK_64 <= 1:
        return False
    before: uint256 = self._round(feed, newest.id - 1).price
    low: uint256 = min(newest.price, before)
    high: uint256 = max(newest.price, before)
    if low == 0:
        return False
    if (high - low) * PPM > low * (2 * convert(threshold_ppm, uint256) + JUMP_PPM):
        return low >= price if above else high <= price
    return newest.price >= price if above else newest.price <= price


@internal
@view
def _fresh(feed: address, max_age: uint32) -> Round:
    given: AggregatorV3.RoundData = staticcall AggregatorV3(feed).latestRoundData()
    assert given.answer > 0, "perps: no price"
    assert given.updated_at <= block.timestamp, "perps: price from the future"
    assert block.timestamp - given.updated_at <= convert(max_age, uint256), "perps: stale price"
    assert given.answered_in >= given.id, "perps: unfinished round"
    return self._as_round(given)


@internal
@pure
def _unchanged_price(last: Round, max_age: uint32, threshold_ppm: uint32, at: uint256, buys: bool) -> uint256:
    # The round's price, worsened by the threshold and rounded against the account; 0 if it was stale.
    if last.arrived_at + convert(max_age, uint256) < at + WAIT:
        return 0
    worse: uint256 = (last.price * convert(threshold_ppm, uint256) + PPM - 1) // PPM
    return last.price + worse if buys else last.price - min(worse, last.price)


@internal
@view
def _latest(feed: address) -> Round:
    return self._as_round(staticcall AggregatorV3(feed).latestRoundData())


@internal
@view
def _round(feed: address, id: uint256) -> Round:
    # The round must exist.
    return self._as_round(staticcall AggregatorV3(feed).getRoundData(convert(id, uint80)))


@internal
@pure
def _as_round(given: AggregatorV3.RoundData) -> Round:
    return Round(
        id=convert(given.id, uint256),
        price=convert(max(given.answer, 0), uint256),
        observed_at=given.started_at,
        arrived_at=given.updated_at,
    )
