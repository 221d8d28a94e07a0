"""Keepers that outbid everyone and execute nothing cannot hold up liquidations for long.

Finality takes longer than these runs, so no view can see that the winners do not execute.

- An honest member executes every backed award before its last rank's turn ends.
- No keeper holds more than `open_awards` awards in its turn, or as many unbacked ones.
- Locks never exceed a bond.
- Once the blocks are final, the winner pays the price of every award that another keeper executed.
"""

from collections import Counter
from dataclasses import replace
from fractions import Fraction
from random import Random

import pytest

from keeper.common.storage.codec import Codec
from keeper.network.runners.auction.bidder import DesiredBid
from keeper.snapshot.competition import turns
from keeper.snapshot.competition.state import AwardState
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from tests.support.models.clearing import ETH, UNIT, USD, A, B, ClearingEnv, trader
from tests.support.models.slow_finality import SlowNetwork, highest_rate_parameters, main_parameters

pytestmark = pytest.mark.slow

FINAL_S, OPEN_AWARDS, ACCOUNTS = 120, 12, 150


def outbid(random):
    """Return a strategy that bids the whole bonus, for tasks in an order of its own."""
    return lambda tasks: [
        DesiredBid(task.target.subject, task.bonus, task.value, profit=random.randrange(100))
        for task in tasks
    ]


def crash(seed, members=4, outsiders=1, idle_members=0):
    """Return a network after a fall, in which the idle keepers bid the most."""
    parameters = main_parameters(FINAL_S)
    competition = replace(parameters.competition, open_awards=OPEN_AWARDS)
    network = SlowNetwork(
        FINAL_S, members=members, parameters=replace(parameters, competition=competition)
    )
    network.idle = {
        *network.addresses[:idle_members],
        *(bytes([at]) * 20 for at in range(1, outsiders + 1)),
    }
    for keeper in sorted(network.idle):
        network.add_keeper(keeper, 1_000_000, outbid(Random(f"{seed} {keeper.hex()}")))
    network.open_longs(ACCOUNTS, ACCOUNTS)
    network.settle_in()
    network.fall()
    return network


def check(network):
    awards, now = network.competition.awards, network.now
    in_turn = Counter(at.ranks[0] for at in awards if now < at.turn_end)
    unbacked = Counter(at.ranks[0] for at in awards if not at.is_backed)
    limit = network.parameters.competition.open_awards
    assert max((*in_turn.values(), *unbacked.values()), default=0) <= limit
    for keeper, bond in network.chains[A].stakes.items():
        assert sum(at.lock for at in awards if at.ranks[0] == keeper) <= bond
    for at in awards:
        assert len(set(at.ranks)) == len(at.ranks) <= network.parameters.competition.ranks
        if at.is_backed and now >= at.open_at:
            assert at.task.target.account in network.liquidated


@pytest.mark.parametrize(
    ("seed", "members", "outsiders", "idle_members"),
    [(1, 4, 1, 0), (2, 4, 4, 0), (3, 4, 3, 1), (4, 7, 2, 2)],
)
def test_idle_winners_hold_only_their_unbacked_awards(seed, members, outsiders, idle_members):
    network = crash(seed, members, outsiders, idle_members)
    for _ in range(80):
        network.step()
        check(network)
    won = [at for at in network.competition.awards if at.ranks[0] in network.idle]
    held = sum(not at.is_backed for at in won)
    assert len(won) > OPEN_AWARDS * len(network.idle)
    assert len(network.liquidated) == ACCOUNTS - held
    # A keeper that restarts reads the same state as the one that kept it in memory.
    assert Codec(AwardState).decode(network.snapshot.state.rules["award"]) == network.competition


def test_an_idle_winner_holds_only_its_unbacked_awards_at_the_highest_rate():
    network = SlowNetwork(FINAL_S, pool_usd=10**9, parameters=highest_rate_parameters(FINAL_S))
    limit, outsider = network.parameters.competition.open_awards, bytes([1]) * 20
    network.idle = {outsider}
    network.add_keeper(outsider, 1_000_000, outbid(Random(9)))
    network.open_longs(400, 400)
    network.settle_in()
    network.fall()
    for strategy, seconds in ((lambda _: [], 22), (None, 36)):  # the members begin to bid late
        for member in network.addresses:
            network.add_keeper(member, 250_000, strategy)
        for _ in range(seconds):
            network.step()
            check(network)
        assert sum(not at.is_backed for at in network.competition.awards) == limit == 150
    assert any(at.is_backed and at.ranks[0] == outsider for at in network.competition.awards)
    assert len(network.liquidated) == 400 - limit


