"""Exact awards of a task of $14,000, with a bonus of $140, a reserve of $7 and a lock of $28."""

from dataclasses import replace

import pytest

from keeper.margin.cover import PoolCover
from keeper.snapshot.competition import award as award_rules
from keeper.snapshot.competition.award import AwardRule, CompetitionStep
from keeper.snapshot.competition.bids import Bid, make_vector
from keeper.snapshot.competition.handover import carried_over
from keeper.snapshot.competition.order_state import AwardOutcome, OrderAuctions, OrderResult, Rebate
from keeper.snapshot.competition.state import (
    AwardState,
    Charge,
    Round,
    decode,
)
from keeper.snapshot.decisions import Decision
from tests.support.models.auction_cases import (
    ACCOUNTS,
    MEMBERS,
    NETWORK,
    NOW,
    SIXTH_NETWORK,
    VIEW,
    WINNER,
    award_of,
    cash,
    changed,
    perp,
    task_of,
    usd,
    view_of,
    with_bond,
    with_event,
    with_execution,
)
from tests.support.models.clearing import INSURANCE, USD, A, B, address

LEGS = cash(9_600), perp(100_000)
TASK = task_of(14_000, reserve=usd(7))
KEEPERS = dict(zip("ABCDwxyz", (*MEMBERS, *(account[:20] for account in ACCOUNTS)), strict=False))
"""Capital letters are members."""
NAMES = {keeper: name for name, keeper in KEEPERS.items()}


def revealed(bids, tasks=(TASK,), view=TASK.view):
    """Return a round in which keepers bid so many dollars for each task."""
    vectors = [
        make_vector(
            view, KEEPERS[name], [Bid(task.target.subject, usd(bid)) for task in tasks], bytes(32)
        )
        for name, bid in bids.items()
    ]
    frozen = tuple((vector.bidder, vector.commitment) for vector in vectors)
    return Round(
        view, frozen, tuple((vector.bidder, vector.encode()) for vector in vectors), closed=VIEW - 1
    )


def step(context, *rounds, bonds=None, tasks=(TASK,), **fields):
    for name, dollars in (dict.fromkeys(KEEPERS, 10**6) | (bonds or {})).items():
        context = with_bond(context, KEEPERS[name], 3 * usd(dollars))
    return CompetitionStep(
        context, AwardState(epoch=1, revealing=rounds, tasks=tasks, **fields)
    ).run()[0]


def outcomes(state):
    return [("".join(map(NAMES.get, award.ranks)), award.price / USD) for award in state.awards]


def traders(count, **fields):
    tasks = tuple(task_of(14_000, account=account, reserve=usd(7)) for account in ACCOUNTS[:count])
    return view_of(others=dict.fromkeys(ACCOUNTS[:count], LEGS), **fields), tasks


@pytest.mark.parametrize(
    ("bids", "fields", "bonds", "awarded"),
    [
        ({"A": 6.999999}, {}, {}, []),
        ({"A": 7}, {}, {}, [("A", 7)]),
        ({"A": 900, "B": 60}, {}, {}, [("AB", 60)]),
        ({"A": 90, "B": 60}, {}, {"A": 28}, [("BA", 28)]),
        ({"A": 90, "B": 60}, {}, {"A": 27.999999}, [("BA", 7)]),  # a backer locks nothing
        ({"A": 140, "B": 139}, {}, {}, [("AB", 139)]),
    ],
)
def test_the_best_bid_within_bonus_and_bond_wins_at_the_second_price(bids, fields, bonds, awarded):
    assert outcomes(step(view_of(*LEGS, **fields), revealed(bids), bonds=bonds)) == awarded


@pytest.mark.parametrize(("bid", "count"), [(34.999999, 0), (35, 1), (900, 1), (140, 1)])
def test_standing_bids_count_from_a_quarter_of_the_bonus_to_all_of_it(bid, count):
    early = revealed({"A": 50, "B": bid}, view=TASK.view - 1)
    assert len(step(view_of(*LEGS), early).awards) == count


