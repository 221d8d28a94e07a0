"""The record of an auction follows from final views alone, and gives the agreed outcome again."""

import pytest

from keeper.network.auction_record import SKIPPED_VIEWS, auctions_of
from keeper.snapshot.competition.tasks.task import Target
from keeper.snapshot.derive import payload_bytes
from keeper.snapshot.types import Snapshot
from policies.records.auction import AuctionRecord, AuctionRules
from policies.records.format import DUTIES, ORDERS
from tests.support.models import orders as order_model
from tests.support.models.clearing import ETH, UNIT, USD, A, B, ClearingEnv, address, trader
from tests.support.models.standby import StandbyEnv

KEEPERS = tuple(bytes([50 + number]) * 20 for number in range(6))


class RecordingEnv(ClearingEnv):
    """Records the auctions of its views, as a keeper does that `skips` some states."""

    def __post_init__(self) -> None:
        self.previous, self.payloads, self.skips, self.recorded = None, [], False, []
        super().__post_init__()

    def view(self, mine: bool = True, skip: int = 0) -> Snapshot:
        snapshot = super().view(mine, skip)
        self.payloads.append(payload_bytes(snapshot, self.attachments))
        if not self.skips:
            self.recorded += auctions_of(self.setting, self.previous, snapshot, self.payloads)
            self.previous, self.payloads = snapshot, []
        return snapshot


class RecordingOrders(RecordingEnv, order_model.OrderEnv):
    """The same with cross-chain orders."""


class RecordingDuties(RecordingEnv, StandbyEnv):
    """The same with standby orders."""


def liquidatable(accounts: int = 1) -> tuple[RecordingEnv, list[bytes]]:
    env = RecordingEnv()
    for keeper in KEEPERS:
        env.bond(keeper)
    traders = [trader(number + 1) for number in range(accounts)]
    for account in traders:
        env.deposit(account, A, 1_000 * USD)
        env.chains[B].set_position(account, ETH, 4 * UNIT, -env.value(ETH, 4 * UNIT))
    env.prices[ETH] = 1_820 * 10**8
    env.view()
    return env, [Target(B, account, address(B, "Perps"), ETH).subject for account in traders]


def assert_reproduces(auction: AuctionRecord) -> None:
    outcome = auction.outcome(auction.bids)
    assert (outcome.ranks, outcome.price) == (auction.ranks, auction.price)


def test_an_auction_is_recorded_once_with_every_revealed_bid() -> None:
    env, (task,) = liquidatable()
    prices = {keeper: (20 + place) * USD for place, keeper in enumerate(KEEPERS)}
    view = env.auction({keeper: {task: price} for keeper, price in prices.items()}).header.view
    env.view()
    (auction,) = env.recorded
    assert {bid.bidder: bid.price for bid in auction.bids if bid.counted} == prices
    assert (auction.task, auction.view, auction.account) == (task, view, trader(1))
    assert (auction.winner, auction.price, auction.committed) == (KEEPERS[5], 24 * USD, KEEPERS)
    assert (auction.rules, auction.lacks) == (AuctionRules(rival_ppm=0), "")
    assert_reproduces(auction)


@pytest.mark.parametrize(("bond", "price"), [(12, 15), (17, 17)])
def test_a_bid_that_its_bond_lowered_keeps_its_rank(bond, price) -> None:
    env, (task,) = liquidatable()
    poor = b"p" * 20
    env.bond(poor, bond * USD * env.parameters.competition.bond_per_unit)
    bids = {KEEPERS[0]: 20 * USD, KEEPERS[1]: 15 * USD, poor: 30 * USD}
    env.auction({keeper: {task: offer} for keeper, offer in bids.items()})
    (auction,) = env.recorded
    assert (auction.winner, auction.price) == (KEEPERS[0], price * USD)
    assert_reproduces(auction)


