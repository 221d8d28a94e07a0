"""Block rates, expiries and stalls, in seconds and in the blocks of the first contracts."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.settings.network import GENERATION_1, GENERATION_2
from keeper.snapshot import block_rate, clock
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.marks import marks_of
from tests.support.models.snapshots import CHAIN, SPEC, setting

PARAMETERS = setting().parameters
STEADY = (10, 1_000), (40, 1_070)
"""Blocks as (number, time): three in seven seconds."""


def cut_at(number, timestamp):
    return {CHAIN: CutBlock(CHAIN, number, b"", b"", timestamp)}


def context_after(*blocks, now_ms=0, generation=GENERATION_2):
    rates = {}
    for block in blocks:
        rates = block_rate.advance(rates, cut_at(*block))
    return SimpleNamespace(
        network=replace(SPEC, generation=generation),
        parameters=PARAMETERS,
        block_rates=rates,
        cut=cut_at(*blocks[-1]),
        previous_cut=cut_at(*blocks[-2]) if blocks[1:] else {},
        now_ms=now_ms,
    )


@pytest.mark.parametrize(
    ("later", "blocks_in_100_s", "block_ms"),
    [
        ([], 0, 0),
        ([(20, 1_029)], 0, 0),  # too short a span
        ([(20, 1_030)], 34, 3_000),
        ([(10, 1_030)], 0, 0),
        ([(40, 1_070)], 43, 2_334),
        ([(110, 1_599), (710, 2_200)], 59, 1_715),  # 700 blocks in 1,200 s
        ([(110, 1_600), (710, 2_199)], 59, 1_713),
        ([(110, 1_600), (710, 2_200)], 100, 1_000),  # the first sample has been replaced
        ([(110, 1_601), (710, 2_801)], 50, 2_000),
    ],
)
def test_the_rate_is_measured_from_a_sample_that_is_replaced_every_ten_minutes(
    later, blocks_in_100_s, block_ms
):
    context = context_after((10, 1_000), *later)
    assert block_rate.blocks_in(context, CHAIN, 100) == blocks_in_100_s
    assert block_rate.block_ms(context.block_rates, context.cut[CHAIN]) == block_ms


@pytest.mark.parametrize(
    ("now_ms", "second", "block"),
    [
        (1_000_000, 1_000, 42),  # at least the two confirmations
        (1_077_000, 1_077, 43),
        (1_077_001, 1_078, 44),
        (9_000_000, 9_000, 40 + 258),  # at most 600 s are extrapolated
    ],
)
def test_the_present_is_rounded_up_on_both_clocks(now_ms, second, block):
    for generation, expected in ((GENERATION_2, second), (GENERATION_1, block)):
        assert (
            clock.now_on(context_after(*STEADY, now_ms=now_ms, generation=generation), CHAIN)
            == expected
        )


@pytest.mark.parametrize(
    ("generation", "lifetime", "expiry", "default"),
    [
        (GENERATION_2, 119, 1_197, 1_677),
        (GENERATION_2, 121, 1_198, 1_677),
        (GENERATION_1, 51, 43 + 52, 43 + 52),  # 120 s are 51.4 blocks
        (GENERATION_1, 53, 43 + 53, 43 + 53),
    ],
)
def test_a_decision_lasts_at_least_two_minutes(generation, lifetime, expiry, default):
    context = context_after(*STEADY, now_ms=1_077_000, generation=generation)
    assert clock.expiry_after(context, CHAIN, lifetime) == expiry
    assert clock.default_expiry(context, CHAIN, lifetime) == default


def test_a_decision_on_a_coin_ledger_outlasts_every_block_time():
    network = replace(SPEC, chains=(replace(SPEC.chains[0], ledger="regtest"),))
    assert 2**32 < clock.expiry_after(SimpleNamespace(network=network), CHAIN, 1) < 2**63


@pytest.mark.parametrize(
    ("generation", "blocks_a_minute", "turn"),
    [(GENERATION_2, 5, 36), (GENERATION_2, 240, 4), (GENERATION_1, 5, 1), (GENERATION_1, 240, 16)],
)
def test_a_turn_lasts_four_seconds_and_on_later_contracts_three_blocks(
    generation, blocks_a_minute, turn
):
    context = context_after((0, 0), (blocks_a_minute, 60), generation=generation)
    assert clock.min_turn(context, CHAIN) == turn


@pytest.mark.parametrize(
    ("start", "end", "turn_s", "stalled"),
    [
        (90, 100, 13, True),
        (90, 100, 14, True),
        (90, 100, 15, False),
        (100, 200, 14, True),
        (101, 200, 14, False),
        (0, 90, 14, True),
        (0, 89, 14, False),
    ],
)
def test_a_stall_counts_if_it_overlaps_a_turn_and_takes_half_of_it(start, end, turn_s, stalled):
    context = context_after((0, 0), (97, 90), (100, 100))  # three blocks took 7 s too long
    assert clock.stalled(context, CHAIN, start, end, turn_s) == stalled


@pytest.mark.parametrize(
    ("blocks", "stalled"),
    [
        ([(100, 100)], False),
        ([(99, 90), (100, 100)], False),
        ([(0, 0), (99, 90), (100, 100)], True),
    ],
)
def test_a_stall_needs_a_known_block_rate(blocks, stalled):
    assert clock.stalled(context_after(*blocks), CHAIN, 0, 200, 4) == stalled


@pytest.mark.parametrize(
    ("now_ms", "age_s"), [(0, 0), (5_000, 0), (5_001, 1), (6_000, 1), (6_001, 2)]
)
def test_the_age_of_a_cut_is_rounded_up_and_never_negative(now_ms, age_s):
    assert marks_of(SPEC, PARAMETERS.margin, {}, {}, cut_at(1, 5), now_ms).ages == {CHAIN: age_s}
