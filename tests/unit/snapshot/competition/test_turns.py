"""Exact limits on the awards that one keeper holds."""

from dataclasses import replace

import pytest

from keeper.snapshot import block_rate
from keeper.snapshot.competition import turns
from keeper.snapshot.competition.turns import (
    HeldAwards,
    backed_ranks,
    backers_needed,
    chains_at_sending_limit,
    keepers_at_limit,
    sends_in_turn,
)
from tests.support.models.auction_cases import (
    FIRST_NETWORK,
    MEMBERS,
    NETWORK,
    NOW,
    RUNNER_UP,
    WINNER,
    award_of,
    changed,
    task_of,
    view_of,
)
from tests.support.models.clearing import A, B


@pytest.mark.parametrize(
    ("turn_s", "block_ms", "blocks"),
    [(10, 2_000, 4), (10, 2_001, 3), (10, 12_000, 2), (10, 250, 39), (1, 0, 999)],
)
def test_a_keeper_sends_sixteen_awards_in_all_blocks_of_its_turn_but_one(turn_s, block_ms, blocks):
    assert sends_in_turn(turn_s, block_ms) == 16 * blocks


@pytest.mark.parametrize(("faults", "needed"), [(0, 1), (1, 2), (2, 3), (3, 3), (10, 3)])
def test_f_plus_one_members_back_an_award_if_the_ranks_allow(faults, needed):
    assert backers_needed(faults) == needed


@pytest.mark.parametrize(
    ("ranks", "backed"),
    [
        ("wxyz", "wxAB"),
        ("wxyB", "wxBA"),
        ("wAxB", "wAxB"),
        ("w", "wAB"),
        ("ABCw", "ABCw"),
        ("A", "AB"),
    ],
)
def test_members_displace_the_last_outsiders(ranks, backed):
    """Capital letters are members."""
    assert "".join(backed_ranks(view_of(), ranks, "ABCDE")) == backed


@pytest.mark.parametrize(
    ("count", "age", "is_backed", "may_win"),
    [
        (1, 9, False, (True, True, True)),
        (2, 9, True, (False, False, False)),
        (3, 9, True, (False, False, False)),
        (2, 10, True, (True, True, True)),
        (2, 11, True, (True, True, True)),
        (2, 10, False, (True, False, True)),
        (3, 10, False, (True, False, True)),
    ],
)
def test_an_award_counts_in_its_turn_and_an_unbacked_one_until_final(
    count, age, is_backed, may_win
):
    """`may_win` is for a backed award, an unbacked one, and an unbacked one on another chain."""
    parameters = changed("competition", open_awards=2)
    awards = [award_of(task_of(1), NOW - age, is_backed=is_backed)] * count
    held = HeldAwards(view_of(parameters=parameters), awards)
    kinds = (B, True), (B, False), (A, False)
    assert (
        tuple(held.may_win(WINNER, chain, is_backed=backed) for chain, backed in kinds) == may_win
    )
    assert held.is_at_limit(WINNER) is not may_win[0]
    at_limit = keepers_at_limit(awards, parameters, NOW)
    assert at_limit == (set() if all(may_win) else {WINNER})


@pytest.mark.parametrize(("excess", "may_win"), [(-1, True), (0, False), (1, False)])
def test_all_keepers_share_a_chains_limit_on_unbacked_awards(excess, may_win):
    held = HeldAwards(view_of(), [award_of(task_of(1), NOW - 10)] * (turns.MAX_UNBACKED + excess))
    assert held.may_win(RUNNER_UP, B, is_backed=False) is may_win


@pytest.mark.parametrize(
    ("count", "limit", "is_backed", "busy"),
    [(15, 64, True, False), (16, 64, True, True), (16, 64, False, False), (3, 2, True, True)],
)
def test_the_members_are_busy_with_half_a_round_of_backed_awards(count, limit, is_backed, busy):
    context = view_of(parameters=changed("competition", open_awards=limit))
    held = HeldAwards(context, [award_of(task_of(1), is_backed=is_backed)] * count)
    assert held.members_are_busy is busy


@pytest.mark.parametrize(
    ("network", "turn"), [(NETWORK, 8), (FIRST_NETWORK, 4)], ids=["seconds", "blocks"]
)
@pytest.mark.parametrize(
    ("count", "left", "is_full"),
    [(47, 1, False), (48, 1, True), (49, 1, True), (48, 0, False), (48, -1, False)],
)
def test_a_keeper_wins_48_awards_for_a_turn_of_four_blocks(network, turn, count, left, is_full):
    context, ranks = view_of(network=network), (RUNNER_UP, WINNER)
    earlier = replace(context.cut[B], number=NOW - 50, timestamp=NOW - 100)
    awards = [award_of(task_of(1), NOW + left - turn, exclusive=turn, ranks=ranks)] * count
    held = HeldAwards(replace(context, block_rates=block_rate.advance({}, {B: earlier})), awards)
    assert [held.may_win(RUNNER_UP, chain, is_backed=True) for chain in (A, B)] == [
        True,
        not is_full,
    ]
    assert list(map(held.is_at_limit, MEMBERS)) == [False, is_full, False, False]
    assert chains_at_sending_limit(awards, {B: turn * 250}, NOW) == ({B} if is_full else set())
