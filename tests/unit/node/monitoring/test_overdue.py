"""Overdue work raises one alert for each cause, and never makes a keeper unready."""

import pytest

from keeper.common.condition import State
from keeper.common.errors import RemoteFault
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.pending_work import PendingWork
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.node.monitoring.alert_tracker import AlertRaised, AlertTracker
from keeper.node.monitoring.conditions import alerts_of, readiness
from keeper.node.monitoring.overdue import MAX_CAUSES, OverdueWork, StoredCauses
from tests.support.manual_clock import ManualClock

REFUSED = PendingWork("withdrawal", 1, "a", 300, "breaker: too much outflow", b"\xaa" * 32)


class Node:
    def __init__(self, *work, announced=(), store=None):
        self.work, self.failed, self.clock = list(work), set(), ManualClock()
        causes = store and StoredCauses(store)
        self.overdue = OverdueWork(lambda: self.work, self.failed.__contains__, self.clock, causes)
        self.tracker, self.messages = AlertTracker(announced), []

    def after(self, seconds):
        for _ in range(seconds // 5):
            self.clock.elapsed_s += 5
            self.messages += self.tracker.step(self.clock.elapsed_s, self.overdue.conditions())
        return alerts_of(self.overdue.conditions())


def test_an_alert_names_the_work_its_age_and_its_last_cause():
    node = Node()
    node.after(120)
    node.work = [REFUSED]
    assert node.after(295) == []
    node.work = [REFUSED._replace(cause="")]
    (alert,) = node.after(10)
    assert alert.cause.endswith(
        "the withdrawal for 0xaaaa…aaaa has been pending for 5 min: breaker: too much outflow"
    )
    health = readiness(node.overdue.conditions())
    assert (health.reasons, health.notes) == ((), (("overdue_work", alert.cause),))
    node.work = []
    node.after(5)
    assert [one.state for one in node.overdue.conditions()] == [State.OK]


@pytest.mark.slow
def test_a_flood_of_one_cause_hides_no_other_and_the_alerts_are_bounded():
    flood = [REFUSED._replace(id=at, cause=f"receiver 0x{at:040x} is blocked") for at in range(999)]
    node = Node(*flood, REFUSED)
    blocked, refused = node.after(310)
    assert "and 998 more are overdue" in blocked.cause
    assert "too much outflow" in refused.cause
    node.work += [REFUSED._replace(id=-at, cause="x" * at) for at in range(1, 60)]
    alerts = node.after(310)
    assert len(alerts) == MAX_CAUSES + 1
    assert {blocked.key, refused.key} < {alert.key for alert in alerts}


def test_foreign_text_is_one_line_without_an_endpoints_key():
    key = "k3yAbCdEfGhIjKlMnOpQrStUvWxYz012"
    (alert,) = Node(REFUSED._replace(cause=f"https://rpc.test/v2/{key} said\n\x1b[2Jno")).after(310)
    assert (alert.cause + alert.about).isprintable()
    assert key not in alert.cause + alert.about


def test_an_alert_outlasts_a_restart_an_epochs_end_and_a_failed_chain():
    node = Node(REFUSED, announced=Node(REFUSED).after(310))
    assert "at least 5 min" in node.after(310)[0].cause
    node.work = None
    assert node.after(600) == []
    node.work = [REFUSED]
    node.failed.add(1)
    assert node.after(600) == []
    node.failed.clear()
    assert "at least 25 min" in node.after(5)[0].cause
    assert node.messages == []


def test_the_last_cause_outlasts_restarts_but_not_its_work():
    store, without_cause = Store(":memory:"), REFUSED._replace(cause="")
    Node(REFUSED, store=store).after(310)
    Node(without_cause, store=store).after(100)
    assert "too much outflow" in Node(without_cause, store=store).after(310)[0].cause
    Node(store=store).after(100)
    assert "knows no cause" in Node(without_cause, store=store).after(310)[0].cause


def test_an_attempt_is_overdue_only_while_it_keeps_failing():
    node = Node()
    attempts = FailedAttempts("hedge", clock=node.clock)
    node.overdue = OverdueWork(attempts.pending, clock=node.clock)

    def fail(times, pause_s):
        for _ in range(times):
            with attempts.attempt(1):
                raise RemoteFault("node", Reason.REFUSED, "no such method")
            alerts = node.after(pause_s)
        return alerts

    for times, pause_s in ((2, 70), (5, 5)):
        fail(times, pause_s)
        assert node.after(1_000) == node.messages == []
    (alert,) = fail(3, 600)
    assert "the hedge has been pending for 30 min" in alert.cause
    assert "no such method" in alert.cause
    with attempts.attempt(1):
        pass
    assert node.after(5) == []


def test_work_that_has_ended_leaves_no_age_to_later_work():
    node = Node(REFUSED)
    node.after(200)
    node.work = []
    node.after(20)
    node.work = [REFUSED]
    assert node.after(200) == []
    node.after(130)
    assert [type(message) for message in node.messages] == [AlertRaised]
