"""A recorded auction is decided again with another bid, under the keeper's delays and funds."""

import pytest
from msgspec.structs import replace

from policies.api import Act, MarketView, Wide
from policies.backtest.records.auction_replay import AuctionReplay
from policies.backtest.rewards import RewardPool
from policies.records.auction import AuctionBid, AuctionRecord, AuctionRules, OwnBids
from policies.records.format import Decided, UncertifiedBid

ME, STRONG, WEAK, TASK = b"m" * 20, b"s" * 20, b"w" * 20, b"t" * 32
RIVAL_BIDS = AuctionBid(STRONG, 90, 1), AuctionBid(WEAK, 20, 1)
AUCTION = AuctionRecord(
    b"a", TASK, 3, 0, (STRONG, WEAK), 20, RIVAL_BIDS, rounds=(1,), committed=(STRONG, WEAK),
    max_bid=100,
)  # fmt: skip


def act(price):
    return Act(TASK, price, Wide(1), 100, "")


def replay_of(tested, recorded=None, *entries):
    replay = AuctionReplay(ME)
    replay.on_acts(1, {TASK: act(tested)})
    replay.on_entry(Decided(1, "it", "it", () if recorded is None else (act(recorded),), b""))
    for entry in entries:
        replay.on_entry(entry)
    return replay


@pytest.mark.parametrize(
    ("bid", "won", "price"), [(60, False, 60), (95, True, 90), (500, True, 90)]
)
def test_a_bid_must_beat_the_best_bid_and_not_the_price(bid, won, price):
    verdict = replay_of(bid).decide(AUCTION)
    assert (verdict.won, verdict.outcome.price) == (won, price)


def test_a_bid_on_a_later_view_misses_the_round():
    replay = replay_of(10)
    replay.on_acts(2, {TASK: act(99)})
    assert not replay.decide(AUCTION).won


@pytest.mark.parametrize(
    "entry",
    [OwnBids(1, ((TASK, 95),)), OwnBids(2, ((TASK, 95),)), UncertifiedBid(1, TASK, 95, "no gas")],
    ids=["late commitment", "next round", "left out"],
)
def test_a_bid_that_did_not_enter_the_live_auction_does_not_win(entry):
    assert replay_of(95, 95).decide(AUCTION).won, "on a keeper that never bids"
    assert not replay_of(95, 95, entry).decide(AUCTION).won


@pytest.mark.parametrize(
    ("sent", "counted", "won"), [(80, True, True), (50, True, False), (80, False, False)]
)
def test_a_lowered_or_set_aside_bid_carries_over(sent, counted, won):
    auction = replace(AUCTION, bids=(*RIVAL_BIDS, AuctionBid(ME, sent, 1, counted)))
    assert replay_of(99, 80, OwnBids(1, ((TASK, sent),))).decide(auction).won == won


def test_bids_for_other_tasks_do_not_make_a_dry_policy_late():
    order = b"o" * 32
    entries = OwnBids(0, ((order, 5),)), UncertifiedBid(1, order, 5, "no gas")
    assert replay_of(95, 95, *entries).decide(AUCTION).won


def test_an_act_counts_for_one_auction_of_its_task():
    replay = replay_of(95)
    assert replay.decide(AUCTION).won
    assert replay.decide(replace(AUCTION, view=9, rounds=(7,))).act is None


def test_a_policy_that_would_have_won_most_awards_yields_to_a_close_rival():
    replay, wins = AuctionReplay(ME), []
    for number in range(1, 26):
        replay.on_acts(10 * number, {TASK: act(91)})
        auction = replace(
            AUCTION,
            view=10 * number + 2,
            rounds=(10 * number,),
            rules=AuctionRules(rival_ppm=50_000),
        )
        wins.append(replay.decide(replace(auction, recent=((STRONG, number - 1),))).won)
    assert wins == [True] * 20 + [False] * 5


def test_a_missed_award_lowers_a_keepers_share_of_the_rewards():
    pool = RewardPool()
    for winner in (ME, ME, STRONG, STRONG):
        pool.on_executed(winner, 1_000, 150_000)
    assert (pool.reward_of(ME), pool.reward_of(WEAK)) == (300, 0)
    pool.on_missed(ME)
    pool.on_missed(ME)
    assert (pool.reward_of(ME), pool.reward_of(STRONG)) == (200, 400)


@pytest.mark.parametrize(("mode", "won"), [("live", False), ("shadow", True)])
def test_a_live_keeper_can_be_late_before_its_first_bid(mode, won):
    assert replay_of(95, 95).decide(replace(AUCTION, mode=mode)).won == won


@pytest.mark.parametrize(("bonus", "bid", "won"), [(40, 38, True), (400, 200, False)])
def test_a_share_follows_the_awarded_bonus(bonus, bid, won):
    replay = AuctionReplay(ME)
    replay.on_acts(1, {TASK: act(bid)}, {TASK: bonus})
    verdict = replay.decide(replace(AUCTION, bids_are_shares=True))
    assert (verdict.won, verdict.act.price) == (won, 100 * bid // bonus)


def test_a_fixed_bid_keeps_its_amount():
    replay = AuctionReplay(ME)
    replay.on_acts(1, {TASK: replace(act(38), fixed=True)}, {TASK: 40})
    verdict = replay.decide(replace(AUCTION, bids_are_shares=True))
    assert (verdict.won, verdict.act.price) == (False, 38)


def test_the_tested_policy_sees_its_own_results_in_past_auctions():
    replay = replay_of(95)
    replay.decide(AUCTION)
    view = MarketView(4, 0, 0, auctions=(AUCTION.shown_to(ME),))
    (past,) = replay.with_replayed_auctions(view).auctions
    assert (past.won, past.own_bid, past.price) == (True, 95, 90)
    assert past.rival_bids == ((STRONG, 90), (WEAK, 20))