def test_bids_above_their_bond_or_the_bonus_count() -> None:
    env, (task,) = liquidatable()
    poor, greedy = b"p" * 20, KEEPERS[2]
    env.bond(poor, 12 * USD * env.parameters.competition.bond_per_unit)
    bids = {KEEPERS[0]: 20 * USD, KEEPERS[1]: 15 * USD, poor: 30 * USD, greedy: 10**6 * USD}
    env.auction({keeper: {task: price} for keeper, price in bids.items()})
    (auction,) = env.recorded
    assert [bid.counted for bid in auction.bids] == [True] * 4
    assert_reproduces(auction)


def test_a_member_that_only_backs_an_award_does_not_count_as_its_winner() -> None:
    env, (task,) = liquidatable()
    poor, other = env.addresses[:2]
    env.bond(poor, 12 * USD * env.parameters.competition.bond_per_unit)
    env.bond(other)
    bids = {KEEPERS[0]: 20 * USD, KEEPERS[1]: 18 * USD, poor: 30 * USD, other: 15 * USD}
    env.auction({keeper: {task: price} for keeper, price in bids.items()})
    (auction,) = env.recorded
    assert auction.ranks == (*KEEPERS[:2], other, poor)
    outcome = auction.outcome(auction.bids)
    assert (outcome.ranks[0], outcome.price) == (KEEPERS[0], 18 * USD)


def test_a_keeper_above_its_share_yields_within_one_view() -> None:
    env, tasks = liquidatable(30)
    first, second = KEEPERS[:2]
    near = {task: (40 if place % 2 else 20) * USD for place, task in enumerate(tasks)}
    env.auction({first: dict.fromkeys(tasks, 40 * USD), second: near})
    assert len(env.recorded) == 30
    assert {auction.winner for auction in env.recorded} == {first, second}
    for auction in env.recorded:
        assert_reproduces(auction)


def test_a_keeper_that_skipped_states_still_has_the_bids_and_says_so() -> None:
    env, (task,) = liquidatable()
    env.skips = True
    view = env.auction({KEEPERS[0]: {task: 20 * USD}, KEEPERS[1]: {task: 15 * USD}}).header.view
    env.skips = False
    env.view()
    (auction,) = env.recorded
    assert (auction.view, len(auction.bids), auction.lacks) == (view, 2, SKIPPED_VIEWS)
    assert_reproduces(auction)


def test_an_order_is_recorded_once_with_its_rebate() -> None:
    env, (first, second, _) = RecordingOrders(), order_model.KEEPERS
    order = env.awarded({first: 8 * USD, second: 5 * USD})
    env.view()
    (auction,) = env.recorded
    assert (auction.desk, auction.task, auction.ranks) == (ORDERS, order, (first, second))
    assert ([bid.price for bid in auction.bids], auction.price) == ([8 * USD, 5 * USD], 5 * USD)
    assert_reproduces(auction)


@pytest.mark.slow
def test_a_duty_is_recorded_once_with_the_winner_of_a_tie() -> None:
    env = RecordingDuties()
    duties = [env.guarded(dict.fromkeys(order_model.KEEPERS, USD // 10)) for _ in range(4)]
    env.view()
    assert [(one.desk, one.task, one.winner, len(one.bids)) for one in env.recorded] == [
        (DUTIES, duty.order, duty.keeper, 3) for duty in duties
    ]
    for auction in env.recorded:
        assert_reproduces(auction)


def test_a_bid_that_the_rules_lowered_to_its_bond_is_recorded_as_it_counted() -> None:
    env, (task,) = liquidatable()
    poor = b"p" * 20
    env.bond(poor, 40 * USD * env.parameters.competition.bond_per_unit)
    env.auction({KEEPERS[0]: {task: 45 * USD}, poor: {task: 50 * USD}})
    (auction,) = env.recorded
    assert [bid.price for bid in auction.bids] == [45 * USD, 40 * USD]
    assert_reproduces(auction)
