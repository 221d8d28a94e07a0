"""This release derives the same bytes as the release that recorded each pinned view."""

from dataclasses import asdict
from functools import cache

import pytest

from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.settings.rules import RULES
from tests.support.pinned.replay import PAIRS, path_of, read, replay

TURNED_ON = {
    2: """
        bounds_committee_decisions chain_transfer_minimums checks_hub_slashes
        credits_queued_transfers defers_share_prices excuses_chain_faults ignores_small_deficits
        ignores_unfunded_requests isolates_failures min_fee_bump omits_dust optional_parameters
        order_auctions prices_seats refunds_relaying relays_ceremony remembers_false_heads
        renews_zero_credits repeats_voted_decisions replaces_forged_credits reserves_each_fee
        reverses_forged_payments rotation_waits_for_coins skips_zero_payee tracks_change
        tracks_unspent_leaves writes_off_in_part
    """,
    3: """
        ages_tasks applies_breakers_at_once blake2b_state bounds_flow_work bounds_order_work
        challenges_large_exits_first checks_fee_bumps checks_proposals collects_last_losses
        commits_expire counts_payouts_in_flight counts_unpayable_debt deducts_unmined_releases
        derives_penalty_ids discounts_exits discounts_unpayable_gains excuses_epoch_changes
        fixed_latency gains_include_funding heartbeats ignores_expired_credits ignores_forged_events
        keeps_ceremony_date keeps_seat_price margins_unhedged moves_coins_by_key
        omits_small_accounts plans_closes prices_shares_in_flight queues_payments
        repeats_limited_decisions reserves_breaker_slots reserves_pool_slots retains_leavers
        reverses_forged_prices secures_rebates shares_losses_at_once skips_unpayable_profits
        standby_orders tasks_for_largest_accounts tells_venues_by_chain timed_rounds tracks_curses
        tracks_keys_until_revoked tracks_queued_forgeries voids_expired_awards window_follows_views
        winner_owes_price writes_off_despite_flows
    """,
    4: """
        adds_reserved_margin admits_members borrowing_fee caps_bonus_at_equity carries_small_losses
        chain_queues checks_flow_trades chunked_state counts_awards_in_turn counts_closes_once
        counts_deposits_once counts_fork_witnesses counts_payable_gains deducts_releases deleverages
        excuses_blocked_payers frees_excused_locks merges_penalties names_rule_set rate_parameters
        redeems_for_tokens seats_need_bonds serves_largest_first shares_compensation
        shares_tasks_among_chains skips_blocked_hedges values_debtors_as_paid
        weighs_rewards_by_bonus
    """,
}
"""Rule set → the fields of `Rules` that are true from that set on."""
NUMBERS = {
    1: {"max_outstanding": 4_096, "min_capital_uusd": 0},
    2: {"max_outstanding": 4_096, "min_capital_uusd": 0},
    3: {"max_outstanding": 4_320, "min_capital_uusd": 100_000_000},
    4: {"max_outstanding": 350_000, "min_capital_uusd": 100_000_000},
}


@cache
def replayed(rule_set, contracts):
    """Return the views of a file whose digests differ, and the kinds of all its decisions."""
    changed, kinds = [], set()
    for run in read(path_of(rule_set, contracts)):
        for recorded, derived in zip(run["views"], replay(run), strict=True):
            kinds |= derived.kinds
            if derived.digest != recorded["digest"]:
                changed.append((run["source"], recorded["view"]))
    return changed, kinds


@pytest.mark.parametrize(("rule_set", "contracts"), PAIRS)
def test_every_recorded_view_has_its_recorded_digest(rule_set, contracts):
    changed, kinds = replayed(rule_set, contracts)
    assert kinds
    assert not changed


@pytest.mark.parametrize("rule_set", [3, 4])
def test_the_recorded_views_make_every_kind_of_decision(rule_set):
    made = (replayed(*pair)[1] for pair in PAIRS if pair[0] == rule_set)
    assert not set(MAX_IN_FLIGHT).difference(*made)


@pytest.mark.parametrize("rule_set", sorted({number for number, _ in PAIRS}))
def test_a_released_rule_set_keeps_the_value_of_every_field(rule_set):
    """A field that a later set adds must have the same value in all of these sets."""
    flags = {
        name: rule_set >= first for first, names in TURNED_ON.items() for name in names.split()
    }
    assert asdict(RULES[rule_set]) == asdict(RULES[1]) | flags | NUMBERS[rule_set]
