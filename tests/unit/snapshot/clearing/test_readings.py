"""The circuit breakers' inputs, also when they are updated from the parent view."""

from dataclasses import dataclass, field, replace
from types import SimpleNamespace

import pytest

from keeper.chain.index.observation import ObservationBody, SeenHead
from keeper.common.legs import Leg, LegKind
from keeper.margin.book import Book
from keeper.margin.breaker import (
    GLOBAL_SCOPE,
    BreakerLevel,
    RestrictedAction,
    Trip,
    TripRule,
    chain_scope,
)
from keeper.margin.feeds import EXCLUSION_PREFIX, FeedGap, exclusion_scope
from keeper.margin.readings import (
    FEED_EXCLUDED,
    AgeReading,
    CascadeReading,
    ClockReading,
    CurseLifted,
    ExposureReading,
    FinalityBroken,
    OracleReading,
    OutflowReading,
    ScopePaused,
    ScopeUnpaused,
    Shortfall,
    TimedPause,
)
from keeper.network.epoch.member import rules
from keeper.settings.network import ChainSpec
from keeper.snapshot.breaker_levels import PAUSE_CHANGED_TOPIC
from keeper.snapshot.clearing import breakers, outflow
from keeper.snapshot.clearing.readings import (
    ChainLevel,
    cascade_of,
    feed_readings,
    finality_breaks,
    lifted_curses,
    pauses,
    readings_of,
    sample,
)
from keeper.snapshot.committee.approvals import Approvals
from keeper.snapshot.decisions import AttachedObservation, DecisionRule
from keeper.snapshot.reports.facts import Unfinalized
from tests.support.models import logged_context
from tests.support.models.clearing import (
    BTC,
    E8,
    ETH,
    INSURANCE,
    NETWORK,
    SIXTH_NETWORK,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
    ClearingEnv,
    trader,
)
from tests.support.models.clearing_scene import ALICE, ETHER, NOW, Scene, token

PAUSE = "Breaker.PauseChanged(bytes32,bool,uint64)"


@dataclass(frozen=True, slots=True)
class Probe(DecisionRule):
    name: str = "probe"
    seen: list = field(default_factory=list)

    def derive(self, context, state):
        anew = replace(context, book=Book(context.engine.marks, context.legs))
        self.seen.append((cascade_of(context), cascade_of(anew)))
        return b"", ()


def test_the_incremental_cascade_reading_equals_a_fresh_one():
    probe = Probe()
    env = ClearingEnv(rules=(probe,))

    def hold(number, coins):
        size = coins * UNIT
        env.chains[B].set_position(trader(number), ETH, size, -env.value(ETH, size))
        env.view()

    for number in range(3):
        env.deposit(trader(number), A, 30_000 * USD)
        hold(number, 500 + 100 * number)
    hold(1, 900)
    env.prices[ETH] = env.prices[ETH] * 97 // 100
    env.view()
    hold(2, 0)
    assert [updated for updated, _ in probe.seen] == [fresh for _, fresh in probe.seen]
    assert len({fresh for _, fresh in probe.seen}) >= 5, "the changes move the reading"


def pauses_of(*changes):
    """Return the readings of version 6 after (chain, scope, is paused) were logged."""
    logs = (
        logged_context.log(chain, "Breaker", (PAUSE_CHANGED_TOPIC, scope), paused, 7)
        for chain, scope, paused in changes
    )
    return list(pauses(logged_context.context(*logs, network=SIXTH_NETWORK), ()))


def test_the_hub_pauses_any_scope_and_another_chain_only_itself():
    assert pauses_of((A, ETH, True)) == [ScopePaused(ETH)]
    assert pauses_of((A, ETH, True), (A, ETH, False)) == [ScopeUnpaused(ETH)]
    assert pauses_of((B, ETH, True), (B, GLOBAL_SCOPE, True)) == [ScopePaused(chain_scope(B))]


def test_at_most_64_pauses_of_a_chain_are_read():
    assert len(pauses_of(*((A, number.to_bytes(32), True) for number in range(70)))) == 64


@pytest.mark.parametrize(("witnesses", "broken"), [(1, 0), (2, 1)])
def test_finality_is_broken_once_more_than_f_members_see_another_cut_block(witnesses, broken):
    def seeing(*heads):
        seen = [SimpleNamespace(chain=c, number=n, hash=digest) for c, n, digest in heads]
        return SimpleNamespace(body=SimpleNamespace(heads=seen))

    honest = seeing((A, 5, b"cut"), (A, 7, b"other"), (B, 5, b"other"))
    observed = [honest] * 2 + [seeing((A, 5, b"other"), (A, 6, b"other"))] * witnesses
    cuts = {A: ((4, b"cut"), (5, b"cut"), (6, b"cut"))}
    breaks = finality_breaks(SimpleNamespace(observed=observed, faults=1), cuts)
    assert list(breaks) == [FinalityBroken(A, "2 keepers see another final block 5")] * broken


