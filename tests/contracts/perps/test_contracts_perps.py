"""The reference venue trades within credit at oracle prices, sums to zero and matches Python."""

import random
from dataclasses import dataclass
from typing import Any

import pytest
from eth.exceptions import Revert

from keeper.common.hashing import keccak
from keeper.common.units import ceil_div
from keeper.contracts import leaves
from keeper.contracts.records.perps import MEMBER_FEE_PERCENT
from tests.support.contracts import (
    BTC_USD,
    E8,
    ETH_USD,
    NEVER,
    USD,
    ContractEnv,
    Receipt,
    account_id,
    close,
    fill,
    give_credit,
    lose_keepers,
    perps_args,
    perps_markets,
    realised,
    republish_prices,
    set_price,
    trade,
)

UNIT = 10 ** (8 + 2)
FEE = 500
FUNDING_A_DAY, SKEW_SCALE = 10_000, 1_000 * E8
DAY = 86_400


def position(env: ContractEnv, actor: str, market: bytes = ETH_USD) -> tuple[int, int, int]:
    values = env.call("Perps", "position", account_id(env.actor(actor)), market).value
    return (values[0], values[1], values[2])


def apply_credit(env: ContractEnv, **fields: Any) -> Receipt:
    leaf = leaves.CREDIT_LEAF.leaf(*env.place("Perps"), **fields)
    return env.call(*("Perps", "apply_credit", *env.proven(leaf)), *fields.values())


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({}, ""),
        ({3: 3}, "perps: too few decimals"),
        ({3: 11}, "perps: too many decimals"),
        ({4: 50_000}, "perps: invalid margin ratios"),
        ({5: 0}, "perps: invalid margin ratios"),
        ({7: 50_000}, "perps: bonus above margin"),
        ({9: 0}, "perps: no skew scale"),
    ],
)
@pytest.mark.usefixtures("py_evm")
def test_invalid_markets_are_rejected_at_deployment(
    env: ContractEnv, change: dict[int, int], reason: str
) -> None:
    row = list(perps_markets(env)[0])
    for index, value in change.items():
        row[index] = value
    args = perps_args(env, markets=[tuple(row)])
    if not reason:
        env.deploy("Perps", *args, alias="Other")
        return
    with pytest.raises(Revert, match=reason):
        env.deploy("Perps", *args, alias="Other")


def test_without_credit_nothing_opens(env: ContractEnv) -> None:
    with env.reverts("perps: credit expired"):
        trade(env, "trader", E8)


def test_credit_is_the_limit_of_initial_margin_and_fee(env: ContractEnv) -> None:
    # ten ETH at 2,000 need 2,000 of margin, and the fee of 10 is lost credit
    give_credit(env, "trader", 2_010 * USD - 1)
    with env.reverts("perps: above the credit"):
        trade(env, "trader", 10 * E8)
    give_credit(env, "trader", 2_010 * USD)
    trade(env, "trader", 10 * E8)
    assert position(env, "trader") == (10 * E8, -20_000 * USD, 0)
    assert realised(env, "trader") == -10 * USD
    with env.reverts("perps: above the credit"):
        trade(env, "trader", 1)


