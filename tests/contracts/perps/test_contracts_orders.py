"""An order pays its fees within its credit, and gains nothing from a known next price."""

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
    build_env,
    close,
    fill,
    give_credit,
    realised,
    republish_prices,
    set_price,
    trade,
)

FEE = 100_000


def order(env: ContractEnv, actor: str, size: int, *, closes: bool = False, limit: int = 0) -> None:
    env.call("Perps", "order", 0, ETH_USD, size, closes, limit, sender=actor)


@pytest.mark.slow
def test_front_running_the_oracle_is_not_profitable(env: ContractEnv) -> None:
    """With immediate execution, these twenty known price moves earned thousands of dollars."""
    give_credit(env, "trader", 50_000 * USD)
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


@pytest.mark.slow
def test_fees_of_orders_never_exceed_the_credit() -> None:
    env = build_env(fill_fee=FEE)
    give_credit(env, "trader", 3 * FEE)
    trade(env, "trader", 1)
    trade(env, "trader", 1)
    with env.reverts("perps: above the credit"):
        order(env, "trader", 1)
    assert -realised(env, "trader") < 3 * FEE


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


@pytest.mark.slow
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
