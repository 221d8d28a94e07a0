"""Exact charges for missed turns and false heads, in wei, and the cooldowns that follow."""

from dataclasses import replace

import pytest

from keeper.common.storage.codec import Codec
from keeper.snapshot.committee import rotation
from keeper.snapshot.competition.false_heads import accusations
from keeper.snapshot.competition.missed_turns import MissedTurns
from keeper.snapshot.competition.penalties import Penalties
from keeper.snapshot.competition.state import AwardState, Charge
from tests.support.models.auction_cases import (
    ACCOUNTS,
    FIRST_NETWORK,
    NETWORK,
    NOW,
    RUNNER_UP,
    WINNER,
    view_of,
    with_bond,
    with_event,
)
from tests.support.models.clearing import A, B


def charge(amount, keeper=WINNER, beneficiary=bytes(20)):
    return Charge(amount.to_bytes(32), keeper, amount, beneficiary)


@pytest.mark.parametrize(
    ("earlier_s", "lock", "unpaid", "charged", "incidents"),
    [
        (599, 100, None, [30], 1),
        (600, 100, None, [100], 2),
        (601, 100, None, [100], 2),
        (599, 70, None, [], 1),
        (599, 60, 7, [21], 1),  # 3 wei per µUSD
        (599, 60, 21, [60], 1),
        (86_399, 60, None, [60], 2),
        (86_400, 60, None, [60], 1),
    ],
)
def test_misses_within_ten_minutes_cost_the_largest_lock(
    earlier_s, lock, unpaid, charged, incidents
):
    penalties = Penalties(
        view_of(), AwardState(missed=(MissedTurns(WINNER, 1, NOW - earlier_s, 70),))
    )
    penalties.charge_turn(charge(lock), *[unpaid] if unpaid else [])
    assert [due.amount for due in penalties.due] == charged
    assert penalties.missed[WINNER].count == incidents


def test_a_default_is_charged_in_full_and_pays_for_no_missed_turn():
    penalties = Penalties(view_of(now_ms=1_000 * NOW + 999), AwardState())
    penalties.charge_default(charge(70))
    penalties.charge_turn(charge(60))
    assert penalties.due == [charge(70), charge(60)]
    assert penalties.missed == {WINNER: MissedTurns(WINNER, 1, NOW, 60)}


@pytest.mark.parametrize(("before", "after"), [(0, 0), (1, 0), (2, 1), (5, 4)])
def test_an_executed_award_cancels_one_incident_but_not_the_next_miss(before, after):
    record = MissedTurns(WINNER, before, NOW, 70).after_success()
    assert record.count == after
    assert record.after_miss(70, NOW) == (MissedTurns(WINNER, after or 1, NOW, 70), 0)


@pytest.mark.parametrize(
    ("incidents", "doublings", "minutes"),
    [(1, 3, 10), (2, 3, 20), (4, 3, 80), (5, 3, 80), (9, 99, 640)],
)
def test_each_incident_doubles_the_cooldown_up_to_a_limit(incidents, doublings, minutes):
    assert MissedTurns(WINNER, incidents, NOW).cooldown_end(doublings) == NOW + 60 * minutes


@pytest.mark.parametrize(("waiting", "amounts"), [(23, [7, 5]), (24, [12]), (25, [12])])
def test_a_charge_that_must_wait_joins_one_between_the_same_parties(waiting, amounts):
    others = charge(1, RUNNER_UP, WINNER), *[charge(1)] * (waiting - 2)
    penalties = Penalties(view_of(), AwardState(charges=(*others, charge(7, RUNNER_UP))))
    penalties.charge_default(charge(5, RUNNER_UP))
    assert [due.amount for due in penalties.due] == [1] * len(others) + amounts


