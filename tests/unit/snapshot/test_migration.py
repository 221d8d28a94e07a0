"""A release continues from the state of an earlier one, and waits while its rules lack a quorum."""

import json
from contextlib import closing
from dataclasses import replace

import pytest

from keeper.chain.bitcoin.payments import fee_rates
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.contracts.records import ledger
from keeper.margin.breaker import Trip, TripRule
from keeper.margin.feeds import EXCLUSION_PREFIX
from keeper.network.doctor.chains import check_stored_state
from keeper.settings.rules import RULE_SET
from keeper.snapshot.archive import Archive
from keeper.snapshot.clearing import breakers
from keeper.snapshot.competition.payout import PayoutRule
from keeper.snapshot.competition.payout_state import PayoutState, decode_payouts
from keeper.snapshot.migration import migrate
from keeper.snapshot.registry import RegisteredAccount, Registry
from keeper.snapshot.state import EMPTY_STATE, RULE_SET_KEY
from keeper.snapshot.types import NO_BOOK
from p2p.consensus.application import Candidate, NotYet, Wrong
from tests.support.bitcoin.model import COIN, CoinEnv
from tests.support.models import snapshots
from tests.support.models.clearing import ETH, HOUSE, UNIT, USD, A, B, ClearingEnv, trader
from tests.support.models.large_states import snapshot_of
from tests.support.shared_data import ROOT

PAYMENTS = json.loads((ROOT / "tests/fixtures/payments-in-flight.json").read_text())
"""Rule set → the state that it stored after one fee bump, and the transactions that were signed."""
ALICE, HOUR_S = trader(1), 3_600


def number(rule_set):
    return {RULE_SET_KEY: rule_set.to_bytes(4)} if rule_set > 3 else {}


def stored_by(env, rule_set, rules=None, **changes):
    """Make the newest state one that a member of an earlier release has stored."""
    state = env.snapshot.state
    states = {name: raw for name, raw in state.rules.items() if name != RULE_SET_KEY}
    state = replace(state, rules=states | number(rule_set) | (rules or {}), **changes)
    env.snapshot = replace(env.snapshot, state=state, book=NO_BOOK, cache=None)


def test_a_rule_that_an_older_state_lacks_starts_from_its_initial_state(env):
    env.view()
    env.setting = replace(env.setting, rules=(*env.rules, PayoutRule()))
    stored_by(env, 1)
    state = env.view().state
    assert state.rule_set == RULE_SET
    assert decode_payouts(state.rules["payout"]).views == dict.fromkeys(env.addresses, 1)


@pytest.mark.parametrize("changes_epoch", [False, True])
def test_the_views_that_were_counted_by_seat_go_to_the_members_of_their_epoch(changes_epoch):
    env = ClearingEnv(rules=(PayoutRule(),))
    env.view()
    counted = PayoutState(epoch=1, views_by_seat=(5, 6, 7, 8), window=10**9)
    stored_by(env, 5, {"payout": counted.encode()})
    expected = dict(zip(env.addresses, (6, 7, 8, 9), strict=True))
    if changes_epoch:
        event = "EpochInstalled(uint32,uint256,bytes32,address[])"
        fields = ["uint256", "bytes32", "address[]"], 1, bytes(32), env.addresses
        env.chains[A].log("Committee", event, [(1).to_bytes(32)], *fields)
        expected |= {env.addresses[0]: 5, (newcomer := b"\xee" * 20): 1}
        env.addresses = (newcomer, *env.addresses[1:])
        env.setting = replace(env.setting, epoch=2, members=env.addresses)
    assert decode_payouts(env.view().state.rules["payout"]).views == expected


def test_a_pause_of_the_scope_that_now_excludes_a_feed_ends_and_other_pauses_stay():
    feed, market = EXCLUSION_PREFIX.ljust(32, b"\1"), ETH
    board = tuple(Trip(TripRule.PAUSE, scope, (), 0, 0, "paused") for scope in (feed, market))
    rules = {"breakers": breakers.BreakerMemory(board).encode(), **number(4)}
    state = migrate(replace(EMPTY_STATE, rules=rules), (), lambda epoch: ())
    assert [trip.scope for trip in breakers.decode(state.rules["breakers"]).board] == [market]