@pytest.mark.parametrize("rival", [94, 99.999999])
def test_a_frequent_winner_does_not_yield_to_a_lower_bid(rival):
    state = step(view_of(*LEGS), revealed({"A": 100, "B": rival}), recent=(WINNER,) * 32)
    assert state.recent == (WINNER,) * 31 + (KEEPERS["A"],)


@pytest.mark.parametrize(
    ("members", "ranks", "ranked"),
    [
        ({"A": 7, "B": 8}, 4, "wxBA"),
        ({"A": 7, "B": 8, "C": 9}, 3, "wCB"),
        ({"A": 6, "B": 8}, 4, "wxyz"),
        ({"A": 7, "B": 8}, 2, "wx"),
        ({"A": 7, "B": 8}, 1, "w"),
    ],
)
def test_the_two_best_members_back_an_outsiders_award(members, ranks, ranked):
    context = view_of(*LEGS, parameters=changed("competition", ranks=ranks))
    state = step(context, revealed({"w": 50, "x": 40, "y": 30, "z": 20} | members))
    assert outcomes(state) == [(ranked, 40)]
    assert state.awards[0].is_backed is not ranked.islower()


@pytest.mark.parametrize(("bids", "count"), [({"w": 50}, 0), ({"w": 50, "A": 8, "B": 7}, 1)])
def test_a_task_without_backers_waits_while_the_members_are_busy(bids, count):
    earlier = (award_of(task_of(1, A), is_backed=True),) * 16
    assert len(step(view_of(*LEGS), revealed(bids), awards=earlier).awards) == 16 + count


@pytest.mark.parametrize(
    ("bids", "later", "count"),
    [
        ({"A": 50, "w": 40}, 0, 0),
        ({"A": 50, "B": 40}, -1, 0),
        ({"A": 50, "B": 40}, 0, 1),
        ({"A": 50, "B": 40}, 1, 1),
    ],
)
def test_only_version_6_needs_bids_of_two_members_for_a_deleveraging(bids, later, count):
    legs, covers = (cash(20_000), perp(100_000)), {B: PoolCover(0, usd(10_000))}
    round_ = revealed(bids, view=TASK.view + later)
    assert len(step(view_of(*legs, covers=covers, network=SIXTH_NETWORK), round_).awards) == count
    assert len(step(view_of(*legs, covers=covers), round_).awards) == 1


@pytest.mark.parametrize(
    ("bidders", "times", "open_at", "last"),
    [
        ("A", {}, 12, 72),
        ("AB", {}, 16, 76),
        ("ABCD", {"step_blocks": 7}, 33, 89),  # its price must not get older
        ("ABCD", {"exclusive_blocks": 36, "step_blocks": 36}, 74, 89),  # blocks of 12 s
        ("AB", {"exclusive_blocks": 60, "step_blocks": 60}, 92, 122),
        (
            "ABC",
            {"exclusive_blocks": 1, "step_blocks": 1, "lapse_blocks": 1},
            14,
            54,
        ),  # turns of 4 s
    ],
)
def test_each_rank_has_a_turn_before_an_award_opens_to_all(bidders, times, open_at, last):
    context = view_of(*LEGS, now=1_006, parameters=changed("competition", **times))
    (award,) = step(context, revealed(dict.fromkeys(bidders, 50))).awards
    assert [time - 1_006 for time in (award.start, award.open_at, award.last)] == [2, open_at, last]


def test_each_award_of_a_view_locks_its_winners_bond():
    context, tasks = traders(4)
    state = step(context, revealed({"A": 50, "B": 40}, tasks[1:]), tasks=tasks, bonds={"A": 110})
    assert outcomes(state) == [("AB", 40), ("AB", 40), ("BA", 30)]
    assert [award.lock for award in state.awards] == [3 * usd(lock) for lock in (40, 40, 30)]


def test_tasks_beyond_one_views_awards_stay_open():
    context, tasks = traders(50)
    state = step(
        context, revealed({"A": 9}, tasks[:25]), revealed({"B": 9}, tasks[25:]), tasks=tasks
    )
    assert [task.target for task in state.tasks] == [task.target for task in tasks[48:]]
    ids = [award.task.id for award in state.awards]
    assert ids != sorted(ids)


