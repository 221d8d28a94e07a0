"""Boundaries of the clearing rules. All keepers must agree on each of them."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.units import symbol
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing import backoff, conservation, readings
from keeper.snapshot.clearing.write_off import still_payable
from keeper.snapshot.decisions import DecisionRule
from tests.support.clearing_model import (
    E8,
    ETH,
    FIRST_NETWORK,
    HOUSE,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
    World,
    trader,
)

ALICE, BOB, LENA = trader(1), trader(2), trader(3)


def run(world, views, kinds=("Transfer", "Credit", "Release")):
    for _ in range(views):
        for decision in world.view().decisions:
            if decision.kind in kinds:
                world.bring(decision)


def wealth(world, account):
    return world.balance(account, A) + world.balance(account, B)


def opened(world, account, collateral, size):
    world.deposit(account, A, collateral * USD)
    world.request_credit(account, abs(size) * 100 * USD + USD)
    run(world, 2)
    world.increase(account, size * UNIT)


def test_the_backoff_keeps_the_2_048_requests_with_the_most_attempts():
    tries = {number.to_bytes(16): (1 + number, 0) for number in range(2_050)}
    kept = backoff.decode(backoff.encode(tries, tries))
    assert sorted(attempts for attempts, _ in kept.values()) == list(range(3, 2_051))


@pytest.mark.parametrize(
    ("asset", "size", "price", "payable"),
    [
        (USDC, 1, E8, 77),
        (WETH, 10**9, 2_000 * E8, 77),
        (WETH, 10**8, 2_000 * E8, 0),
        (WETH, 1, None, 77),
        (symbol("JUNK"), 10**18, E8, 0),
    ],
)
def test_under_rule_set_1_any_collateral_worth_a_micro_dollar_postpones_a_write_off(
    asset, size, price, payable
):
    context = SimpleNamespace(
        rule_set=1,
        parameters=Parameters.devnet([A, B]),
        legs={ALICE: [Leg(A, bytes(20), asset, LegKind.COLLATERAL, size)]},
        prices={asset: SimpleNamespace(price_e8=price)} if price else {},
    )
    assert still_payable(context, ALICE, 77) == payable


def test_without_a_pool_an_uninsured_loss_is_shared_by_the_winners():
    world = World(network=FIRST_NETWORK)
    for account, size in ((ALICE, 2), (BOB, -1), (LENA, -3)):
        opened(world, account, 500 * abs(size), size)
    world.prices[ETH] = 1_300 * E8
    assert world.close(ALICE) == -1_400 * USD
    for chain in world.chains.values():
        chain.elapse(world.parameters.clearing.credit_blocks + 1)
    run(world, 30, ["Transfer"])
    assert [wealth(world, who) for who in (ALICE, BOB, LENA)] == [0, 400 * USD, 1_200 * USD]


def test_a_profit_is_paid_in_other_tokens_without_a_haircut():
    world = World()
    world.deposit(HOUSE, A, 10**18, WETH)
    opened(world, ALICE, 1_000, 1)
    world.prices[ETH] = 2_200 * E8
    world.close(ALICE)
    run(world, 20, ["Transfer"])
    assert world.balance(ALICE, A, WETH) == 10**17


def test_a_pools_credit_stays_covered_until_it_expires_or_is_replaced():
    world = World()
    world.deposit(LENA, A, 4_000 * USD)
    world.request_pool(LENA, lend=4_000 * USD)
    run(world, 14)
    limit = world.chains[B].credits[HOUSE][0]
    assert limit > 3_000 * USD
    world.request_pool(LENA, part=10**6)
    run(world, 20, ["Transfer"])  # the smaller credit is never delivered
    assert wealth(world, HOUSE) >= limit


def test_an_account_with_a_position_lends_only_its_free_collateral():
    world = World()
    opened(world, ALICE, 1_000, 1)
    for dollars in (950, 700):
        world.request_pool(ALICE, lend=dollars * USD)
        run(world, 14)
    assert wealth(world, ALICE) == 300 * USD


def test_a_release_in_flight_reduces_what_the_next_one_may_take():
    world = World()
    world.deposit(ALICE, B, 1_000 * USD)
    opened(world, ALICE, 1_000, 1)
    world.request_withdraw(ALICE, A, 1_000 * USD)
    assert [one.kind for one in world.view().decisions] == ["Release"]
    world.request_withdraw(ALICE, B, 950 * USD)
    assert not world.view().decisions
    world.request_withdraw(ALICE, B, 300 * USD)
    assert [one.kind for one in world.view().decisions] == ["Release"]


def test_the_clearing_sums_count_every_accounts_collateral():
    world = World()
    world.deposit(ALICE, A, 7 * USD)
    world.deposit(BOB, B, 5 * USD)
    world.deposit(BOB, B, 10**18, WETH)
    tables = {chain: model.table for chain, model in world.chains.items()}
    sums = conservation.clearing_sums(world.network, tables, {})
    assert sums.assets == {USDC: 12 * USD, WETH: 10**18}
    assert conservation.violations(world.network, sums) == ()
    short = replace(sums, assets={USDC: 12 * USD})
    assert conservation.violations(world.network, short) == (
        f"WETH: accounts hold 0, vaults {10**18}",
    )


def test_a_credit_that_is_being_revoked_is_not_also_renewed_in_the_same_view():
    world = World()
    world.deposit(ALICE, A, 1_000 * USD)
    too_late = world.chains[B].now + 10**7
    signature, types = "CreditSet(bytes32,uint256,uint64,uint64)", ["uint256", "uint64", "uint64"]
    world.chains[B].log("Perps", signature, [ALICE], types, 100 * USD, 1, too_late)
    world.chains[B].credit_nonce[ALICE] = 1
    world.request_credit(ALICE, 100 * USD)
    assert [(one.kind, one.fields[1]) for one in world.view().decisions] == [("Credit", 0)]


def test_the_exposure_to_bridges_is_the_collateral_and_not_the_positions():
    seen = []

    class Reader(DecisionRule):
        name = "reader"

        def derive(self, context, state):
            seen.append(sum(readings._exposure(context)))
            return b"", ()

    world = World(rules=(*World().rules, Reader()))
    world.deposit(BOB, B, 10**18, WETH)
    opened(world, ALICE, 1_000, 1)
    world.view()
    assert seen[-1] == 3_000 * USD


def test_collateral_that_secures_an_unused_credit_cannot_be_lent():
    world = World()
    world.deposit(ALICE, A, 1_000 * USD)
    world.request_credit(ALICE, 400 * USD)
    run(world, 2)
    world.request_pool(ALICE, lend=900 * USD)
    run(world, 14)
    assert wealth(world, ALICE) == 1_000 * USD


def test_an_account_cannot_lend_what_it_still_owes_for_a_closed_position():
    world = World()
    world.deposit(ALICE, A, 1_000 * USD)
    world.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    world.chains[B].add_realised(ALICE, -300 * USD)
    world.chains[B].add_realised(HOUSE, 300 * USD)
    world.request_pool(ALICE, lend=900 * USD)
    for chain in world.chains.values():
        chain.elapse(10)  # the loss and the request are first seen in one netting window
    run(world, 14)
    assert wealth(world, ALICE) == 700 * USD