def test_doctor_fails_for_a_home_with_the_state_of_a_later_release(tmp_path):
    file = tmp_path / "keeper.db"
    assert check_stored_state(file) == []
    for view, rule_set in enumerate((RULE_SET, RULE_SET + 1), start=1):
        snapshot = snapshot_of(view, replace(EMPTY_STATE, rules=number(rule_set)))
        with closing(Store(file)) as store:
            Archive(store).save_state(bytes([view]), snapshot)
            Archive(store).add(bytes([view]), snapshot, 0)
        assert len(check_stored_state(file)) == rule_set - RULE_SET


def test_the_empty_accounts_of_the_first_release_leave_the_registry(env):
    env.deposit(ALICE, A, 1_000 * USD)
    entry = env.view().state.registry[ALICE]
    empty = {trader(at): RegisteredAccount(at - 2, 3, bytes(32)) for at in (2, 3)}
    stored_by(env, 1, registry=Registry.of(empty | {ALICE: replace(entry, index=2)}))
    assert dict(env.view().state.registry.items()) == {ALICE: entry}


def test_no_borrowing_fee_is_charged_for_the_time_before_the_upgrade(env):
    for account in (HOUSE, ALICE):
        env.deposit(account, A, 10_000 * USD)
    env.chains[B].set_position(ALICE, ETH, 10 * UNIT, -20_000 * USD)

    def paid_after(seconds):
        env.pause(seconds)
        env.run(12)
        return 10_000 * USD - env.balance(ALICE, A)

    paid_after(0)
    without_fee = replace(ledger.decode(env.snapshot.state.rules["transfer"]), borrowing={})
    stored_by(env, 3, {"transfer": without_fee.encode()})
    assert paid_after(1_000 * HOUR_S) == 0
    assert paid_after(1_000 * HOUR_S) > 0


@pytest.mark.parametrize("mined", [1, 2, 3])
@pytest.mark.parametrize("rule_set", PAYMENTS)
def test_a_stored_bitcoin_payment_keeps_its_signed_transactions_and_pays_once(rule_set, mined):
    env = CoinEnv("litecoin")
    env.block(env.pay((0, COIN)))
    env.decide(b"\1" * 32, "Release", 0, COIN // 2, b"\x99" * 20)
    env.state, env.rate = bytes.fromhex(PAYMENTS[rule_set]["state"]), 80_000
    for _ in range(16):
        env.block()
    (payment,) = env.view()
    *signed, _ = spends = env.spends(payment)
    assert [spend.transaction.txid.hex() for spend in signed] == PAYMENTS[rule_set]["transactions"]
    assert fee_rates(env.network, payment)[-1] == 80_000
    env.block(*(spend.transaction for spend in spends[:mined]))
    assert env.view() == ()
    fees = sum(spend.fee for spend in spends[:mined])
    assert [coin.value for coin in env.coins(0)] == [COIN // 2 - fees]


@pytest.mark.parametrize("other", [0, RULE_SET - 1, RULE_SET + 1])
def test_a_member_neither_proposes_nor_rejects_while_its_rules_lack_a_quorum(other):
    tables = snapshots.MemoryTables()
    seen = snapshots.body(1, [tables.add(1, [snapshots.balance_log(keccak(b"alice"), 10**9)])])
    leader = snapshots.application(tables)

    def proposes(*numbers):
        bodies = (replace(seen, rule_set=rule_set) for rule_set in numbers)
        observed = tuple(snapshots.signed(seat, body) for seat, body in enumerate(bodies))
        assert not any(map(leader.check_observation, observed))
        candidate = Candidate(snapshots.CONFIG, 1, 1, observed[:3])
        has_proposal = leader.propose(candidate) is not None
        verdict = leader.validate(replace(candidate, payload=b"of other rules"))
        assert isinstance(verdict, Wrong if has_proposal else NotYet)
        return has_proposal

    assert proposes(RULE_SET, RULE_SET, other, RULE_SET)
    assert not proposes(RULE_SET, RULE_SET, other, other)
    assert not proposes(RULE_SET, RULE_SET, other), "a member that restarts still counts"
    assert proposes(RULE_SET, RULE_SET, RULE_SET)
