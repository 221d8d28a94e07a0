"""Order auctions from the final order to the rebate, and the attacks on them."""

import pytest

from keeper.common.abi import word
from keeper.snapshot.competition.bids import PAYEE
from keeper.snapshot.competition.order_state import NO_ORDERS, AwardOutcome, describe
from keeper.snapshot.competition.orders import MAX_TASKS
from keeper.snapshot.competition.rebates import GRACE_S
from keeper.snapshot.competition.state import AwardState
from tests.support.clearing_model import FIRST_NETWORK, NETWORK, USD, A, B, fields
from tests.support.order_model import FUNDS, KEEPERS, OUTSIDER, USER, OrderWorld, payee

K0, K1, K2 = KEEPERS
BIDS = {K0: 8 * USD, K1: 5 * USD, K2: 2 * USD}
PER_UNIT = OrderWorld().parameters.competition.bond_per_unit


@pytest.fixture
def world():
    return OrderWorld()


def held(world, owner):
    return world.balance(NETWORK.account(owner), A)


def settle(world):
    """Decide a view, deliver its transfers, and decide another."""
    for decision in world.view().decisions:
        world.bring(decision)
    world.view()


def test_the_best_rebate_wins_two_views_after_the_order_is_final(world):
    world.awarded(BIDS)
    (award,) = world.orders.awards
    assert award.view - award.task.view == 2
    assert [(one.keeper, one.rebate) for one in award.ranks] == [
        (K0, 5 * USD),
        (K1, 2 * USD),
        (K2, 0),
    ]
    assert award.lock == 10 * USD * PER_UNIT
    assert world.orders.tasks == ()


def test_the_winner_delivers_and_the_user_receives_the_rebate_once(world):
    order = world.awarded(BIDS)
    world.fill(order, payee(K0))
    settle(world)
    world.view()
    assert (held(world, USER), held(world, K0)) == (5 * USD, FUNDS - 5 * USD)
    assert [one.kind for one in world.sealed] == ["Transfer"]
    (row,) = describe(world.orders)
    assert (row["state"], row["rank"], row["rebate_uusd"]) == ("delivered", 0, 5 * USD)
    assert world.orders.locks() == {}


def test_a_winner_that_does_not_deliver_loses_its_lock_and_the_next_rank_steps_in(world):
    order = world.awarded(BIDS)
    lock = world.orders.awards[0].lock
    world.pass_window()
    (penalty,) = world.made("Penalty")
    assert fields(penalty)[1:4] == (K0, lock, bytes(20))
    assert world.orders.awards[0].keeper == K1
    world.fill(order, payee(K1))
    settle(world)
    assert (held(world, USER), held(world, K1)) == (2 * USD, FUNDS - 2 * USD)


def test_after_the_last_rank_the_order_is_auctioned_again_and_the_winner_ranks_behind(world):
    order = world.awarded({K0: 8 * USD, K1: 5 * USD})
    world.pass_window()
    world.pass_window()
    assert [fields(one)[1] for one in world.made("Penalty")] == [K0]
    assert [task.order for task in world.orders.tasks] == [order]
    world.bid([order], BIDS)
    assert [rank.keeper for rank in world.orders.awards[0].ranks] == [K1, K2, K0]


def test_a_fill_by_an_outsider_ends_the_award_without_rebate_or_penalty(world):
    order = world.awarded(BIDS)
    world.fill(order, OUTSIDER)
    world.pass_window()
    assert world.sealed == []
    assert [one.outcome for one in world.orders.results] == [AwardOutcome.OUTSIDER]
    assert (world.orders.locks(), world.competition.missed) == ({}, ())


def test_a_user_who_fills_its_own_order_gets_no_rebate(world):
    order = world.awarded({K0: 900 * USD, K1: 890 * USD}, asks=USD)
    world.fill(order, USER)
    settle(world)
    assert (held(world, USER), held(world, K0)) == (0, FUNDS)


def test_a_later_rank_that_fills_early_pays_its_rebate_and_the_winner_nothing(world):
    order = world.awarded(BIDS)
    world.fill(order, payee(K1))
    settle(world)
    assert (held(world, USER), held(world, K0), world.made("Penalty")) == (2 * USD, FUNDS, [])


@pytest.mark.parametrize("user", [K0, USER], ids=["same address", "second address"])
def test_bidding_for_its_own_order_gains_a_keeper_nothing(world, user):
    world.awarded(BIDS)
    world.pass_window()
    (incident,) = world.competition.missed
    world.fill(world.orders.awards[0].task.order, OUTSIDER)
    order = world.awarded({K0: 8 * USD}, user=user)
    world.fill(order, payee(K0))
    settle(world)
    assert world.orders.results[-1].keeper == K0
    assert held(world, K0) + held(world, USER) == FUNDS
    assert (world.competition.missed, world.competition.recent) == ((incident,), ())


def test_a_shill_raises_the_rebate_only_to_the_winners_bid_or_must_deliver(world):
    world.awarded({K0: 8 * USD, K1: 8 * USD - 1}, user=K1)
    assert world.orders.awards[0].ranks[0].rebate < 8 * USD
    world = OrderWorld()
    world.awarded({K0: 8 * USD, K1: 9 * USD}, user=K1)
    world.pass_window()
    assert [fields(one)[1] for one in world.made("Penalty")] == [K1]


def test_a_keeper_owes_no_rebate_to_its_own_account(world):
    world.fill(world.awarded(BIDS, user=K0), payee(K0))
    settle(world)  # the vault would reject a transfer from an account to itself
    assert (world.sealed, world.orders.results[-1].outcome) == ([], AwardOutcome.DELIVERED)


