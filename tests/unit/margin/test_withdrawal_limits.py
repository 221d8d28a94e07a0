"""Parts never trip the keepers' own outflow breaker, and small withdrawals do not wait for them."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from keeper.common.units import PPM
from keeper.margin.rate_limits import NetOutflow
from keeper.margin.withdrawal_limits import (
    MAX_PARTS,
    OutflowWindow,
    PaidPart,
    TokenBucket,
    VaultLimits,
    next_part,
    schedule,
)
from keeper.settings.parameters.devnet import BREAKERS
from keeper.settings.waits import Waits

USD, HOUR_S, NOW = 10**6, 3_600, 10**6
WAITS = Waits(960, 1_440, counts_reports=True)


def aged(held, **changes):
    window = OutflowWindow(HOUR_S, 700_000, 100_000 * USD, began=0, before=0, left=held)
    lane = TokenBucket(10**6 * USD, 1_000 * USD, 10**6 * USD, 0)
    return VaultLimits(NOW, WAITS, lane, replace(window, **changes))


def after(limits, amount, at):
    lane, window = limits.lane.after(amount, at), limits.outflow.after(amount, at)
    return replace(limits, now=at, lane=lane, outflow=window)


@given(st.integers(1, 20 * 10**6), st.integers(1, 100), st.integers(0, HOUR_S - 1), st.randoms())
def test_no_window_of_the_keepers_loses_more_than_its_share(dollars, percent, phase_s, random):
    held, wanted = dollars * USD, dollars * USD * percent // 100
    limits, paid, seen_at = aged(held), [], NOW
    keepers = NetOutflow(b"", NOW - phase_s, held, held)
    while wanted:
        part = next_part(limits, wanted, paid)
        paid_at = part.request_at + random.randint(WAITS.early_deadline_s, WAITS.longest_final_s)
        assert part.amount <= limits.outflow.room_at(paid_at)
        assert paid_at >= limits.lane.holds_at(part.amount)
        final_s = random.randint(WAITS.early_deadline_s, WAITS.longest_final_s)
        seen_at = max(seen_at, paid_at + final_s)
        while keepers.began + HOUR_S <= seen_at:  # views begin each window on time
            keepers = keepers.flow(0, keepers.began + HOUR_S, BREAKERS)
        keepers = keepers.flow(-part.amount, seen_at, BREAKERS)
        is_limited = keepers.before >= BREAKERS.outflow_begin
        assert not is_limited or keepers.left * PPM >= keepers.before * 700_000
        paid.append(PaidPart(part.amount, paid_at))
        limits, wanted = after(limits, part.amount, paid_at), wanted - part.amount


def test_three_million_dollars_take_twelve_parts():
    parts = schedule(aged(3 * 10**6 * USD), 3 * 10**6 * USD)
    assert (len(parts), parts[0].amount) == (12, 810_000 * USD)
    assert parts[-1].paid_at - NOW == 11 * HOUR_S + 12 * WAITS.decision_s


def test_only_a_small_withdrawal_uses_the_reserved_tenth():
    limits = after(aged(10**6 * USD), 270_000 * USD, NOW)
    assert next_part(limits, 30_000 * USD, []).request_at == NOW
    assert next_part(limits, 30_001 * USD, []).request_at == NOW + HOUR_S


def test_another_owners_late_payment_counts_for_a_whole_window():
    limits = after(after(aged(10**6 * USD), 1, NOW), 269_999 * USD, NOW + 3_000)
    assert next_part(limits, 100_000 * USD, []).request_at == NOW + 3_000 + HOUR_S


def test_a_tripped_window_pays_nothing_until_it_ends():
    limits = aged(10**6 * USD, began=NOW - 100, before=10**6 * USD, tripped_until=NOW + 3_500)
    assert next_part(limits, USD, []).request_at == NOW + 3_500


def test_a_schedule_ends_if_the_limits_never_let_everything_out():
    assert schedule(aged(10**6 * USD, retained_ppm=PPM), USD) == []
    slow = schedule(aged(10**6 * USD, retained_ppm=PPM - 1), 10**6 * USD)
    assert len(slow) == MAX_PARTS
