"""Each circuit breaker trips and resets only by its own rule, and reports its reason."""

from dataclasses import replace

import pytest

from keeper.common.units import BlockNumber, ChainId, symbol
from keeper.margin.breaker import (
    GLOBAL_SCOPE,
    LEVELS_BY_RULE,
    WITH_HYSTERESIS,
    Board,
    BreakerLevel,
    RestrictedAction,
    TripRule,
    chain_scope,
    class_scope,
    explain,
    next_board,
    scope_text,
)
from keeper.margin.rate_limits import NetOutflow
from keeper.margin.readings import (
    AgeReading,
    CascadeReading,
    ClockReading,
    CurseLifted,
    ExposureReading,
    FinalityBroken,
    OracleReading,
    OutflowReading,
    Reading,
    ScopePaused,
    ScopeUnpaused,
    Shortfall,
)
from keeper.settings.parameters import Parameters
from tests.support.models.breakers import allowed
from tests.support.models.token_bucket import NotTaken, TokenBucket

LIMITS = Parameters.devnet().breakers
ETH = symbol("ETH-USD")
CHAIN = ChainId(10)
HERE = chain_scope(CHAIN)
VAULT_USDC = symbol("USDC@vault")
GOOD = OracleReading(ETH, 2_000, 10, 2_000, 100)


def step(board: Board, *readings: Reading, now: int = 1_000) -> Board:
    return next_board(board, readings, now, LIMITS)


def negative(block: int, owed: int = 2 * 10**9) -> Shortfall:
    return Shortfall(CHAIN, BlockNumber(block), owed, 10**9)


TRIPS: list[tuple[TripRule, Reading, bytes, str]] = [
    (TripRule.ORACLE, replace(GOOD, age_s=121), ETH, "121 s old"),
    (TripRule.ORACLE, replace(GOOD, price=2_201), ETH, "from its mean"),
    (TripRule.ORACLE, replace(GOOD, price=1_799), ETH, "from its mean"),
    (TripRule.ORACLE, replace(GOOD, confidence_ppm=20_001), ETH, "uncertain by 2.00 %"),
    (TripRule.ORACLE, replace(GOOD, price=0), ETH, "no positive price"),
    (TripRule.STATE_AGE, AgeReading(CHAIN, 61), HERE, "61 s old"),
    (TripRule.STATE_AGE, AgeReading(CHAIN, 601), HERE, "counts nothing"),
    (TripRule.CURSE, FinalityBroken(CHAIN, "block 7 was replaced"), HERE, "block 7"),
    (TripRule.NEGATIVE, negative(100), HERE, "until block or time 150"),
    (TripRule.CASCADE, CascadeReading(1_000_001, 0, 10), GLOBAL_SCOPE, "multiplier is 100.00 %"),
    (TripRule.CASCADE, CascadeReading(0, 10**9 + 1, 10**9), GLOBAL_SCOPE, "bad debt"),
    (
        TripRule.OUTFLOW,
        OutflowReading(VAULT_USDC, 10**12, 699_999_999_999, 2_000),
        VAULT_USDC,
        "left",
    ),
    (TripRule.EXPOSURE, ExposureReading((500, 0, 0, 500)), class_scope(3), "multisig"),
    (TripRule.PAUSE, ScopePaused(HERE), HERE, "paused"),
]


@pytest.mark.parametrize(("rule", "reading", "scope", "word"), TRIPS)
def test_a_breaker_trips_and_stays_tripped(
    rule: TripRule, reading: Reading, scope: bytes, word: str
) -> None:
    board = step((), reading)
    assert [(t.rule, t.scope) for t in board] == [(rule, scope)]
    assert word in board[0].why
    for action, level in board[0].grades:
        applied, reasons = allowed(board, action, [scope])
        assert applied == level > BreakerLevel.CLOSED
        assert board[0].why in reasons[0]
        assert rule.value in reasons[0]
    assert step(board, now=1_001) == board  # no new reading
    assert step(board, reading, now=1_900)[0].since == 1_000
    other = symbol("ELSEWHERE")
    if scope != GLOBAL_SCOPE:
        assert allowed(board, RestrictedAction.WITHDRAW, [other])[0] == BreakerLevel.CLOSED


