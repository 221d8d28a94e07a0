"""The fault harness's checker fails each property when it should, and only then."""

import io
import math
from types import SimpleNamespace

import pytest
import trio

from tests.support.faults.cases import shrink
from tests.support.faults.catalog import Fault
from tests.support.faults.checker import Baseline, Checker
from tests.support.faults.story import Truth
from tests.support.faults.world import Injection, Sent

GREEN = {
    "/status": {"green": True},
    "/readyz": {"ready": True},
    "/overview": {"verdict": {"state": "fine", "title": "", "why": ""}},
    "/network/state": {"verdict": {"ready": True}},
}
WARNED = [(0, {"type": "failure", "message": "Send gas."})]


async def violations(done_at=25, fault_end=0, pages=(), unsafe="", in_transit=False, **changes):
    """Judge a keeper whose incident begins at 20 s, and that shows green on some pages."""
    began = trio.current_time()

    def elapsed():
        return trio.current_time() - began

    async def get(path):
        if path == "/readyz" and elapsed() in shown_at:
            return {"ready": True, "notes": ["backend 7 said: E4012"]}
        if path == "/readyz" and elapsed() in unready_at:
            return {"ready": False}
        return GREEN[path] if path in pages else None

    shown_at, unready_at = changes.pop("shown_at", ()), changes.pop("unready_at", ())
    event_error = changes.pop("false_event", "")

    async def false_event(*_):
        return event_error

    lasts_s = math.inf if fault_end == math.inf else 0

    again = changes.pop("again", ())

    def truth(_):
        is_done = elapsed() >= done_at and elapsed() not in again
        return Truth(is_done, "in danger" * (elapsed() >= 20 and not is_done), unsafe, in_transit)

    story = SimpleNamespace(
        incident_at_s=20,
        refused_s=0,
        outside_s=0,
        calm_recovery_s=3,
        truth=truth,
        is_green=bool,
        audit=lambda *_: "",
        false_event=false_event,
        extra_runs=0,
    )
    fields = {
        "elapsed": elapsed, "log": lambda _: None, "network": SimpleNamespace(get=get),
        "machine": SimpleNamespace(running=True, program=None, exits=changes.pop("exits", [])),
        "injections": [Injection(Fault("lag", "base", "*", 0, lasts_s), 0, fault_end)],
        "messages": WARNED, "heartbeats": [], "sent": [], "ignored_pauses": [], "chains": [],
        "start_timed_events": lambda: None, "obstacle": "", "advised": None,
        "missed_alert": "", "ending_alert": "",
        "output": "", "notes": io.StringIO(), "exceeded_limits": [], "undelivered_usd": lambda: 0,
    }  # fmt: skip
    baseline = Baseline([10], changes.pop("unhandled", None))
    checker = Checker(story, SimpleNamespace(**fields | changes), baseline)
    return set((await checker.watch()).violations)


LONG = {"done_at": 85, "fault_end": 80}
REFUSED = {"done_at": 10**6, "fault_end": math.inf}


@pytest.mark.parametrize(
    ("case", "broken"),
    [
        ({"pages": GREEN}, None),
        (LONG, None),
        *((LONG | {"pages": [page]}, "truth") for page in GREEN),
        ({"pages": ["/network/state"], "unready_at": range(20, 25), "done_at": 30}, None),
        ({"pages": ["/network/state"], "unready_at": range(20, 30), "done_at": 30}, "truth"),
        ({"pages": ["/status"], "false_event": "it closed nothing"}, "truth"),
        (LONG | {"messages": []}, "truth"),
        (LONG | {"messages": [(0, {"type": "info", "message": "nothing to do"})]}, "truth"),
        (LONG | {"heartbeats": [0, 60]}, "truth"),
        (LONG | {"heartbeats": [0, 80]}, None),
        (LONG | {"pages": ["/readyz"], "in_transit": True}, None),
        (LONG | {"pages": ["/status"], "in_transit": True}, "truth"),
        ({"unsafe": "paid twice"}, "safety"),
        ({"done_at": 110, "fault_end": 80}, None),
        ({"done_at": 111, "fault_end": 80}, "recovery"),
        ({"done_at": 10**6}, "recovery"),
        # A storm's next price makes new work, at another time than without faults.
        ({"again": range(52, 55)}, "recovery"),
        ({"again": range(52, 55), "unhandled": frozenset(range(48, 51))}, None),
        ({"done_at": 10**6, "unhandled": frozenset(range(0, 300, 10))}, "recovery"),
        ({"exits": ["KeyError"]}, "recovery"),
        ({"sent": [Sent(0, "base", ("eth_call",) * 20)]}, None),
        ({"sent": [Sent(0, "base", ("eth_call",) * 21)]}, "cost"),
        ({"ignored_pauses": ["base"]}, "cost"),
        ({"exceeded_limits": ["Circle"]}, "cost"),
        ({"injections": [], "done_at": 23}, None),
        ({"injections": [], "done_at": 24}, "recovery"),
        ({"undelivered_usd": lambda: 1}, "delivery"),
        (REFUSED | {"done_at": 200, "undelivered_usd": lambda: 1}, "delivery"),
        (REFUSED, "cause"),
        (REFUSED | {"done_at": 200}, None),
        (REFUSED | {"shown_at": range(200, 600), "in_transit": True}, None),
        (REFUSED | {"shown_at": range(200, 400), "in_transit": True}, "cause"),
        (REFUSED | {"output": "error: E4012"}, None),
        (REFUSED | {"output": "error: it has failed"}, "cause"),
        (REFUSED | {"notes": io.StringIO("waiting for a receipt; E4012")}, None),
    ],
)
async def test_the_checker_names_the_broken_property(autojump_clock, case, broken):
    assert await violations(**case) == ({broken} if broken else set())


def test_shrinking_keeps_only_the_faults_that_the_failure_needs():
    faults = [Fault.parse(f"{name}@base@eth_call:1@2.5+60") for name in "abcd"]
    needed = shrink(faults, lambda rest: {"b", "d"} <= {fault.name for fault in rest})
    assert [str(fault) for fault in needed] == [f"{n}@base@eth_call:1@2.5+60" for n in "bd"]


def test_a_refusal_for_good_keeps_its_site_and_takes_the_calls_that_replace_an_aggregated_one():
    text = "unknown-error@base@eth_call:many-1@20+inf@venues/loans/market.py:read"
    fault = Fault.parse(text)
    assert (str(fault), fault.is_for_good) == (text, True)
    assert fault.strikes("eth_call:70a08231", has_begun=True)
    assert not fault.strikes("eth_call:70a08231", has_begun=False)
    assert not fault.strikes("eth_getLogs:1", has_begun=True)
