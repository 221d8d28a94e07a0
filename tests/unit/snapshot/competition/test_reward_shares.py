"""Every reward reaches the keeper that has earned it."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from keeper.chain.index.observation import ObservationBody
from keeper.chain.index.table import initial_table
from keeper.common.storage.codec import Codec
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.contracts.records.vault import balance
from keeper.margin.breaker import RestrictedAction
from keeper.snapshot.bitcoin import fee_reserve
from keeper.snapshot.competition.payout import PayoutRule
from keeper.snapshot.competition.payout_state import PayoutState, refunds_owed
from keeper.snapshot.competition.track_records import TrackRecord
from keeper.snapshot.decisions import AttachedObservation
from tests.support.models.clearing import E8, NETWORK, USD, USDC, WETH, A, B
from tests.support.models.clearing_scene import BITCOIN, WBTC, Scene, token

CODEC = Codec[PayoutState](PayoutState)
KEEPERS = tuple(number.to_bytes(20) for number in range(100, 1_300))
COMMITTEE, CONSISTENCY, PROTOCOL = POOLS = [
    system_account(NETWORK, SystemAccount[name])
    for name in ("COMMITTEE", "CONSISTENCY", "PROTOCOL")
]
WINNER, ETHER = KEEPERS[-1], 10**18


class Payouts(Scene):
    """Runs the payout rule alone. Ether costs $2,000."""

    def __init__(self, size=4, **state):
        super().__init__()
        for chain in self.chains.values():
            chain.table = initial_table(folds=True)
        self.members, self.epoch, self.tick = KEEPERS[:size], 1, 0
        self.state, self.paid, self.executed = PayoutState(**state), Counter(), ()

    def view(self, **changes):
        self.tick += 1
        observed = tuple(
            AttachedObservation(index, member, ObservationBody(self.tick))
            for index, member in enumerate(self.members)
        )
        changes |= {name: getattr(self, name) for name in ("members", "epoch", "tick", "executed")}
        context = self.context(observed=observed, view=self.tick, **changes)
        state, decisions = PayoutRule().derive(context, self.state.encode())
        self.state, self.executed = CODEC.decode(state), ()
        self.outstanding += decisions
        self.prune()
        return decisions

    def prune(self):
        """Drop the terminal events, which a rule sees in one view only."""
        for chain in self.chains.values():
            chain.number += 1
            chain.table = chain.table.prune(chain.number)

    def deliver(self):
        for decision in self.outstanding:
            pool, to, coin, amount = decision.fields[:4]
            fee = fee_reserve(self.network.chain(decision.chain))
            left = self.held(pool, decision.chain, coin) - amount - fee
            assert left >= 0
            self.chains[decision.chain].set_balance(pool, coin, left)
            self.chains[decision.chain].use("Vault", decision.leaf)
            self.paid[to, coin] += amount
        self.executed, self.outstanding = tuple(self.outstanding), []

    def end_period(self):
        ticks = self.parameters.competition.reward_ticks
        self.tick += ticks - self.tick % ticks

    def settle(self, **changes):
        while self.view(**changes) or self.outstanding:
            self.deliver()

    def pay(self, **changes):
        self.end_period()
        self.settle(**changes)

    def held(self, pool, chain, coin):
        return balance(self.network.chain(chain), self.chains[chain].table, pool, coin)

    def got(self, keepers, asset=USDC, chain=A):
        return [self.paid[NETWORK.account(keeper), token(chain, asset)] for keeper in keepers]

    def replace_first_member(self):
        self.members = KEEPERS[self.epoch : self.epoch + len(self.members)]
        self.epoch += 1


def test_a_replaced_member_is_paid_once_for_its_views():
    usd = [3, 4, 4, 4, 1]
    net = Payouts()
    for _ in range(3):
        net.view()
    net.replace_first_member()
    net.hold(COMMITTEE, 16 * USD, chain=A)
    net.pay()
    assert net.got(KEEPERS[:5]) == [amount * USD for amount in usd]
    net.hold(COMMITTEE, 16 * USD, chain=A)
    net.pay()
    assert net.got(KEEPERS[:1]) == [usd[0] * USD]


@pytest.mark.parametrize("wait", [Payouts.settle, Payouts.pay], ids=["same period", "next period"])
def test_expired_shares_and_refunds_are_paid_again_once(wait):
    net = Payouts(track_records={WINNER: TrackRecord(gas=5 * USD)})
    for _ in range(3):
        net.view()
    net.replace_first_member()
    net.hold(COMMITTEE, 16 * USD, chain=A)
    net.hold(PROTOCOL, 5 * USD, chain=A)
    net.end_period()
    assert net.view()
    net.outstanding = []
    wait(net)
    assert net.got([KEEPERS[0], WINNER]) == [3 * USD, 5 * USD]
    assert (net.state.sent, net.state.waiting) == ({}, ())
    assert dict(net.state.refunded) == {WINNER: 5 * USD}


def test_shares_that_wait_for_several_payouts_add_up():
    net = Payouts()
    net.price(WETH, stale=True)
    for coins in (4, 8, 8):
        net.hold(COMMITTEE, coins * ETHER, WETH, A)
        net.end_period()
        assert not net.view()
        net.replace_first_member()
    net.price(WETH)
    net.settle()
    assert net.got(KEEPERS[:6], WETH) == [coins * ETHER for coins in (1, 2, 2, 2, 1, 0)]


def test_a_waiting_share_of_bitcoin_keeps_its_fee():
    net = Payouts()
    net.add_bitcoin()
    net.price(WBTC, 40_000 * E8, stale=True)
    for coins in (4, 8):
        net.hold(COMMITTEE, coins * E8, WBTC, BITCOIN)
        net.pay()
    net.price(WBTC, 40_000 * E8)
    net.settle()
    fee = fee_reserve(net.network.chain(BITCOIN))
    assert net.got(net.members, WBTC, BITCOIN) == [2 * (E8 - fee)] * 4


@pytest.mark.parametrize("views_in_queue", [0, 2])
@pytest.mark.parametrize(("end", "again"), [("Stopped", 5 * USD), ("Finished", 0)])
def test_a_queued_refund_is_paid_again_only_if_the_vault_stops_it(views_in_queue, end, again):
    net = Payouts(track_records={WINNER: TrackRecord(gas=5 * USD)})
    net.here = A
    net.hold(PROTOCOL, 20 * USD)
    net.end_period()
    (transfer,), net.outstanding = net.view(), []
    net.chains[A].use("Vault", transfer.leaf)
    event = "Vault.Queued(bytes32,bytes32,address,uint256,uint64)"
    net.log(event, [transfer.leaf, PROTOCOL], token(A), 5 * USD, 2**40)
    for _ in range(views_in_queue):
        assert not net.view()
    net.log(f"Vault.{end}(bytes32)", [transfer.leaf])
    net.settle()
    assert net.got([WINNER]) == [again]
    assert (net.state.sent, dict(net.state.refunded)) == ({}, {WINNER: 5 * USD})


def test_a_share_that_arrives_in_a_view_in_which_the_rule_fails_is_paid_once():
    net = Payouts(track_records={WINNER: TrackRecord(gas=5 * USD)})
    net.hold(PROTOCOL, 20 * USD, chain=A)
    net.end_period()
    net.view()
    net.deliver()
    net.state = CODEC.decode(PayoutRule().after_failure(net.context(), net.state.encode()))
    net.prune()
    net.settle()
    assert net.got([WINNER]) == [5 * USD]


@pytest.mark.parametrize("fault", ["stale", "in_doubt", "tripped"])
def test_a_token_waits_for_a_sound_price_and_its_shares_stay_fixed(fault):
    net = Payouts(track_records={WINNER: TrackRecord(gas=20 * USD)})
    net.hold(COMMITTEE, 4 * ETHER, WETH, A)
    net.hold(PROTOCOL, ETHER, WETH, A)
    net.price(WETH, 20 * E8, stale=fault == "stale", in_doubt=fault == "in_doubt")
    tripped = {NETWORK.hub: {(WETH, RestrictedAction.WITHDRAW): 1}}
    net.pay(tripped=tripped if fault == "tripped" else {})
    assert not net.paid
    net.replace_first_member()
    net.price(WETH, 2_000 * E8)
    net.settle()
    assert net.got([*KEEPERS[:5], WINNER], WETH) == [ETHER] * 4 + [0, 0]
    net.pay()
    assert net.got([WINNER], WETH) == [ETHER // 100]


@pytest.mark.parametrize(("held", "paid"), [(4 * ETHER, ETHER), (4 * ETHER - 1, 0)])
def test_a_share_of_another_token_must_be_worth_the_chains_minimum(held, paid):
    net = Payouts()
    net.tune_chain(transfer_minimum=2_000 * USD)
    net.hold(COMMITTEE, held, WETH)
    net.pay()
    assert net.got(net.members, WETH, net.here) == [paid] * 4


def test_bitcoin_pays_four_members_at_a_time_and_each_bears_its_fee():
    net = Payouts(10)
    net.add_bitcoin()
    net.hold(COMMITTEE, 10 * E8, WBTC, BITCOIN)
    net.end_period()
    assert [len(net.view()), len(net.view())] == [4, 0]
    net.settle()
    fee = fee_reserve(net.network.chain(BITCOIN))
    assert net.got(net.members, WBTC, BITCOIN) == [E8 - fee] * 10


def test_a_large_committee_gets_equal_shares_over_several_views():
    net = Payouts(31, track_records={WINNER: TrackRecord(1)})
    for chain in (A, B):
        net.hold(COMMITTEE, 31 * USD, chain=chain)
    net.hold(CONSISTENCY, USD, chain=A)
    net.end_period()
    assert [len(net.view()) for _ in range(3)] == [48, 15, 0]
    net.deliver()
    assert {*net.got([*net.members, WINNER]), *net.got(net.members, chain=B)} == {USD}


def test_a_waiting_share_is_not_paid_from_a_balance_that_has_fallen():
    net = Payouts()
    net.hold(COMMITTEE, 4 * ETHER, WETH, A)
    net.price(WETH, stale=True)
    net.pay()
    net.hold(COMMITTEE, ETHER // 2, WETH, A)
    net.price(WETH)
    assert not net.view()
    net.pay()
    assert net.got(net.members, WETH) == [ETHER // 8] * 4


def test_members_share_the_surplus_above_a_reserve_for_refunds():
    net = Payouts(track_records={WINNER: TrackRecord(gas=50 * USD)})
    net.hold(PROTOCOL, 10_000 * USD, chain=A)
    net.pay()
    assert net.got([WINNER, *net.members]) == [50 * USD] + [2_400 * USD] * 4
    for day in range(2, 5):
        net.state = replace(net.state, track_records={WINNER: TrackRecord(gas=day * 50 * USD)})
        net.pay()
        assert net.got([WINNER, KEEPERS[0]]) == [day * 50 * USD, 2_400 * USD]
    net.pay()
    assert net.got(net.members) == [2_450 * USD] * 4


def test_a_share_of_the_surplus_does_not_count_against_later_refunds():
    net = Payouts(track_records={KEEPERS[0]: TrackRecord(gas=USD)})
    net.hold(PROTOCOL, 100 * USD, chain=A)
    net.pay()
    assert net.got(KEEPERS[:2]) == [24 * USD, 23 * USD]
    later = replace(net.state, track_records={KEEPERS[0]: TrackRecord(gas=3 * USD)})
    assert refunds_owed(later, KEEPERS[0]) == 2 * USD


def test_the_state_is_bounded():
    net = Payouts()
    for _ in range(200):
        net.replace_first_member()
        net.view()
    assert len(net.state.views) == 4 + 128
    assert set(net.members) <= set(net.state.views)
    net = Payouts(track_records=dict.fromkeys(KEEPERS, TrackRecord(1)))
    net.hold(CONSISTENCY, 10_000 * USD)
    net.end_period()
    assert len(net.view()) + len(net.state.waiting) == 1_024


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_after_all_activity_no_share_that_is_worth_a_transfer_is_left(seed):
    random = Random(seed)
    size = random.choice((4, 7, 31))
    records = {
        keeper: TrackRecord(random.randrange(1, 99), 3, random.randrange(50 * USD))
        for keeper in (KEEPERS[0], KEEPERS[2], WINNER)
    }
    net = Payouts(size, track_records=records)
    for net.here in (A, B):
        net.tune_chain(transaction_cost=USD // 20, transfer_minimum=USD)
    dollars = [(A, USDC, USD), (B, USDC, USD), (A, WETH, ETHER // 2_000)]
    for _ in range(3):
        for pool in POOLS:
            for chain, asset, dollar in dollars:
                net.hold(pool, random.randrange(5_000 * dollar), asset, chain)
        net.replace_first_member()
        net.pay()
    for _ in range(4):
        net.pay()
    for pool in POOLS:
        for chain, asset, dollar in dollars:
            assert net.held(pool, chain, token(chain, asset)) < size * dollar
    assert all(refunds_owed(net.state, keeper) < 3 * USD for keeper in records)
