"""An order executes at the first price observed after it, or ends without a trade."""

from dataclasses import dataclass, field
from random import Random

import pytest

from keeper.chain.index.audit import PERPS_HOLDINGS, PERPS_MARKET_INDEX, PERPS_REALISED
from keeper.chain.storage import vyper_slot
from tests.support.contracts import (
    E8,
    ETH_USD,
    USD,
    ContractEnv,
    Reverted,
    account_id,
    back_house,
    build_env,
    close,
    fill,
    give_credit,
    perps_args,
    perps_markets,
    republish_prices,
    set_price,
    trade,
)

WAIT, GRACE, MAX_AGE, THRESHOLD = 40, 1_800, 3_600, 5_000
DELIVERY = 30
FEE = 100_000
PPM = 10**6


def realised(env: ContractEnv, actor: str) -> int:
    return int(env.call("Perps", "realised", account_id(env.actor(actor))).value)


def order(env: ContractEnv, actor: str, size: int, *, closes: bool = False, limit: int = 0) -> None:
    env.call("Perps", "order", 0, ETH_USD, size, closes, limit, sender=actor)


def price_of(env: ContractEnv, actor: str) -> int:
    """Fill an actor's order, and return its price."""
    (filled,) = env.events(fill(env, actor), "Perps", "Filled")
    return int(filled["price"])


def test_front_running_the_oracle_is_not_profitable(env: ContractEnv) -> None:
    """With immediate execution, these twenty known price moves earned thousands of dollars."""
    give_credit(env, "trader", 15_000 * USD)
    price = 2_000
    for step in range(20):
        price += 10 if step % 2 == 0 else -10
        size = (1 if step % 2 == 0 else -1) * 50 * E8
        order(env, "trader", size)
        env.mine()
        set_price(env, "ETH", price)
        fill(env, "trader")
        order(env, "trader", 50 * E8, closes=True)
        republish_prices(env)
        fill(env, "trader")
    assert realised(env, "trader") < 0 < realised(env, "house")


def test_a_round_observed_before_the_order_is_not_its_price(env: ContractEnv) -> None:
    give_credit(env, "trader", 10_500 * USD)
    observed_at = env.now
    env.mine()
    order(env, "trader", E8)
    env.mine(1, 10)
    env.call(
        "ETH feed", "report", 2_100 * E8, observed_at, sender="deployer"
    )  # the trader could have foreseen it
    with env.reverts("perps: price not yet available"):
        fill(env, "trader")
    env.mine()
    set_price(env, "ETH", 2_050)
    set_price(env, "ETH", 2_200)
    assert price_of(env, "trader") == 2_050 * E8


@pytest.mark.parametrize(("size", "price"), [(E8, 2_010), (-E8, 1_990)])
def test_without_a_new_round_a_trade_pays_the_deviation_threshold(
    env: ContractEnv, size: int, price: int
) -> None:
    give_credit(env, "trader", 10_500 * USD)
    order(env, "trader", size)
    env.mine(1, WAIT)
    with env.reverts("perps: price not yet available"):
        fill(env, "trader")
    env.mine()
    assert price_of(env, "trader") == price * E8


@pytest.mark.parametrize(("arrival_s", "price"), [(30, 1_900), (31, 2_010), (40, 2_010)])
def test_a_round_that_its_feed_hides_for_10_s_gives_no_second_price(
    env: ContractEnv, arrival_s: int, price: int
) -> None:
    """A round that is still hidden when the order is due must not change its price later."""
    give_credit(env, "trader", 10_500 * USD)
    order(env, "trader", E8)
    arrived_at = env.now + arrival_s
    env.mine(1, arrival_s + 11)
    env.call("ETH feed", "set_answer_at", 1_900 * E8, arrived_at, sender="deployer")
    assert price_of(env, "trader") == price * E8


def test_an_unfillable_order_ends_and_pays_its_filler() -> None:
    """An order that kept waiting for a better price would be a free option against the pool."""
    env = build_env(fill_fee=FEE)
    give_credit(env, "trader", 300 * USD)
    order(env, "trader", E8)
    env.mine()
    set_price(env, "ETH", 3_000)
    with env.reverts("perps: above the credit"):
        fill(env, "trader")
    trading_fee = 1_500_000
    assert (realised(env, "filler"), realised(env, "house")) == (FEE, trading_fee)
    assert realised(env, "trader") == -FEE - trading_fee
    set_price(env, "ETH", 2_500)
    with env.reverts("perps: no pending order"):
        fill(env, "trader")


def test_fees_of_orders_never_exceed_the_credit() -> None:
    env = build_env(fill_fee=FEE)
    give_credit(env, "trader", 3 * FEE)
    order(env, "trader", 1)
    order(env, "trader", 1)
    with env.reverts("perps: above the credit"):
        order(env, "trader", 1)
    republish_prices(env)
    fill(env, "trader")
    fill(env, "trader")
    assert -realised(env, "trader") < 3 * FEE


def test_pending_orders_are_limited_and_cannot_be_bypassed(env: ContractEnv) -> None:
    give_credit(env, "trader", 10_500 * USD)
    for _ in range(8):
        order(env, "trader", E8)
    with env.reverts("perps: too many pending orders"):
        order(env, "trader", E8)
    with env.reverts("perps: order pending"):
        env.call("Perps", "lower_credit", 0, 9_000 * USD, sender="trader")
    with env.reverts("perps: only self-call"):
        env.call("Perps", "carry_out", account_id(env.actor("trader")), bytes(32), 1)
    assert env.call("Perps", "waiting", account_id(env.actor("trader"))).value == 8