@pytest.mark.parametrize(("collateral", "trips"), [(400_000, False), (50_000, True)])
def test_only_simulated_bad_debt_trips_the_cascade_breaker(collateral, trips):
    env = ClearingEnv(rules=rules(NETWORK))
    env.deposit(trader(1), A, collateral * USD)
    env.chains[B].set_position(trader(1), ETH, 1_000 * UNIT, -2_000_000 * USD)
    env.view()
    board = breakers.decode(env.snapshot.state.rules["breakers"]).board
    assert (TripRule.CASCADE in {trip.rule for trip in board}) == trips


def read(scene, kind, samples=None, **changes):
    context = scene.context(**changes)
    return [
        reading
        for reading in readings_of(context, sample(context, samples or {}, NOW))
        if isinstance(reading, kind)
    ]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([300, 299, 4], [299, 4, 0]),
        ([99, 50, 3], [99, 50, 3]),
        ([5], [5, 0]),
        (range(256, 0, -4), list(range(252, -1, -4))),
    ],
)
def test_64_prices_of_five_minutes_are_sampled_four_seconds_apart(before, after):
    samples = sample(Scene().context(), {ETH: tuple((NOW - age, E8) for age in before)}, NOW)
    assert [NOW - time for time, _ in samples[ETH]] == after


@pytest.mark.parametrize(
    ("stale", "ages", "age_s", "mean"),
    [(False, (90, 50, 21), 0, 65), (True, (90, 50, 21), 21, 53), (True, (), 300, 100)],
)
def test_a_price_is_read_with_its_age_and_its_mean(scene, stale, ages, age_s, mean):
    scene.price(ETH, 100, stale)
    samples = {ETH: tuple((NOW - age, age) for age in ages)}
    assert OracleReading(ETH, 100, age_s, mean) in read(
        scene, OracleReading, samples, now_ms=NOW * 1000 + 1
    )


@pytest.mark.parametrize(
    ("debt", "fund", "owed"),
    [(10 * USD, 7, 10 * USD), (11 * USD, 0, 11 * USD), (10 * USD - 1, -7, 0), (-1, 0, 0)],
)
def test_deficits_count_from_ten_dollars_after_advances(scene, debt, fund, owed):
    scene.realise(INSURANCE, fund)
    scene.realise(ALICE, -debt - 3 * USD)
    advanced = {ALICE: [Leg(scene.here, scene.vault, USDC, LegKind.COLLATERAL, 3 * USD)]}
    assert read(scene, Shortfall, unfinalized=Unfinalized(advanced=advanced)) == [
        Shortfall(chain, NOW, owed, max(0, fund)) for chain in (A, B)
    ]


