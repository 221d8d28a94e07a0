"""Order auctions from the final order to the rebate, and the attacks on them."""

import pytest

from keeper.common.abi import word
from keeper.network.epoch.member import rules
from keeper.snapshot.competition.bids import PAYEE_PREFIX
from keeper.snapshot.competition.order_state import NO_ORDERS, AwardOutcome, describe
from keeper.snapshot.competition.orders import MAX_TASKS, TASK_VIEWS
from keeper.snapshot.competition.rebates import GRACE_S
from keeper.snapshot.competition.rounds import COMMIT_VIEWS
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.dust import MAX_SMALL
from keeper.snapshot.settlement.attest import MAX_PER_VIEW
from keeper.snapshot.settlement.order_book import OVERDUE_S
from tests.support.models.clearing import (
    FIRST_NETWORK,
    NETWORK,
    SECOND_NETWORK,
    USD,
    A,
    B,
    fields,
    trader,
)
from tests.support.models.orders import CURRENT, FUNDS, KEEPERS, OUTSIDER, USER, OrderEnv, payee

K0, K1, K2 = KEEPERS
BIDS = {K0: 8 * USD, K1: 5 * USD, K2: 2 * USD}
PER_UNIT = OrderEnv().parameters.competition.bond_per_unit


@pytest.fixture
def env():
    return OrderEnv()


@pytest.fixture
def older():
    """Before contract version 4, a winner pays the rebate from its margin account."""
    return OrderEnv(network=SECOND_NETWORK)


def balance_of(env, owner):
    return env.balance(NETWORK.account(owner), A)


def settle(env):
    """Decide a view, deliver its transfers, and decide another."""
    env.run(1)
    env.view()


def test_the_best_rebate_wins_and_owes_the_second_best(env):
    env.awarded(BIDS)
    (award,) = env.orders.awards
    assert award.view - award.task.view == 1 + COMMIT_VIEWS
    assert [(keeper.keeper, keeper.rebate) for keeper in award.ranks] == [
        (K0, 5 * USD),
        (K1, 2 * USD),
        (K2, 0),
    ]
    assert award.lock == 10 * USD * PER_UNIT
    assert env.orders.tasks == ()


def test_the_winner_delivers_and_the_user_receives_the_rebate_once(older):
    order = older.awarded(BIDS)
    older.fill(order, payee(K0))
    settle(older)
    older.view()
    assert (balance_of(older, USER), balance_of(older, K0)) == (5 * USD, FUNDS - 5 * USD)
    assert [decision.kind for decision in older.sealed] == ["Transfer"]
    (row,) = describe(older.orders)
    assert (row["state"], row["rank"], row["rebate_uusd"]) == ("delivered", 0, 5 * USD)
    assert older.orders.locks() == {}


@pytest.mark.slow
def test_a_winner_that_does_not_deliver_loses_its_lock_and_the_next_rank_steps_in(older):
    order = older.awarded(BIDS)
    lock = older.orders.awards[0].lock
    older.pass_window()
    (penalty,) = older.made("Penalty")
    assert fields(penalty)[1:4] == (K0, lock, bytes(20))
    assert older.orders.awards[0].keeper == K1
    older.fill(order, payee(K1))
    settle(older)
    assert (balance_of(older, USER), balance_of(older, K1)) == (2 * USD, FUNDS - 2 * USD)


@pytest.mark.slow
def test_after_the_last_rank_the_order_is_auctioned_again_and_the_winner_ranks_behind(env):
    order = env.awarded({K0: 8 * USD, K1: 5 * USD})
    env.pass_window()
    env.pass_window()
    assert [fields(decision)[1] for decision in env.made("Penalty")] == [K0]
    assert [task.order for task in env.orders.tasks] == [order]
    env.bid([order], BIDS)
    assert [rank.keeper for rank in env.orders.awards[0].ranks] == [K1, K2, K0]


@pytest.mark.slow
def test_a_fill_by_an_outsider_ends_the_award_without_rebate_or_penalty(older):
    order = older.awarded(BIDS)
    older.fill(order, OUTSIDER)
    older.pass_window()
    assert older.sealed == []
    assert [result.outcome for result in older.orders.results] == [AwardOutcome.OUTSIDER]
    assert (older.orders.locks(), older.competition.missed) == ({}, ())


def test_a_user_who_fills_its_own_order_gets_no_rebate(env):
    order = env.awarded({K0: 900 * USD, K1: 890 * USD}, asks=USD)
    env.fill(order, USER)
    settle(env)
    assert (balance_of(env, USER), balance_of(env, K0)) == (0, FUNDS)