@pytest.mark.usefixtures("py_evm")
def test_the_audited_storage_slots_hold_totals_and_positions(env: ContractEnv) -> None:
    give_credit(env, "trader", 10_500 * USD)
    trade(env, "trader", 3 * E8)
    close(env, "trader", E8)
    account, venue = account_id(env.actor("trader")), "0x" + env.at["Perps"].hex()

    def word(slot: int) -> int:
        return int(env.boa_env.get_storage(venue, slot))

    assert word(vyper_slot(PERPS_REALISED, account)) == realised(env, "trader") % 2**256
    place = word(vyper_slot(PERPS_MARKET_INDEX, ETH_USD))
    assert place == 1
    assert word(vyper_slot(PERPS_HOLDINGS, account, place - 1)) >> 168 == 2 * E8


@dataclass
class Market:
    """A market that moves every second, with a delayed feed and occasional chain outages."""

    env: ContractEnv
    random: Random
    true: int = 2_000 * E8
    known: int = 2_000 * E8
    rounds: list[tuple[int, int, int]] = field(default_factory=list)
    """(price, observed, arrived)."""
    coming: tuple[int, int, int] | None = None
    """(arrives, price, observed)."""
    up: int = 0

    def __post_init__(self) -> None:
        env = self.env
        env.deploy("DevFeed", "uptime", 0, alias="Uptime")
        self.up = env.now
        args = perps_args(env, sequencer=env.at["Uptime"], markets=perps_markets(env)[:1])
        env.deploy("Perps", *args)
        back_house(env)
        env.mine(1, 2 * GRACE)
        self.tell(self.true, env.now)

    def tell(self, price: int, observed_at: int) -> None:
        self.env.call("ETH feed", "report", price, observed_at, sender="deployer")
        self.rounds.append((price, observed_at, self.env.now))

    def second(self, seconds: int = 1) -> None:
        self.env.mine(1, seconds)
        wild = 8_000 if self.random.random() < 0.05 else 800
        self.true += self.true * self.random.randint(-wild, wild) // PPM
        now = self.env.now
        if self.coming is None and abs(self.true - self.known) * PPM > THRESHOLD * self.known:
            self.known = self.true
            self.coming = now + self.random.randint(3, 30), self.true, now
        if self.coming is not None and self.coming[0] <= now:
            _, price, observed_at = self.coming
            self.coming = None
            self.tell(price, observed_at)

    def outage(self) -> None:
        """Halt the chain while the market keeps moving."""
        self.env.mine(1, self.random.choice([600, 3_000]))
        self.true = self.true * self.random.randint(900, 1_100) // 1_000
        self.up, self.coming = self.env.now, None
        self.env.call("Uptime", "report", 0, self.up, sender="deployer")

    def price(self, size: int, at: int) -> int | None:
        """Return an order's expected price from all rounds so far, or None if there is none yet."""
        until, now = at + DELIVERY, self.env.now
        after = next(
            (
                (price, arrived_at)
                for price, observed_at, arrived_at in self.rounds
                if observed_at > at
            ),
            None,
        )
        if after is not None and after[1] <= until:
            return after[0]
        if now <= at + WAIT and self.rounds[-1][2] <= until:
            return None
        last_price, _, arrived_at = [entry for entry in self.rounds if entry[2] <= until][-1]
        if arrived_at + MAX_AGE >= at + WAIT and self.up + GRACE <= at:
            worse = -(-last_price * THRESHOLD // PPM)
            return last_price + worse if size > 0 else last_price - worse
        return None if after is None else after[0]


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in (1, 2))])
def test_every_order_has_the_price_that_follows_from_the_rounds(seed: int) -> None:
    env = build_env()
    market, random = Market(env, Random(seed)), Random(100 + seed)
    give_credit(env, "trader", 10**9 * USD)
    pending: tuple[int, int] | None = None
    position = traded = 0
    for _ in range(300):
        market.second(random.choice([1, 1, 7, 15]))
        if random.random() < 0.01:
            market.outage()
        if pending is None and random.random() < 0.3:
            size = -position if position else random.choice([E8, -E8])
            order(env, "trader", abs(size) if position else size, closes=bool(position))
            pending = size, env.now
        if pending is None:
            continue
        expected = market.price(*pending)
        if expected is None:
            with env.reverts("perps: price not yet available"):
                fill(env, "trader")
            continue
        assert price_of(env, "trader") == expected
        position, pending, traded = position + pending[0], None, traded + 1
    assert traded > 4


def test_a_fill_with_too_little_gas_does_not_cancel_the_order() -> None:
    env = build_env(py_evm=True)
    give_credit(env, "trader", 10_500 * USD)
    order(env, "trader", E8)
    republish_prices(env)
    account, receipt, refused = account_id(env.actor("trader")), None, 0
    for gas in range(20_000, 400_000, 5_000):
        try:
            receipt = env.call("Perps", "fill", account, account, gas=gas)
            break
        except Reverted:
            refused += 1
    assert receipt is not None
    assert env.events(receipt, "Perps", "Filled")[0]["size"] == E8
    assert refused > 5