@pytest.mark.slow
def test_margin_counts_every_market(env: ContractEnv) -> None:
    give_credit(env, "trader", 2_000 * USD)
    trade(env, "trader", 5 * E8)
    with env.reverts("perps: above the credit"):
        trade(env, "trader", E8 // 5, market=BTC_USD)
    trade(env, "trader", -E8 // 10, market=BTC_USD)
    imr, mmr, _ = env.call("Perps", "exposure", account_id(env.actor("trader"))).value
    assert (imr, mmr) == (1_600 * USD, 800 * USD)


@pytest.mark.slow
def test_local_losses_use_up_credit(env: ContractEnv) -> None:
    give_credit(env, "trader", 2_000 * USD)
    trade(env, "trader", 5 * E8)
    set_price(env, "ETH", 1_800)
    # 900 margin + 1,000 unrealised loss + 5 of fees leave 95: half a unit needs 90 and 0.45
    with env.reverts("perps: above the credit"):
        trade(env, "trader", 6 * E8 // 10)
    trade(env, "trader", E8 // 2)
    # realising the loss does not free the credit it took
    close(env, "trader", 5 * E8 + E8 // 2)
    with env.reverts("perps: above the credit"):
        trade(env, "trader", 6 * E8)
    # until the keepers, who know the loss, grant a newer request
    give_credit(env, "trader", 2_000 * USD)
    trade(env, "trader", 6 * E8)


@pytest.mark.slow
def test_a_loss_after_the_request_still_counts_when_the_credit_arrives(env: ContractEnv) -> None:
    give_credit(env, "trader", 1_100 * USD)
    trade(env, "trader", 5 * E8)
    account = account_id(env.actor("trader"))
    env.call("Perps", "request_credit", 0, 1_100 * USD, sender="trader")
    set_price(env, "ETH", 1_900)
    close(env, "trader", 5 * E8)
    apply_credit(env, account=account, limit=1_100 * USD, nonce=2, expiry=NEVER)
    with env.reverts("perps: above the credit"):
        trade(env, "trader", 5 * E8)
    trade(env, "trader", 3 * E8)


@pytest.mark.slow
def test_credit_expires_and_lower_nonces_are_refused(env: ContractEnv) -> None:
    give_credit(env, "trader", 5_000 * USD, expiry=env.now + 1)
    env.mine()
    order = ("Perps", "order", 0, ETH_USD, E8, False, 0)
    env.call(*order, sender="trader")
    republish_prices(env)
    fill(env, "trader")  # it was placed in time
    with env.reverts("perps: credit expired"):
        env.call(*order, sender="trader")
    close(env, "trader", E8)
    account = account_id(env.actor("trader"))
    fields: dict[str, Any] = {"account": account, "limit": 9, "nonce": 1, "expiry": NEVER}
    with env.reverts("perps: decision used"):
        apply_credit(env, **fields)
    with env.reverts("perps: decision expired"):
        apply_credit(env, **{**fields, "nonce": 2, "expiry": env.now - 1})
    env.call("Perps", "request_credit", 0, 50, sender="trader")
    env.call("Perps", "request_credit", 0, 60, sender="trader")
    with env.reverts("perps: a newer request is open"):
        apply_credit(env, **{**fields, "nonce": 2})
    apply_credit(env, **{**fields, "nonce": 3})
    # keepers may renew without a request
    apply_credit(env, **{**fields, "nonce": 4})


@pytest.mark.slow
def test_credit_is_lowered_by_the_owner_alone(env: ContractEnv) -> None:
    expiry = env.now + 3_600
    give_credit(env, "trader", 2_000 * USD, expiry=expiry)
    trade(env, "trader", E8)
    with env.reverts("perps: limit is not lower"):
        env.call("Perps", "lower_credit", 0, 2_000 * USD, sender="trader")
    lowered = env.call("Perps", "lower_credit", 0, USD, sender="trader")  # 201 are in use
    (event,) = env.events(lowered, "Perps", "CreditSet")
    assert (event["limit"], event["nonce"], event["expiry"]) == (USD, 1, expiry)
    with env.reverts("perps: above the credit"):
        trade(env, "trader", 1)
    close(env, "trader", E8)


def test_a_position_cannot_be_flipped_or_reduced_below_zero(env: ContractEnv) -> None:
    give_credit(env, "trader", 50_000 * USD)
    trade(env, "trader", E8)
    with env.reverts("perps: reduce first"):
        trade(env, "trader", -1)
    with env.reverts("perps: size exceeds position"):
        close(env, "trader", E8 + 1)
    for change in (trade, close):
        with env.reverts("perps: zero size"):
            change(env, "trader", 0)
    with env.reverts("perps: unknown market"):
        trade(env, "trader", 1, market=keccak(b"no market"))


@pytest.mark.slow
def test_the_liquidity_pool_is_the_counterparty_of_profit_and_loss(env: ContractEnv) -> None:
    give_credit(env, "trader", 50_000 * USD)
    trade(env, "trader", 10 * E8)
    set_price(env, "ETH", 2_100)
    close(env, "trader", 4 * E8)
    index = env.call("Perps", "funding_index", ETH_USD).value  # two seconds of it
    funding = ceil_div(10 * E8 * index, 10**12)
    part = ceil_div((20_000 * USD + funding) * 4, 10)
    assert realised(env, "trader") == 4 * 2_100 * USD - part - 10 * USD - 4_200_000
    assert sum(realised(env, actor) for actor in ("trader", "house", "share 1")) == 0
    assert realised(env, "share 1") == (10 * USD + 4_200_000) * MEMBER_FEE_PERCENT // 100
    assert position(env, "trader") == (6 * E8, part - 20_000 * USD - funding, index)
    set_price(env, "ETH", 1_900)
    close(env, "trader", 6 * E8)
    assert position(env, "trader") == (0, 0, 0)
    assert sum(realised(env, actor) for actor in ("trader", "house", "share 1")) == 0
    assert not env.call("Perps", "credit", account_id(env.actor("trader"))).value[3]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "age", "reason"),
    [
        (0, 0, "perps: no price"),
        (-1, 0, "perps: no price"),
        (2_000 * E8, 3_601, "perps: stale price"),
        (2_000 * E8, -1, "perps: price from the future"),
        (2_000 * E8, 3_600, None),
    ],
)
def test_a_bad_price_stops_trading(
    env: ContractEnv, answer: int, age: int, reason: str | None
) -> None:
    give_credit(env, "trader", 50_000 * USD)
    env.call(*("ETH feed", "set_answer_at", answer, env.now - age), sender="deployer")
    if reason is None:
        trade(env, "trader", E8)
        return
    with env.reverts(reason):
        trade(env, "trader", E8)


@pytest.mark.usefixtures("py_evm")
def test_only_awards_liquidates_by_certificate(env: ContractEnv) -> None:
    receiver = account_id(env.actor("thief"))
    call = ("Perps", "liquidate", keccak(b"t"), keccak(b"a"), ETH_USD, 1, receiver, 0, 1, 1, 1)
    for sender in ("thief", "deployer"):
        with env.reverts("perps: only awards"):
            env.call(*call, sender=sender)
    with env.reverts("perps: not permitted"):
        env.call(*call, sender=env.at["Awards"])


def make_liquidatable(env: ContractEnv) -> bytes:
    """Open ten ETH within a credit of 2,500 and let the price fall to 1,800."""
    give_credit(env, "trader", 2_500 * USD)
    trade(env, "trader", 10 * E8)
    lose_keepers(env)
    env.mine()
    set_price(env, "ETH", 1_800)
    return account_id(env.actor("trader"))


def liquidate_public(env: ContractEnv, account: bytes, size: int = 10 * E8) -> Receipt:
    receiver = account_id(env.actor("passer-by"))
    return env.call(
        "Perps", "liquidate_public", account, ETH_USD, size, receiver, sender="passer-by"
    )


@pytest.mark.slow
def test_anyone_liquidates_after_public_after_with_no_certificate(env: ContractEnv) -> None:
    account = make_liquidatable(env)
    with env.reverts("perps: not flagged"):
        liquidate_public(env, account)
    env.call("Perps", "flag", account)
    env.mine(19)
    with env.reverts("perps: flag delay not over"):
        liquidate_public(env, account)
    env.mine(1)
    assert liquidate_public(env, account).value == 450 * USD
    assert realised(env, "passer-by") == 450 * USD
    funding = 438  # of 21 seconds
    assert realised(env, "trader") == -(2_000 + 450 + 10) * USD - funding
    total = sum(realised(env, actor) for actor in ("trader", "house", "passer-by", "share 1"))
    assert total == 0
    with env.reverts("perps: within its credit"):
        liquidate_public(env, account)


@pytest.mark.slow
def test_a_healthy_account_cannot_be_flagged_or_publicly_liquidated(env: ContractEnv) -> None:
    account = make_liquidatable(env)
    set_price(env, "ETH", 1_950)
    with env.reverts("perps: within its credit"):
        env.call("Perps", "flag", account)
    set_price(env, "ETH", 1_800)
    env.call("Perps", "flag", account)
    with env.reverts("perps: flagged already"):
        env.call("Perps", "flag", account)
    with env.reverts("perps: beyond its credit"):
        env.call("Perps", "unflag", account)
    env.mine(20)
    set_price(env, "ETH", 1_950)
    with env.reverts("perps: within its credit"):
        liquidate_public(env, account)
    env.call("Perps", "unflag", account)
    # The account is liquidatable again, so the delay restarts.
    set_price(env, "ETH", 1_800)
    with env.reverts("perps: not flagged"):
        liquidate_public(env, account)
    env.call("Perps", "flag", account)
    with env.reverts("perps: flag delay not over"):
        liquidate_public(env, account)


@pytest.mark.slow
def test_an_old_flag_goes_stale(env: ContractEnv) -> None:
    account = make_liquidatable(env)
    env.call("Perps", "flag", account)
    env.mine(1_021)
    with env.reverts("perps: flag is stale"):
        liquidate_public(env, account)
    env.call("Perps", "flag", account)
    env.mine(20)
    liquidate_public(env, account)


@pytest.mark.slow
def test_the_owner_may_reduce_while_flagged(env: ContractEnv) -> None:
    account = make_liquidatable(env)
    env.call("Perps", "flag", account)
    close(env, "trader", E8)
    env.mine(20)
    liquidate_public(env, account, E8)
    assert position(env, "trader")[0] == 8 * E8


def test_an_empty_fee_balance_cannot_be_distributed(env: ContractEnv) -> None:
    with env.reverts("perps: nothing to split"):
        env.call("Perps", "distribute")


@dataclass
class Reference:
    """The same arithmetic in Python integers, one market."""

    size: int = 0
    quote: int = 0
    at: int = 0

    def settle(self, index: int) -> None:
        self.quote += -self.size * (index - self.at) // 10**12
        self.at = index

    def increase(self, size: int, price: int, index: int) -> int:
        self.settle(index)
        self.quote -= ceil_div(size * price, UNIT)
        self.size += size
        return -ceil_div(ceil_div(abs(size) * price, UNIT) * FEE, 10**6)

    def reduce(self, size: int, price: int, index: int) -> int:
        self.settle(index)
        part = self.quote * size // abs(self.size)
        signed = size if self.size > 0 else -size
        self.quote -= part
        self.size -= signed
        if not self.size:
            self.at = 0
        fee = ceil_div(ceil_div(size * price, UNIT) * FEE, 10**6)
        return signed * price // UNIT + part - fee


def next_index(index: int, skew: int, price: int, seconds: int) -> int:
    """The funding index after some time without a trade."""
    pressure = max(-SKEW_SCALE, min(SKEW_SCALE, skew))
    per_unit = price * 10**12 // UNIT
    return index + per_unit * FUNDING_A_DAY * pressure * seconds // (SKEW_SCALE * 10**6 * DAY)


def test_the_crowded_side_pays_funding(env: ContractEnv) -> None:
    give_credit(env, "trader", 10**6 * USD)
    trade(env, "trader", 500 * E8)
    env.mine(1, DAY)
    set_price(env, "ETH", 2_000)
    index = next_index(0, 500 * E8, 2_000 * E8, DAY)
    assert env.call("Perps", "funding_index", ETH_USD).value == index
    # half of the full skew at 1 % a day costs a long of a million dollars 5,000
    exposure = env.call("Perps", "exposure", account_id(env.actor("trader"))).value
    assert exposure[2] == -5_000 * USD
    env.call("Perps", "settle", account_id(env.actor("trader")), ETH_USD)
    assert position(env, "trader") == (500 * E8, -1_005_000 * USD, index)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.more_seeds) for n in range(1, 3))]
)
def test_random_trading_matches_python_exactly_and_sums_to_zero(
    env: ContractEnv, seed: int
) -> None:
    rng = random.Random(seed)
    traders = ["alice", "bob", "carol"]
    books = {actor: Reference() for actor in traders}
    totals = dict.fromkeys([*traders, "house", "share 1"], 0)
    index = skew = 0
    price, last = 2_000 * E8, env.now
    for actor in traders:
        give_credit(env, actor, 2**100)
    for _ in range(40):
        actor, book = (name := rng.choice(traders)), books[name]
        env.mine(rng.randrange(1, 100), rng.choice([1, 7, 3_000]))
        price = max(1, price + rng.randrange(-200 * E8, 200 * E8) // rng.choice([1, 7, 10**6]))
        env.call("ETH feed", "set_answer", price, sender="deployer")
        index, last = next_index(index, skew, price, env.now - last), env.now
        if book.size and rng.random() < 0.45:
            size = rng.choice([abs(book.size), rng.randrange(1, abs(book.size) + 1)])
            skew -= size if book.size > 0 else -size
            pnl = book.reduce(size, price, index)
            close(env, actor, size)
        else:
            size = rng.randrange(1, 10 ** rng.randrange(1, 12))
            size = -size if book.size < 0 or (not book.size and rng.random() < 0.5) else size
            skew += size
            pnl = book.increase(size, price, index)
            trade(env, actor, size)
        totals[actor] += pnl
        fee = ceil_div(ceil_div(abs(size) * price, UNIT) * FEE, 10**6)
        totals["share 1"] += fee * MEMBER_FEE_PERCENT // 100
        totals["house"] -= pnl + fee * MEMBER_FEE_PERCENT // 100
        assert position(env, actor) == (book.size, book.quote, book.at)
        for name, total in totals.items():
            assert realised(env, name) == total
    assert sum(totals.values()) == 0