@pytest.mark.parametrize(
    "terms",
    [
        {"life_s": 15},
        {"recipient": bytes(32)},
        {"recipient": b"\x01" * 32},
        {"vault": word(b"\x02" * 20)},
        {"output_token": word(b"\x03" * 20)},
        {"asks": 0},
        {"asks": 2**200},
        {"asks": 1_000 * USD},
    ],
    ids=lambda terms: next(iter(terms)),
)
def test_an_order_that_cannot_be_filled_at_a_profit_is_not_auctioned(world, terms):
    world.open(**terms)
    world.view()
    assert (world.orders, world.competition.collecting) == (NO_ORDERS, 0)


def test_a_flood_of_orders_leaves_half_of_the_bond_and_time_for_each_delivery(world):
    world.bond(K0, 100 * USD * PER_UNIT)
    orders = [world.open() for _ in range(MAX_TASKS + 5)]
    world.view()
    assert len(world.orders.tasks) == MAX_TASKS
    world.bid(sorted(orders)[:20], {K0: USD})
    assert world.orders.locks() == {K0: 50 * USD * PER_UNIT}
    ends = [award.until for award in world.orders.awards]
    assert ends == list(range(ends[0], ends[0] + 5 * 8, 8))


def test_a_bid_counts_only_up_to_the_spread_and_the_keepers_funds(world):
    world.deposit(NETWORK.account(K0), A, 3 * USD - FUNDS)
    first, second = world.open(), world.open()
    world.view()
    world.bid([first, second], {K0: 9 * USD, K1: 500 * USD, K2: 400 * USD})
    for award in world.orders.awards:
        assert (award.ranks[0].rebate, award.ranks[2].keeper) == (10 * USD, K0)
        assert 2.99 * USD < award.ranks[1].rebate <= 3 * USD  # its free collateral


def test_two_awards_do_not_promise_the_same_funds(world):
    world.deposit(NETWORK.account(K0), A, 8 * USD - FUNDS)
    orders = [world.open(), world.open()]
    world.view()
    world.bid(orders, {K0: 8 * USD, K1: 5 * USD})
    assert [award.keeper for award in world.orders.awards] == [K0, K1]


def test_a_vector_without_a_payee_wins_no_order(world):
    order = world.open()
    world.view()
    world.auction({K0: {order: 8 * USD}, K1: {order: USD, PAYEE + payee(K1): 0}})
    assert [rank.keeper for rank in world.orders.awards[0].ranks] == [K1]


def test_a_keeper_that_empties_its_account_pays_the_user_from_its_bond(world):
    order = world.awarded(BIDS)
    world.deposit(NETWORK.account(K0), A, -FUNDS)
    world.fill(order, payee(K0))
    world.view()
    assert world.sealed == []
    for chain in world.chains.values():
        chain.halted_s += GRACE_S + 1
    world.view()
    (penalty,) = world.made("Penalty")
    _, keeper, amount, beneficiary, *_ = fields(penalty)
    assert (keeper, beneficiary) == (K0, USER)
    assert amount // 2 >= 5 * USD * PER_UNIT
    assert world.orders.results[-1].outcome is AwardOutcome.UNPAID


def test_a_rebate_cannot_take_collateral_that_a_credit_needs(world):
    order = world.awarded({K0: 900 * USD, K1: 890 * USD}, asks=USD)
    world.request_credit(NETWORK.account(K0), 400 * USD)
    settle(world)
    assert len(world.made("Credit")) == 1
    world.fill(order, payee(K0))
    settle(world)
    assert (world.made("Transfer"), len(world.orders.rebates)) == ([], 1)


def test_a_rebate_in_flight_backs_no_credit(world):
    world.fill(world.awarded({K0: 900 * USD, K1: 890 * USD}, asks=USD), payee(K0))
    world.view()
    world.request_credit(NETWORK.account(K0), 400 * USD)
    world.view()
    assert [one.kind for one in world.sealed] == ["Transfer"]


def test_a_rebate_that_expires_undelivered_is_sent_again(world):
    world.fill(world.awarded(BIDS), payee(K0))
    world.view()
    for chain in world.chains.values():
        chain.elapse(200)
    settle(world)
    assert (len(world.made("Transfer")), held(world, USER)) == (2, 5 * USD)


def test_a_winner_is_excused_if_consensus_stood_still(world):
    world.awarded(BIDS)
    for chain in world.chains.values():
        chain.elapse(60)
    world.view()
    assert (world.made("Penalty"), world.orders.awards[0].keeper) == ([], K1)


def test_a_winner_is_excused_if_the_destination_stood_still(world):
    for _ in range(70):  # the rules learn the chain's block rate
        world.view()
    world.awarded(BIDS)
    for _ in range(30):
        world.chains[A].mine()
        world.view(mine=False)
    world.chains[B].halted_s += 15
    world.pass_window()
    assert (world.made("Penalty"), world.orders.awards[0].keeper) == ([], K1)


def test_a_winner_is_excused_if_the_committee_changes(world):
    world.awarded(BIDS)
    world.hand_over({})
    world.pass_window()
    assert world.made("Penalty") == []


def test_a_bond_that_does_not_cover_the_lock_wins_nothing(world):
    world.bond(K0, 19 * USD * PER_UNIT)
    world.awarded(BIDS)
    assert world.orders.awards[0].keeper == K1


@pytest.mark.parametrize("older", [{"rule_set": 1}, {"network": FIRST_NETWORK}])
def test_older_rules_and_contracts_auction_no_order_and_keep_their_bytes(older):
    world = OrderWorld(**older)
    before = world.snapshot.book.rules["award"]
    world.open()
    assert world.view().book.rules["award"] == before == AwardState(epoch=1).encode()