def test_a_later_rank_that_fills_early_pays_its_rebate_and_the_winner_nothing(older):
    order = older.awarded(BIDS)
    older.fill(order, payee(K1))
    settle(older)
    assert (balance_of(older, USER), balance_of(older, K0), older.made("Penalty")) == (
        2 * USD,
        FUNDS,
        [],
    )


@pytest.mark.slow
@pytest.mark.parametrize("user", [K0, USER], ids=["same address", "second address"])
def test_bidding_for_its_own_order_gains_a_keeper_nothing(env, user):
    env.awarded(BIDS)
    env.pass_window()
    (incident,) = env.competition.missed
    env.fill(env.orders.awards[0].task.order, OUTSIDER)
    order = env.awarded({K0: 8 * USD}, user=user)
    env.fill(order, payee(K0))
    settle(env)
    assert env.orders.results[-1].keeper == K0
    assert balance_of(env, K0) + balance_of(env, USER) == FUNDS
    assert (env.competition.missed, env.competition.recent) == ((incident,), ())


def test_a_shill_raises_the_rebate_only_to_the_winners_bid_or_must_deliver(env):
    env.awarded({K0: 8 * USD, K1: 8 * USD - 1}, user=K1)
    assert env.orders.awards[0].ranks[0].rebate < 8 * USD
    env = OrderEnv()
    env.awarded({K0: 8 * USD, K1: 9 * USD}, user=K1)
    env.pass_window()
    assert [fields(decision)[1] for decision in env.made("Penalty")] == [K1]


def test_a_keeper_owes_no_rebate_to_its_own_account(older):
    older.fill(older.awarded(BIDS, user=K0), payee(K0))
    settle(older)  # the vault would reject a transfer from an account to itself
    assert (older.sealed, older.orders.results[-1].outcome) == ([], AwardOutcome.DELIVERED)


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
def test_an_order_that_cannot_be_filled_at_a_profit_is_not_auctioned(env, terms):
    env.open(**terms)
    env.view()
    assert (env.orders, env.competition.collecting) == (NO_ORDERS, 0)


def test_a_flood_of_orders_leaves_half_of_the_bond_and_time_for_each_delivery(env):
    env.bond(K0, 100 * USD * PER_UNIT)
    orders = [env.open() for _ in range(MAX_TASKS + 5)]
    env.view()
    assert len(env.orders.tasks) == MAX_TASKS
    env.bid(sorted(orders)[:20], {K0: USD})
    assert env.orders.locks() == {K0: 50 * USD * PER_UNIT}
    ends = [award.until for award in env.orders.awards]
    assert ends == list(range(ends[0], ends[0] + 5 * 8, 8))


def test_a_bid_counts_only_up_to_the_spread_and_the_keepers_funds(older):
    older.deposit(NETWORK.account(K0), A, 3 * USD - FUNDS)
    first, second = older.open(), older.open()
    older.view()
    older.bid([first, second], {K0: 9 * USD, K1: 500 * USD, K2: 400 * USD})
    for award in older.orders.awards:
        assert (award.ranks[0].rebate, award.ranks[2].keeper) == (10 * USD, K0)
        assert 2.99 * USD < award.ranks[1].rebate <= 3 * USD  # its free collateral


def test_two_awards_do_not_promise_the_same_funds(older):
    older.deposit(NETWORK.account(K0), A, 8 * USD - FUNDS)
    orders = [older.open(), older.open()]
    older.view()
    older.bid(orders, {K0: 8 * USD, K1: 5 * USD})
    assert [award.keeper for award in older.orders.awards] == [K0, K1]


def test_a_vector_without_a_payee_wins_no_order(env):
    order = env.open()
    env.view()
    env.auction({K0: {order: 8 * USD}, K1: {order: USD, PAYEE_PREFIX + payee(K1): 0}})
    assert [rank.keeper for rank in env.orders.awards[0].ranks] == [K1]


def test_a_keeper_that_empties_its_account_pays_the_user_from_its_bond(older):
    order = older.awarded(BIDS)
    older.deposit(NETWORK.account(K0), A, -FUNDS)
    older.fill(order, payee(K0))
    older.view()
    assert older.sealed == []
    older.pause(GRACE_S + 1)
    older.view()
    (penalty,) = older.made("Penalty")
    _, keeper, amount, beneficiary, *_ = fields(penalty)
    assert (keeper, beneficiary) == (K0, USER)
    assert amount // 2 >= 5 * USD * PER_UNIT
    assert older.orders.results[-1].outcome is AwardOutcome.UNPAID


def test_a_keeper_whose_account_is_omitted_as_small_pays_its_rebate(older):
    for number in range(MAX_SMALL + 1):
        older.deposit(trader(100 + number), A, 2 * USD)
    order = older.awarded(BIDS)
    older.deposit(NETWORK.account(K0), A, 20 * USD - FUNDS)
    older.fill(order, payee(K0))
    settle(older)
    assert NETWORK.account(K0) not in older.snapshot.legs
    assert balance_of(older, USER) == 5 * USD