@pytest.mark.parametrize("network", [NETWORK, FIRST_NETWORK], ids=["seconds", "blocks"])
def test_only_a_penalty_that_expired_unpaid_is_sealed_again(network):
    context = view_of(network=network)
    first = Penalties(context, AwardState(charges=(charge(1), charge(2), charge(3))))
    decisions = first.issue()
    assert [decision.fields[4:] for decision in decisions] == [
        (nonce, NOW + 600) for nonce in range(3)
    ]
    event = "Bonds.Slashed(address,bytes32,uint256,address)"
    context = with_event(context, A, event, [WINNER, charge(1).task], 1, 0)
    later = Penalties(
        replace(context, outstanding=(decisions[1],)), AwardState(in_flight=tuple(first.in_flight))
    )
    assert ([sealed.charge for sealed in later.in_flight], later.due) == ([charge(2)], [charge(3)])


def with_false_head(context, member, number, head=b"head"):
    event = "Committee.FalseHead(address,bytes32,uint64)"
    return with_event(with_bond(context, member, 900), B, event, [member, head], number)


@pytest.mark.parametrize(
    ("number", "excused", "is_charged"),
    [
        (0, {}, True),
        (7, {(B, WINNER): 7}, False),
        (8, {(B, WINNER): 7}, True),
        (7, {(A, WINNER): 7}, True),
    ],
)
def test_a_false_head_costs_the_bond_once_unless_its_block_is_excused(number, excused, is_charged):
    context = with_false_head(with_false_head(view_of(), WINNER, number), RUNNER_UP, 7, b"other")
    charges, _ = accusations(context, [], excused)
    assert [(due.keeper, due.amount) for due in charges] == [(WINNER, 900)] * is_charged + [
        (RUNNER_UP, 900)
    ]
    assert accusations(context, charges, excused)[0] == []


@pytest.mark.parametrize(("past_cut", "charged"), [(1_024, 0), (1_025, 2)])
def test_a_fork_excuses_the_blocks_shortly_past_the_cut(past_cut, charged):
    context = with_false_head(view_of(), WINNER, NOW + past_cut)
    context = with_false_head(context, RUNNER_UP, NOW + past_cut)
    assert len(accusations(context, [], {})[0]) == charged


def test_a_false_head_waits_for_the_hubs_records():
    context = with_false_head(view_of(), WINNER, 7)
    assert accusations(replace(context, tables={B: context.tables[B]}), [], {}) == ([], {})


@pytest.mark.parametrize(("founded", "is_head"), [(1, True), (2, False)])
def test_only_a_network_of_the_first_release_charges_under_the_id_of_the_head(founded, is_head):
    context, head = view_of(network=NETWORK.with_rule_set(founded)), b"h" * 32
    (due,), _ = accusations(with_false_head(context, WINNER, 7, head), [], {})
    assert (due.task == head) is is_head


@pytest.mark.parametrize(
    ("stored_epoch", "age_s", "charged"),
    [
        (6, 48 * 3_600 - 1, 0),
        (6, 48 * 3_600, 2),
        (6, 48 * 3_600 + 1, 2),
        (5, 48 * 3_600, 0),  # this is the first view of epoch 6
    ],
)
def test_two_members_of_the_previous_committee_prove_a_fork_for_two_days(
    stored_epoch, age_s, charged
):
    previous, since = [account[:20] for account in ACCOUNTS[:4]], 777
    state = Codec[rotation.Rotation](rotation.Rotation).encode(
        rotation.Rotation(stored_epoch, since)
    )
    tick = since + age_s * 1_000 // NETWORK.tick_ms
    context = view_of(epoch=6, tick=tick, previous_states={rotation.NAME: state})
    event = "Committee.EpochInstalled(uint32,uint256,bytes32,address[])"
    members = 96, len(previous), *map(int.from_bytes, previous)  # an ABI array
    context = with_event(context, B, event, [bytes([5])], 1, 0, *members)
    for member in previous[:2]:
        context = with_false_head(context, member, 7)
    assert len(accusations(context, [], {})[0]) == charged


def test_a_false_head_without_a_block_number_is_ignored():
    context, event = (
        with_bond(view_of(), WINNER, 900),
        "Committee.FalseHead(address,bytes32,uint64)",
    )
    assert accusations(with_event(context, B, event, [WINNER, b"head"]), [], {}) == ([], {})
