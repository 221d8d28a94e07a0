"""Alerts appear on the page at once, are announced once, and do not flicker."""

from contextlib import closing

import pytest

from keeper.common.condition import Condition, Remedy, SeenSize, State, ok, unknown
from keeper.common.storage.store import Store
from keeper.node.dashboard.event_log import EventLog
from keeper.node.monitoring.alert_tracker import (
    RESOLVE_AFTER_S,
    AlertRaised,
    AlertResolved,
    AlertTracker,
    overall_status,
)
from keeper.node.monitoring.alerts import NEVER_S, Urgency
from keeper.node.monitoring.conditions import Alert
from keeper.node.monitoring.kinds import ALERT_KINDS
from keeper.node.monitoring.notifier import text_of

CHAIN = Alert("chain", "1", "chain 1: no answer", (Remedy("Look:", "keeper doctor"),))
GAS = Alert("little_gas", "2", "the urgent account has 0.1 coins")


def reported(found: list[Alert | Condition]) -> list[Condition]:
    """Return the conditions of a keeper whose other checks all pass."""
    conditions = [
        Condition(
            one.kind,
            one.about,
            State.BAD,
            one.cause,
            one.remedies,
            one.venue,
            uusd=one.uusd,
            seen=one.seen,
        )
        if isinstance(one, Alert)
        else one
        for one in found
    ]
    return [*conditions, *map(ok, ALERT_KINDS)]


def announcements(watch: AlertTracker, times: range, found) -> list[object]:
    """Return the alert changes over `times`, where `found(second)` gives the problems."""
    return [change for now in times for change in watch.step(now, reported(found(now)))]


def test_a_fault_and_its_end_are_each_reported_once() -> None:
    watch = AlertTracker()
    changes = announcements(watch, range(0, 200, 3), lambda now: [CHAIN] if 30 <= now < 90 else [])
    assert changes == [AlertRaised(CHAIN), AlertResolved(CHAIN)]


def test_a_fault_is_reported_well_within_half_a_minute() -> None:
    assert all(
        kind.raise_after_s + 2 * 3 < 30
        for kind in ALERT_KINDS.values()
        if kind.raise_after_s != NEVER_S
    )
    assert RESOLVE_AFTER_S + 2 * 3 < 30


def test_a_brief_fault_is_not_reported() -> None:
    assert (
        announcements(AlertTracker(), range(0, 60, 3), lambda now: [CHAIN] if now == 3 else [])
        == []
    )


def test_a_flapping_fault_is_reported_less_and_less_often() -> None:
    watch = AlertTracker()
    changes = announcements(watch, range(0, 3600, 3), lambda now: [CHAIN] if now % 60 < 30 else [])
    assert sum(isinstance(change, AlertRaised) for change in changes) <= 3


def test_after_a_restart_only_the_end_of_a_fault_is_reported() -> None:
    watch = AlertTracker([CHAIN], now=100.0)
    assert announcements(watch, range(100, 130, 3), lambda _: [CHAIN]) == []
    assert announcements(watch, range(130, 200, 3), lambda _: []) == [AlertResolved(CHAIN)]


def test_the_verdict_worsens_at_once_and_improves_later() -> None:
    watch = AlertTracker()
    watch.step(0, reported([CHAIN, GAS]))
    worst = overall_status(watch.active(0), "fine")
    assert (worst.state, worst.title) == (Urgency.ACT, "A chain cannot be read.")
    assert worst.why == "Chain 1: no answer. 1 more alert is active."
    assert worst.todo == (Remedy("Look:", "keeper doctor"),)
    watch.step(3, [])
    assert watch.active(3)
    watch.step(RESOLVE_AFTER_S + 1, [])
    assert overall_status(watch.active(RESOLVE_AFTER_S + 1), "All is well.").why == "All is well."


def test_alert_titles_have_at_most_26_characters() -> None:
    for name, kind in ALERT_KINDS.items():
        assert len(kind.title) <= 26, name