def test_a_rebate_cannot_take_collateral_that_a_credit_needs(env):
    order = env.awarded({K0: 900 * USD, K1: 890 * USD}, asks=USD)
    env.request_credit(NETWORK.account(K0), 400 * USD)
    settle(env)
    assert len(env.made("Credit")) == 1
    env.fill(order, payee(K0))
    settle(env)
    assert (env.made("Transfer"), len(env.orders.rebates)) == ([], 1)


def test_a_rebate_in_flight_backs_no_credit(older):
    older.fill(older.awarded({K0: 900 * USD, K1: 890 * USD}, asks=USD), payee(K0))
    older.view()
    older.request_credit(NETWORK.account(K0), 400 * USD)
    older.view()
    assert [decision.kind for decision in older.sealed] == ["Transfer"]


def test_a_rebate_that_expires_undelivered_is_sent_again(older):
    older.fill(older.awarded(BIDS), payee(K0))
    older.view()
    older.elapse(200)
    settle(older)
    assert (len(older.made("Transfer")), balance_of(older, USER)) == (2, 5 * USD)


def test_a_winner_is_excused_if_consensus_halted(env):
    env.awarded(BIDS)
    env.elapse(60)
    env.view()
    assert (env.made("Penalty"), env.orders.awards[0].keeper) == ([], K1)


@pytest.mark.slow
def test_a_winner_is_excused_if_the_destination_halted(env):
    env.pass_views(70)  # the rules learn the chain's block rate
    env.awarded(BIDS)
    for _ in range(30):
        env.chains[A].mine()
        env.view(mine=False)
    env.chains[B].halted_s += 15
    env.pass_window()
    assert (env.made("Penalty"), env.orders.awards[0].keeper) == ([], K1)


@pytest.mark.slow
def test_a_winner_is_excused_if_the_committee_changes(env):
    env.awarded(BIDS)
    env.hand_over({})
    env.pass_window()
    assert env.made("Penalty") == []


def test_a_bond_that_does_not_cover_the_lock_wins_nothing(env):
    env.bond(K0, 19 * USD * PER_UNIT)
    env.awarded(BIDS)
    assert env.orders.awards[0].keeper == K1


def test_the_first_contracts_auction_no_order():
    env = OrderEnv(network=FIRST_NETWORK)
    before = env.snapshot.state.rules["award"]
    env.open()
    assert env.view().state.rules["award"] == before == AwardState(epoch=1).encode()


def test_the_claim_pays_the_rebate_whoever_fills() -> None:
    env = OrderEnv(rules=rules(), network=CURRENT)
    order = env.awarded({KEEPERS[0]: 10 * USD, KEEPERS[1]: 8 * USD})
    env.fill(order, OUTSIDER)
    for _ in range(2):  # an attestation that expires is sealed again with the same rebate
        env.view()
        env.chains[A].elapse(700)
    assert [fields(claim) for claim in env.made("Filled")] == [(order, OUTSIDER, 8 * USD)] * 2
    assert env.made("Transfer") == []
    env.chains[A].log("Intents", "Closed(bytes32,address,uint256)", [order], ["uint256"] * 2, 0, 0)
    env.view()
    assert (env.orders.rebates, env.orders.results[-1].rebate) == ((), 8 * USD)


@pytest.mark.slow
def test_orders_without_bids_lose_their_places(env) -> None:
    for _ in range(64):  # refundable, and to a recipient that the token blocks: no keeper bids
        env.open(gives=21 * USD, asks=1 * USD, life_s=30 * 86_400)
    env.view()
    large, small = env.open(gives=10_000 * USD, asks=9_985 * USD), env.open(20 * USD, 19 * USD)
    env.view()
    assert {large, small} & {task.order for task in env.orders.tasks} == {large}
    env.pass_views(TASK_VIEWS + 1)
    assert small in [task.order for task in env.orders.tasks]
    assert len(env.orders.tasks) <= 2


def test_a_stream_of_larger_fills_does_not_delay_a_claim_until_the_escape() -> None:
    env = OrderEnv(rules=rules(), network=CURRENT)
    small = env.open(gives=99 * USD, asks=98 * USD, life_s=10)
    env.fill(small, payee(K0))
    for passed_s, is_attested in ((0, False), (OVERDUE_S + 20, True)):
        env.pause(passed_s)
        for _ in range(MAX_PER_VIEW):  # the user fills these itself
            env.fill(env.open(gives=100 * USD, asks=1), USER)
        env.view()
        assert (small in [fields(claim)[0] for claim in env.made("Filled")]) is is_attested