@pytest.mark.parametrize(
    ("equity", "waiting", "opens"),
    [(9_600, 4, True), (9_600, 5, False), (9_600, 6, False), (10_499, 0, True), (10_501, 0, False)],
)
def test_a_round_opens_near_a_liquidation_unless_five_await_reveals(equity, waiting, opens):
    rounds = [Round(7, ((WINNER, bytes(32)),))] * waiting
    assert step(view_of(cash(equity), perp(100_000)), *rounds).collecting == (VIEW if opens else 0)


def test_every_charge_that_is_not_sealed_is_kept():
    charges = (Charge(bytes(32), WINNER, 1, bytes(20)),) * 1_100
    state = step(view_of(), charges=charges, nonce=9)
    assert (len(state.charges), state.nonce) == (1_076, 9 + 24)


def test_no_winner_is_liable_after_a_view_in_which_the_rule_failed():
    after = AwardRule().after_failure(view_of(), AwardState(awards=(award_of(TASK),)).encode())
    assert decode(after).awards == (award_of(TASK, liable=False),)


@pytest.mark.parametrize(
    ("age", "key_end", "was_liable", "liable"),
    [
        (130, 74, True, False),  # its turn ended two minutes ago
        (131, 74, True, True),
        (131, 74, False, False),
        (131, 9, True, True),  # the last second of its turn
        (132, 9, True, True),
        (131, 8, True, False),
    ],
)
def test_a_new_epoch_excuses_a_winner_whose_turn_it_may_have_cut_short(
    age, key_end, was_liable, liable
):
    award, last = award_of(TASK, NOW - age, liable=was_liable), NOW - age + key_end
    context = view_of(outstanding=(Decision("Award", B, b"", b"", award.leaf, (), last),))
    after = carried_over(context, AwardState(collecting=9, awards=(award,)))
    assert after == AwardState(awards=(replace(award, last=last, liable=liable),))


def test_an_award_and_its_void_expire_with_their_key_unless_it_was_executed():
    done, voided = award_of(task_of(1, A), NOW - 200), award_of(TASK, void_until=NOW)
    after = carried_over(with_execution(view_of(), done), AwardState(awards=(done, voided)))
    assert after.awards == (done, replace(voided, last=0, liable=False, void_until=1))


def test_a_task_for_a_pool_opens_a_round_although_every_account_is_healthy():
    context = view_of(cash(20_000), perp(100_000), covers={B: PoolCover(0, usd(10_000))})
    assert step(context).collecting == VIEW


@pytest.mark.parametrize(("account", "collecting"), [(ACCOUNTS[1], VIEW), (INSURANCE, 0)])
def test_a_system_account_near_liquidation_opens_no_round(account, collecting):
    context = view_of(cash(900), others={account: (cash(10_100), perp(100_000))})
    assert step(context).collecting == collecting


@pytest.mark.parametrize(("voids", "won"), [(21, 3), (22, 3), (23, 2), (24, 1)])
def test_two_rebates_take_the_places_of_awards_if_the_voids_leave_none(monkeypatch, voids, won):
    monkeypatch.setattr(award_rules, "MAX_AWARDS_PER_VIEW", 3)
    (unhealthy, tasks), payer = traders(4), NETWORK.account(WINNER)
    context = view_of(others={**unhealthy.legs, payer: [cash(90)]})
    event = "Vault.Balance(bytes32,address,uint256)"
    context = with_event(context, A, event, [payer, address(A, "USDC")], usd(90))
    result = OrderResult(bytes(32), 0, 0, WINNER, AwardOutcome.DELIVERED, WINNER, 0, usd(7))
    owed = tuple(Rebate(name, result, KEEPERS["w"], A, 0, NOW) for name in ACCOUNTS[:2])
    recovered = tuple(award_of(task_of(1, A, account=account)) for account in ACCOUNTS[-voids:])
    state = step(
        context,
        revealed({"C": 9}, tasks),
        tasks=tasks,
        awards=recovered,
        orders=OrderAuctions(rebates=owed),
    )
    assert len(state.awards) == voids + won