def test_an_alert_stays_open_while_its_condition_is_unknown() -> None:
    endpoint, watch = Alert("endpoint", "1", "a quota error"), AlertTracker()
    assert announcements(watch, range(0, 30, 3), lambda _: [endpoint]) == [AlertRaised(endpoint)]
    outage = [CHAIN, unknown("endpoint", "1")]
    assert announcements(watch, range(30, 900, 3), lambda _: outage) == [AlertRaised(CHAIN)]
    ends = announcements(watch, range(900, 930, 3), lambda _: [])
    assert ends == [AlertResolved(CHAIN), AlertResolved(endpoint)]


def test_nothing_ends_while_a_restarted_keeper_has_not_checked_it() -> None:
    watch, starting = AlertTracker([GAS]), unknown("chain", "1", "it reads its chains")
    changes = [change for now in range(0, 90, 3) for change in watch.step(now, [starting])]
    assert changes == [AlertRaised(Alert("starting", "", starting.cause))]


def test_an_alert_that_nobody_checks_any_more_is_not_called_solved() -> None:
    watch = AlertTracker([GAS])
    (end,) = [change for now in range(0, 90, 3) for change in watch.step(now, [])]
    assert text_of("K", end)[0] == "K: No longer checked: Gas runs low"


def test_the_end_of_one_alert_does_not_say_that_all_is_well() -> None:
    watch = AlertTracker([CHAIN, GAS])
    (end,) = announcements(watch, range(0, 30, 3), lambda _: [CHAIN])
    title, body = text_of("K", end)
    assert title == "K: There is enough gas again"
    assert body.startswith("Another alert still applies: A chain cannot be read.")
    assert text_of("K", AlertResolved(GAS))[1] == "No other alert is open."


def test_no_alert_says_that_there_is_nothing_to_do() -> None:
    for kind in ALERT_KINDS:
        alert = Alert(kind, "", "it is so")
        assert "nothing to do" not in text_of("K", AlertRaised(alert))[1]
        assert "nothing to do" not in str(overall_status([alert, GAS], ""))


@pytest.mark.parametrize("venues", [("", "okx"), ("okx", "")])
def test_an_alert_does_not_end_when_its_address_gains_or_loses_an_account(venues) -> None:
    old, new = (Alert("floor", "0x22", "it is so", venue=venue) for venue in venues)
    watch = AlertTracker([old])
    assert announcements(watch, range(0, 90, 3), lambda _: [new]) == [AlertRaised(new)]
    ended = announcements(watch, range(90, 180, 3), lambda _: [])
    assert set(ended) == {AlertResolved(old), AlertResolved(new)}


def test_an_alert_that_returns_after_an_all_clear_is_announced_again() -> None:
    danger = Alert("floor", "0x11", "it is below its trigger")

    def present(now):
        return [CHAIN] * (now < 30) + [danger] * (not 40 <= now < 50)

    assert announcements(AlertTracker(), range(200), present) == [
        AlertRaised(CHAIN),
        AlertRaised(danger),
        AlertResolved(CHAIN),
        AlertRaised(danger),
    ]


def test_changed_advice_is_sent_again_but_a_drift_or_a_flicker_is_not() -> None:
    def found(now: int) -> list[Alert]:
        step = f"Add ${(9_000 if now < 300 else 30_000) + now:,}."
        step = "Wait." if now < 100 or now == 200 else step
        return [Alert("unprotected", "0x12", "it lacks funds", (Remedy(step),))]

    sent = announcements(AlertTracker(), range(600), found)
    assert [one.alert.remedies[0].text for one in sent] == ["Wait.", "Add $9,110.", "Add $30,320."]