@pytest.mark.parametrize(
    ("size", "loss", "bad_debt"),
    [(0, 100, 0), (0, 101, 51), (0, 0, 0), (UNIT, 0, 50), (UNIT, 60, 110)],
)
def test_a_fall_of_five_percent_leaves_no_bad_debt_of_a_closed_account_that_can_pay(
    scene, size, loss, bad_debt
):
    scene.price(USDC, E8 // 2)
    scene.hold(ALICE, 100 * USD)  # equity counts $50, and a transfer $100
    scene.position(ALICE, size)
    scene.realise(ALICE, -loss * USD)
    assert cascade_of(scene.context()) == CascadeReading(0, bad_debt * USD, 0)
    assert read(scene, ExposureReading) == [ExposureReading((50 * USD, 0, 0, 0))]


@pytest.mark.parametrize("witnesses", [0, 1, 2, 3])
def test_more_than_f_members_must_see_another_block_at_the_same_height(scene, witnesses):
    agreed, others = b"\5" * 32, [b"\1" * 32, b"\7" * 32, b"\7" * 32]
    reports = [
        (scene.other, 500, others[0]),
        (scene.here, 499, others[0]),
        (scene.here, 501, others[0]),
        (scene.here, 500, bytes([5] * 32)),
    ]
    reports += [(scene.here, 500, block) for block in others[:witnesses]]
    observed = tuple(
        AttachedObservation(
            member, bytes(20), ObservationBody(1, (SeenHead(*report, bytes(32), NOW),), (), (), ())
        )
        for member, report in enumerate(reports)
    )
    breaks = finality_breaks(
        scene.context(observed=observed), {scene.spec.id: ((400, agreed), (500, agreed))}
    )
    assert list(breaks) == (
        [FinalityBroken(scene.here, f"{witnesses} keepers see another final block 500")]
        if witnesses > 1
        else []
    )


def test_a_hub_of_version_6_pauses_up_to_64_scopes_and_another_chain_only_itself(scene):
    scene.network = SIXTH_NETWORK
    scopes = [number.to_bytes(32) for number in range(66)]
    for scope in scopes:
        scene.log(PAUSE, [scope], True, 0, chain=A)
    for scope in scopes[:2]:
        scene.log(PAUSE, [scope], False, NOW, chain=B)
    assert list(pauses(scene.context(), ())) == [
        *map(ScopePaused, scopes[:64]),
        ScopeUnpaused(chain_scope(B)),
    ]


@pytest.mark.parametrize("scope", [GLOBAL_SCOPE, chain_scope(2)])
def test_the_hubs_contract_pauses_a_bitcoin_chain(scope):
    scene, ledger = Scene(A, B), ChainSpec(2, (), ledger="bitcoin")
    scene.network = replace(scene.network, chains=(ledger, *scene.network.chains))
    scene.log(PAUSE, [scope], True, NOW + 1)
    context = scene.context()
    assert TimedPause(chain_scope(2), NOW + 1) in pauses(context, ())


def test_the_exclusion_of_a_feed_is_no_pause():
    scene, scope, last = Scene(A, B), EXCLUSION_PREFIX.ljust(32, b"\0"), b"\xff" * 32
    scene.network = SIXTH_NETWORK
    for paused in (scope, last):
        scene.log(PAUSE, [paused], True, 0)
    assert list(pauses(scene.context(), ())) == [
        ScopePaused(last),
    ]


def test_the_outflow_of_each_priced_token_is_read_in_dollars(scene):
    scene.hold(ALICE, ETHER, WETH)
    windows = outflow.advance(scene.context(), {}, NOW)
    scene.hold(ALICE, ETHER // 3, WETH)
    del scene.prices[USDC]
    windows = outflow.advance(scene.context(), windows, NOW + 5)
    assert windows[scene.here, token(scene.here)] == (NOW, 0, 0)
    assert set(outflow.readings(scene.context(), windows)) == {
        OutflowReading(bytes(12) + token(scene.here, WETH), 2_000 * USD, 666_666_666, NOW + 3_600),
        OutflowReading(bytes(12) + token(scene.other, WETH), 0, 0, NOW + 3_600),
    }


def test_each_chain_is_read_with_the_age_and_the_time_of_its_cut():
    scene = Scene()
    scene.cut_times[B] -= 70
    assert read(scene, AgeReading) == [AgeReading(A, 0), AgeReading(B, 70)]
    assert read(scene, ClockReading) == [ClockReading(A, NOW), ClockReading(B, NOW - 70)]


@pytest.mark.parametrize(("is_confirmed", "count"), [(True, 1), (False, 0)])
def test_only_a_confirmed_gap_is_a_fault_of_its_feed(scene, is_confirmed, count):
    scene.price(ETH, gaps=(FeedGap(scene.here, 90, 90, 100, NOW - 60, is_confirmed),))
    feeds = feed_readings(scene.context(), ())
    assert [(feed.chain, feed.market) for feed in feeds if feed.fault] == [
        (scene.here, ETH)
    ] * count


def test_an_excluded_feed_is_faulty_on_its_own_chain(scene):
    excluded = scene.spec.feeds[0]
    approvals = Approvals(carried=(exclusion_scope(scene.here, excluded),))
    feeds = feed_readings(scene.context(approvals=approvals), ())
    assert [(feed.chain, feed.market, feed.fault) for feed in feeds if feed.fault] == [
        (scene.here, excluded.market, FEED_EXCLUDED)
    ]


@pytest.mark.parametrize("rule", TripRule)
def test_sound_feeds_are_read_only_while_a_feeds_breaker_is_tripped(rule):
    feeds = feed_readings(Scene().context(), (Trip(rule, ETH, (), 0, 0, ""),))
    traded = {BTC: True, ETH: True, USDC: False, WETH: False}
    assert {feed.market: feed.is_traded for feed in feeds} == (
        traded if rule is TripRule.FEED else {}
    )


@pytest.mark.parametrize(("sent", "count"), [(BreakerLevel.STOP, 1), (BreakerLevel.CURSED, 0)])
def test_a_curse_in_flight_does_not_count_as_lifted(scene, sent, count):
    scope, signing = chain_scope(scene.here), (GLOBAL_SCOPE, int(RestrictedAction.SIGN))
    scene.send("BreakerChange", *signing, int(sent), 8, 0)
    board = (Trip(TripRule.CURSE, scope, (), 0, 0, ""),)
    levels = {scene.here: {signing: ChainLevel(BreakerLevel.CLOSED, 7, 0)}}
    assert list(lifted_curses(scene.context(), board, levels, ())) == [CurseLifted(scope)] * count