NOT_TRIPS: list[Reading] = [
    GOOD,
    replace(GOOD, age_s=120, price=2_200, confidence_ppm=20_000),
    AgeReading(CHAIN, 60),
    CascadeReading(1_000_000, 10**9, 10**9),
    CascadeReading(0, LIMITS.bad_debt_begin - 1, 0),
    OutflowReading(VAULT_USDC, 10**12, 700_000_000_000, 2_000),
    OutflowReading(VAULT_USDC, LIMITS.outflow_begin - 1, 0, 2_000),
    ExposureReading((850, 0, 0, 150)),
    ExposureReading((0, 0, 0, 0)),
    ClockReading(CHAIN, BlockNumber(5)),
    ScopeUnpaused(HERE),
    CurseLifted(HERE),
]


@pytest.mark.parametrize("reading", NOT_TRIPS)
def test_at_the_limit_nothing_trips(reading: Reading) -> None:
    assert step((), reading) == ()


RELEASES: list[tuple[Reading, list[Reading], Reading]] = [
    (replace(GOOD, age_s=500), [replace(GOOD, age_s=121)], GOOD),
    (AgeReading(CHAIN, 700), [AgeReading(CHAIN, 61)], AgeReading(CHAIN, 60)),
    (
        FinalityBroken(CHAIN, "x"),
        [
            AgeReading(CHAIN, 1),
            ClockReading(CHAIN, BlockNumber(9)),
            CurseLifted(ETH),
            ScopeUnpaused(HERE),
        ],
        CurseLifted(HERE),
    ),
    (
        negative(100),
        [ClockReading(CHAIN, BlockNumber(149)), ClockReading(ChainId(1), BlockNumber(9_999))],
        ClockReading(CHAIN, BlockNumber(150)),
    ),
    (CascadeReading(2_000_000, 0, 1), [CascadeReading(1_000_001, 0, 1)], CascadeReading(1, 0, 1)),
    (
        ExposureReading((0, 0, 0, 1)),
        [ExposureReading((84, 0, 0, 16))],
        ExposureReading((85, 0, 0, 15)),
    ),
]


@pytest.mark.parametrize(("trip", "shut", "release"), RELEASES)
def test_a_breaker_releases_only_by_its_rule(
    trip: Reading, shut: list[Reading], release: Reading
) -> None:
    board = step((), trip)
    rules = {t.rule for t in board}
    for reading in shut:
        board = step(board, reading, now=10**9)
        assert rules <= {t.rule for t in board}
    if rules <= WITH_HYSTERESIS:
        assert step(board, release, now=10**9 + LIMITS.hold_s - 1) == board  # hold_s has not passed
    assert step(board, release, now=10**9 + LIMITS.hold_s) == ()


def test_a_reading_that_oscillates_around_its_limit_keeps_the_breaker_tripped() -> None:
    board, boards = step((), replace(GOOD, age_s=500)), set()
    for now in range(1_000, 1_100, 3):
        reading = GOOD if now % 2 else replace(GOOD, price=2_201)
        board = step(board, reading, now=now)
        boards.add(tuple((trip.rule, trip.grades, trip.since) for trip in board))
    assert len(boards) == 1  # so the contracts are updated only once


def test_every_new_shortfall_extends_the_withdrawal_gate() -> None:
    board = step((), negative(100), negative(120), negative(110))
    assert board[0].until == 170
    assert step(board, ClockReading(CHAIN, BlockNumber(150)))
    assert not step(board, ClockReading(CHAIN, BlockNumber(170)))