@pytest.mark.slow
@pytest.mark.parametrize(("period_s", "max_messages"), [(60, 5), (1_800, 10), (3_700, 25)])
def test_alternating_advice_is_bounded_and_delays_no_later_advice(
    period_s: int, max_messages: int
) -> None:
    day_s, tracker = 86_400, AlertTracker()

    def found(now: int) -> list[Alert]:
        step = ("Wait.", "Sign.")[min(now, day_s) // period_s % 2] if now < 2 * day_s else "Repay."
        return [Alert("unprotected", "0x12", "it lacks funds", (Remedy(step),))]

    assert len(announcements(tracker, range(0, 2 * day_s, 20), found)) <= max_messages
    (sent,) = announcements(tracker, range(2 * day_s, 2 * day_s + 15), found)
    assert sent.alert.remedies == (Remedy("Repay."),)


def test_an_unprotected_loan_is_shown_before_the_orders_of_a_protected_one() -> None:
    watch = AlertTracker()
    watch.step(0, reported([Alert("orders", "a", "x"), Alert("unprotected", "b", "y")]))
    assert [alert.kind for alert in watch.active(0)] == ["unprotected", "orders"]


@pytest.mark.parametrize(
    ("amounts", "sent"),
    [
        ([100, 140, 90, 170], [100]),
        ([100, 150, 200, 390, 9_900], [100, 200, 9_900]),
        ([9_900, 100, 5_000], [9_900, 5_000]),
        ([0, 100, 0, 100], [0, 100]),
        ([100, *[0] * 50, 100], [100, 100]),
        ([100, None, 101, None, 60], [100, 60]),
    ],
)
def test_an_alert_is_sent_again_for_doubled_dollars_or_a_new_incident(amounts, sent) -> None:
    period_s = 13

    def found(now: int) -> list[Alert]:
        uusd = amounts[now // period_s]
        return [] if uusd is None else [Alert("delta", "0x12", "it is open", uusd=uusd)]

    changes = announcements(AlertTracker(), range(period_s * len(amounts)), found)
    assert [change.alert.uusd for change in changes] == sent


@pytest.mark.parametrize(("uusd", "messages"), [(100, 0), (115, 0), (200, 1), (30, 1)])
def test_a_restart_repeats_an_alert_only_for_other_dollars(uusd, messages) -> None:
    with closing(Store(":memory:")) as store:
        log = EventLog(store)
        log.save_announced([Alert("delta", "0x12", "it is open", uusd=100)])
        watch = AlertTracker(log.announced_alerts())
    current = Alert("delta", "0x12", "it is open", uusd=uusd)
    assert len(announcements(watch, range(60), lambda now: [current])) == messages


def partly_seen(size: int, kind: str = "delta") -> Alert:
    return Alert(kind, "0x12", "coins have left", uusd=100, seen=(SeenSize(size, tolerance=2),))


def test_a_seen_size_is_sent_again_at_once_if_it_has_doubled_and_otherwise_with_a_backoff() -> None:
    def found(now: int) -> list[Alert]:
        return [partly_seen(-1_000 - 3 * (now // 15) if now < 600 else -3_000)]

    watch = AlertTracker()
    assert len(announcements(watch, range(600), found)) == 6
    assert announcements(watch, range(600, 612), found) == [AlertRaised(partly_seen(-3_000))]


def test_a_seen_size_within_its_tolerance_is_not_sent_again() -> None:
    changes = announcements(AlertTracker(), range(600), lambda now: [partly_seen(now // 20 % 3)])
    assert len(changes) == 1


@pytest.mark.parametrize(("size", "messages"), [(-40, 0), (-30, 1)])
def test_a_restart_keeps_the_announced_sizes(size, messages) -> None:
    with closing(Store(":memory:")) as store:
        log = EventLog(store)
        log.save_announced([partly_seen(-40)])
        watch = AlertTracker(log.announced_alerts())
    assert len(announcements(watch, range(60), lambda now: [partly_seen(size)])) == messages


def test_alternating_kinds_compare_their_dollars_with_the_last_message_of_either() -> None:
    large = Alert("uneven", "0x12", "it has grown", uusd=900)
    small = Alert("delta", "0x12", "it is open", uusd=100)

    def found(now: int) -> list[Alert | Condition]:
        return [small, unknown("uneven", "0x12")] if 15 <= now < 30 else [large]

    changes = announcements(AlertTracker(), range(44), found)
    assert changes == [AlertRaised(large), AlertRaised(small), AlertRaised(large)]


def test_a_doubled_amount_in_a_remedy_waits_for_no_backoff() -> None:
    def found(now: int) -> list[Alert]:
        step = Remedy(f"Return {3 ** (now // 20)} ETH.")
        return [Alert("delta", "0x12", "it is open", (step,), uusd=100)]

    assert len(announcements(AlertTracker(), range(160), found)) == 8