@pytest.mark.parametrize("outsiders", [1, 4])
def test_outsiders_cannot_hold_the_tasks_that_the_members_have_yet_to_reach(outsiders):
    network = SlowNetwork(FINAL_S, pool_usd=10**9)
    network.idle = {bytes([at]) * 20 for at in range(1, outsiders + 1)}
    for number, keeper in enumerate(sorted(network.idle)):

        def least_profitable(tasks, number=number):
            bids = [DesiredBid(at.target.subject, at.reserve, at.value, -at.bonus) for at in tasks]
            return bids[number::outsiders]

        network.add_keeper(keeper, 10_000, least_profitable)
    network.open_longs(400, 400)
    network.settle_in()
    network.fall()
    for _ in range(50):
        network.step()
    assert len(network.liquidated) == 400


def test_an_outsider_wins_what_the_members_do_not_want_once_their_backlog_is_gone():
    network = SlowNetwork(FINAL_S, pool_usd=10**9)
    unwanted = sorted(network.open_longs(60, 60))[:5]

    def bids_for(wants):
        return lambda tasks: [
            DesiredBid(at.target.subject, at.reserve, at.value)
            for at in tasks
            if (at.target.account in unwanted) is wants
        ]

    for keeper in (*network.addresses, bytes([1]) * 20):
        network.add_keeper(keeper, 250_000, bids_for(keeper not in network.addresses))
    network.settle_in()
    network.fall()
    for _ in range(25):
        network.step()
    assert len(network.liquidated) == 60


@pytest.mark.parametrize(("block_s", "wins"), [(12, 2 * MAX_IN_FLIGHT), (2, 4 * MAX_IN_FLIGHT)])
def test_a_keeper_wins_no_more_than_it_can_send_in_its_turn(block_s, wins):
    env, keeper = ClearingEnv(), bytes([1]) * 20
    env.bond(keeper, 10**24)
    for chain in env.chains.values():
        chain.a_second = Fraction(1, block_s)
    for _ in range(20):
        env.view()
    for number in range(100):
        env.deposit(trader(number), B, 60 * USD)
        env.chains[B].set_position(trader(number), ETH, UNIT, -2_000 * USD)
    env.view()
    for _ in range(5):  # no time passes
        bids = {at.target.subject: at.reserve for at in env.competition.tasks[:32]}
        vector = env.commit(keeper, bids)
        while not env.competition.revealing:
            env.view(mine=False)
            env.tick -= 1
        env.reveal(vector)
        env.view(mine=False)
        env.tick -= 1
    awards = env.competition.awards
    assert len(awards) == wins
    assert turns.chains_at_sending_limit(awards, {B: 1_000 * block_s}, awards[0].start) == {B}


def test_many_small_bonds_hold_no_more_than_a_chains_unbacked_awards(monkeypatch):
    monkeypatch.setattr(turns, "MAX_UNBACKED", 5)
    network = crash(5, outsiders=6)
    for strategy, seconds in ((lambda _: [], 8), (None, 45)):  # the members begin to bid late
        for member in network.addresses:
            network.add_keeper(member, 250_000, strategy)
        for _ in range(seconds):
            network.step()
        assert sum(not at.is_backed for at in network.competition.awards) == 5
    assert len(network.liquidated) == ACCOUNTS - 5


def test_an_idle_winner_pays_every_price_however_many_penalties_wait():
    network = crash(6)
    for _ in range(80):
        network.step()
    (keeper,) = network.idle
    bond = network.chains[A].stakes[keeper]
    missed = [at for at in network.competition.awards if at.ranks[0] == keeper and at.is_backed]
    assert len(missed) > 30
    for seconds in (FINAL_S, 1, 1):
        network.step(seconds)
    per_unit = network.parameters.competition.bond_per_unit
    assert bond - network.chains[A].stakes[keeper] >= sum(at.price for at in missed) * per_unit


def test_honest_keepers_win_again_once_their_turns_have_ended():
    network = crash(7, outsiders=0)
    for _ in range(50):
        network.step()
        check(network)
    assert len(network.liquidated) == ACCOUNTS > 4 * OPEN_AWARDS


def test_a_halted_chain_keeps_no_bond_locked_once_its_winners_are_excused():
    network = crash(8, outsiders=0)
    network.slow_chains[B].is_halted = True
    for _ in range(4):
        network.step()
    before = network.competition.awards
    assert before
    assert all(at.lock for at in before)
    network.step(network.parameters.breakers.state_soft_age_s)
    assert [at.lock for at in network.competition.awards[: len(before)]] == [0] * len(before)


def test_members_that_miss_rounds_still_back_each_others_awards():
    network = SlowNetwork(FINAL_S, pool_usd=10**9)
    for number, member in enumerate(network.addresses):

        def strategy(tasks, number=number):
            is_late = number and network.number % 7 == 2 * number
            bids = [DesiredBid(at.target.subject, at.reserve, at.value, at.value) for at in tasks]
            return [] if is_late else bids

        network.add_keeper(member, 250_000, strategy)
    network.open_longs(500, 500)
    network.settle_in()
    network.fall()
    for _ in range(20):
        network.step()
    awards = network.competition.awards
    assert len(awards) > 4 * network.parameters.competition.open_awards
    assert all(at.is_backed for at in awards)