def test_liquidations_wait_for_the_grace_after_a_pause() -> None:
    board = step((), ScopePaused(HERE), now=100)
    assert allowed(board, RestrictedAction.OPEN, [HERE])[0] == BreakerLevel.STOP
    assert allowed(board, RestrictedAction.REDUCE, [HERE])[0] == BreakerLevel.CLOSED
    board = step(board, ScopeUnpaused(HERE), now=200)
    assert allowed(board, RestrictedAction.OPEN, [HERE])[0] == BreakerLevel.CLOSED
    level, reasons = allowed(board, RestrictedAction.LIQUIDATE, [HERE])
    assert level == BreakerLevel.STOP
    assert "repaired" in reasons[0]
    assert step(board, ScopeUnpaused(HERE), now=300) == board  # a repeat does not extend it
    assert step(board, now=200 + LIMITS.grace_s - 1) == board
    assert step(board, now=200 + LIMITS.grace_s) == ()
    assert step(step(board, ScopePaused(HERE), now=250), now=10**9)  # a new pause never expires


def test_an_outflow_lapses_with_its_window() -> None:
    state = NetOutflow(VAULT_USDC, 1_000, 10**12, 10**12)
    state = state.flow(-200_000_000_000, 1_500, LIMITS)
    assert step((), state.reading(LIMITS)) == ()
    state = state.flow(-200_000_000_000, 2_000, LIMITS)
    board = step((), state.reading(LIMITS), now=2_000)
    assert allowed(board, RestrictedAction.WITHDRAW, [VAULT_USDC])[0] == BreakerLevel.STOP
    assert allowed(board, RestrictedAction.REDUCE, [VAULT_USDC])[0] == BreakerLevel.CLOSED
    assert step(board, now=4_599) == board
    assert step(board, now=4_600) == ()
    state = state.flow(-1, 4_600, LIMITS)
    assert (state.before, state.left) == (600_000_000_000, 599_999_999_999)
    assert step((), state.reading(LIMITS), now=4_600) == ()


def test_the_strictest_level_applies_and_every_reason_is_reported() -> None:
    board = step((), replace(GOOD, age_s=999), ScopePaused(ETH), CascadeReading(2_000_000, 0, 1))
    level, reasons = allowed(board, RestrictedAction.OPEN, [ETH])
    assert level == BreakerLevel.STOP
    assert len(reasons) == 3
    curse = step(board, FinalityBroken(CHAIN, "x"))
    assert allowed(curse, RestrictedAction.REDUCE, [HERE])[0] == BreakerLevel.CURSED
    assert allowed(curse, RestrictedAction.SIGN, [HERE])[0] == BreakerLevel.CURSED


def test_the_board_does_not_depend_on_the_order_of_unrelated_readings() -> None:
    readings: list[Reading] = [ScopePaused(HERE), replace(GOOD, age_s=999), negative(5)]
    assert step((), *readings) == step((), *reversed(readings))


def test_only_a_curse_stops_reductions() -> None:
    for rule, grades in LEVELS_BY_RULE.items():
        assert (RestrictedAction.REDUCE in dict(grades)) == (rule is TripRule.CURSE)


def test_every_rule_has_an_explanation() -> None:
    for rule in TripRule:
        text = explain(rule)
        assert rule.value in text
        assert "Resets" in text
    assert scope_text(GLOBAL_SCOPE) == "everywhere"
    assert scope_text(b"\xff" * 32) == "ff" * 32


# --- buckets --------------------------------------------------------------------------------------


def test_a_bucket_refills_and_reports_the_wait_time() -> None:
    bucket = TokenBucket(1_000, 10, 1_000, 0)
    drained = bucket.take(900, 5)
    assert isinstance(drained, TokenBucket)
    assert drained.tokens == 100
    refused = drained.take(150, 7)
    assert isinstance(refused, NotTaken)
    assert refused.wait_s == 3
    assert "120 left" in refused.why
    assert isinstance(drained.take(150, 10), TokenBucket)
    assert isinstance(drained.take(150, 9), NotTaken)
    above = drained.take(1_001, 10**9)
    assert isinstance(above, NotTaken)
    assert above.wait_s is None
    assert drained.filled(10**9).tokens == 1_000
    assert drained.filled(1) == drained  # a clock that goes back gives nothing
    stuck = TokenBucket(10, 0, 0, 0).take(1, 5)
    assert isinstance(stuck, NotTaken)
    assert stuck.wait_s is None
    with pytest.raises(ValueError, match="negative"):
        bucket.take(-1, 0)
