"""The age of a head comes from its timestamp, whatever the clocks do."""

import re
from pathlib import Path

from keeper.chain.head_age import HeadClock
from keeper.common.chains.facts import FACTS, crash_fee
from keeper.venues import deployments

T0, BASE, LOCAL = 1_800_000_000, 8453, 31_501


def ages(chain, heads, clock=lambda second: T0 + second):
    """Return the age of each (second, number, timestamp − T0)."""
    head_clock = HeadClock(chain)
    return [head_clock.observe(number, T0 + at, now, clock(now)) for now, number, at in heads]


def half_speed(seconds=60):
    return [(second, second, second // 2) for second in range(seconds + 1)]


def test_an_endpoint_that_lags_but_advances_is_stale():
    for chain in (BASE, LOCAL):
        measured = ages(chain, half_speed())
        assert not measured[28].stale
        assert "the endpoint lags" in measured[36].stale
        assert 29 <= measured[60].seconds <= 30


def test_an_endpoint_that_lags_from_the_start_is_stale():
    heads = [(second, second, second - 100) for second in range(2)]
    assert ages(BASE, heads)[0].seconds == 100
    assert ages(LOCAL, heads)[1].stale


def test_a_local_clock_that_is_behind_does_not_hide_lag():
    assert ages(BASE, half_speed(), lambda second: T0 + second - 3600)[-1].seconds == 30


def test_a_jump_of_the_local_clock_is_not_lag():
    heads = [(second, second, second) for second in range(20)]
    for jump in (8 * 3600, -8 * 3600):
        measured = ages(BASE, heads, lambda second, jump=jump: T0 + second + jump * (second > 5))
        assert not any(age.stale for age in measured)


def test_lag_stays_visible_on_a_machine_that_was_suspended():
    """The monotonic clock stood still for an hour. Later the endpoint falls 100 s behind."""
    heads = [
        (second, second, second + 3600 * (second > 5) - min(max(second - 100, 0), 100))
        for second in range(1_000)
    ]
    measured = ages(BASE, heads, lambda second: T0 + second + 3600 * (second > 5))
    assert not any(age.stale for age in measured[:100])
    assert all(age.stale for age in measured[120:])


def test_a_corrected_local_clock_ends_the_stale_state():
    measured = ages(BASE, [(0, 0, 0), (1, 1, 1)], lambda second: T0 + second + 90 * (second == 0))
    assert "clock is ahead" in measured[0].stale
    assert not measured[1].stale


def test_an_old_head_is_normal_only_where_blocks_are_made_on_demand():
    idle = [(0, 5, 0), (300, 5, 0), (900, 6, 310)]
    assert not any(age.stale for age in ages(LOCAL, idle))
    assert ages(BASE, idle)[1].seconds == 300


def test_test_chains_with_warped_clocks_are_fresh():
    forward = [(0, 1, 0), (1, 2, 86_400 * 365), (2, 3, 86_400 * 365 + 1)]
    standing_in_the_past = [(60 * block, block, -(10**8)) for block in range(3)]
    for heads in (forward, standing_in_the_past):
        assert not any(age.stale for age in ages(LOCAL, heads))


def test_one_false_timestamp_does_not_last():
    assert not ages(BASE, [(0, 1, 0), (1, 2, 9_999), (2, 3, 2)])[-1].stale
    assert not ages(BASE, [(0, 1, 0), (1, 10**9, 9_999), (700, 700, 700)])[-1].stale


def test_a_missed_slot_of_ethereum_is_not_stale():
    assert not ages(1, [(2, 1, 0), (28, 1, 0)])[-1].stale


def test_every_chain_with_a_built_in_venue_has_facts():
    text = (Path(deployments.__file__).parent / "deployments.toml").read_text()
    assert {int(chain) for chain in re.findall(r"^chain = (\d+)", text, re.MULTILINE)} <= set(FACTS)


def test_the_crash_fee_is_never_below_the_current_fee():
    assert crash_fee(BASE, 5_000_000) == 5 * 10**9
    assert crash_fee(BASE, 20 * 10**9) == 20 * 10**9
    assert crash_fee(LOCAL, 7) == 140
