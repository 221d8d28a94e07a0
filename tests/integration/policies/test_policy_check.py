"""The check names each way of not being a pure function, and passes an honest policy."""

import importlib
from pathlib import Path

import msgspec
import pytest
import trio

from policies.api import Act, Answer, Kind, PlanStep, Wide
from policies.authoring.check import (
    _run_views,
    check_policy,
    find_unexecutable_act,
    nondeterministic_calls,
)
from policies.authoring.sample_views import crash_views
from policies.authoring.warnings import NO_ACTS
from policies.sandbox.audit import IMPORT_RULE
from policies.sandbox.data_files import RULE
from policies.sandbox.discovery import describe, installed
from policies.sandbox.host import PolicyHost, PolicySpec
from tests.support.policies.views import market_view, plugin

VIEWS = [market_view(number, accounts=4) for number in range(1, 13)]
NAMES = [
    ("Clock", "clock or chance"),
    ("Chance", "clock or chance"),
    ("SetOrder", "set order"),
    ("HiddenState", "hidden state"),
    ("LookAhead", "look-ahead"),
    ("Positional", "permutation"),
    ("Slow", "budget"),
    ("Crashing", "contract"),
    ("Networking", "contract"),
]


@pytest.mark.parametrize(("name", "cause"), NAMES, ids=[name for name, _ in NAMES])
async def test_each_impurity_is_named(
    name: str, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "policies.authoring.check.nondeterministic_calls", lambda _text: []
    )  # one file holds all the faulty policies
    spec = PolicySpec(name, plugin(name), budget_ms=40 if name == "Slow" else 1000)
    report = await check_policy(spec, VIEWS)
    assert not report.ok
    failed = [finding.name for finding in report.findings if finding.ok is False]
    assert failed == [cause], report.findings


@pytest.mark.parametrize(
    "target",
    [
        plugin("Honest"),
        plugin("Carried"),
        "policies.liquidation:Liquidation",
        "policies.observer:Observer",
    ],
)
async def test_an_honest_policy_passes(target: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if target.startswith("/"):
        monkeypatch.setattr("policies.authoring.check.nondeterministic_calls", lambda _text: [])
    seen: list[str] = []
    report = await check_policy(
        PolicySpec("honest", target, budget_ms=1000),
        VIEWS,
        progress=lambda label, _done, _total: seen.append(label),
    )
    assert report.ok, report.findings
    assert set(seen) >= {"reference", "again", "hash seed", "shifted", "shuffled", "extremes"}


BUILT_INS = [entry.target for entry in installed() if entry.target.startswith("policies.")]


@pytest.mark.parametrize("target", BUILT_INS)
async def test_every_built_in_policy_passes_on_views_that_need_action(target: str) -> None:
    report = await check_policy(
        PolicySpec("x", target, budget_ms=5_000), crash_views(16, 20), describe(target)["schema"]
    )
    assert report.ok, report.findings


@pytest.mark.parametrize("name", ["Liquidation", "Routing", "Filling"])
async def test_a_policy_decides_in_its_process_as_in_this_one(name: str) -> None:
    """The host returns the policy's own decisions and state, and the policy acts at least once."""
    module = importlib.import_module(f"policies.{name.lower()}")
    policy, state, acts = getattr(module, name)(), b"", 0
    host = PolicyHost(PolicySpec(name, f"policies.{name.lower()}:{name}", budget_ms=5_000))
    async with trio.open_nursery() as nursery:
        await nursery.start(host.run)
        for view in crash_views(40, 20):
            decisions, state = policy.decide(view, state)
            outcome = await host.outcome(view)
            assert outcome.fault == ""
            assert outcome.decisions == tuple(decisions)
            assert outcome.state == state
            acts += sum(isinstance(decision, Act) for decision in decisions)
        nursery.cancel_scope.cancel()
    assert acts > 0


def test_a_coarse_clock_is_found_in_the_source() -> None:
    text = "import time, datetime\nx = time.time()\ny = datetime.datetime.now()\n"
    assert nondeterministic_calls(text) == ["time.time in line 2", "datetime.now in line 3"]


def test_an_act_must_be_possible() -> None:
    view = market_view(1)
    steps = (PlanStep("x", 1, "liquidate", bytes(20), (("size", Wide(1)),)),)
    misspelt = (PlanStep("x", 1, "liquidate", bytes(20), (("sise", Wide(1)),)),)
    fine = Act(view.tasks[0].task, 5, Wide(1), 9, "x", 0, steps)
    for change, expected in (
        ({}, ""),
        ({"steps": ()}, "has no steps"),
        ({"steps": misspelt}, "lacks the number 'size' in step 'x', which has ['sise']"),
        ({"price": -5}, "bids -5"),
        ({"size": Wide(0)}, "has a size of 0"),
        ({"task": bytes(32)}, "not open"),
    ):
        answer = Answer(1, (msgspec.structs.replace(fine, **change),), b"")
        problem = find_unexecutable_act(view, answer, Kind.LIQUIDATION)
        assert expected in problem
        assert bool(expected) == bool(problem)


def test_a_transfer_needs_time_to_arrive() -> None:
    numbers = tuple((name, Wide(1)) for name in ("amount", "destination", "least_out"))
    act = Act(b"", 0, Wide(1), 0, "x", 0, (PlanStep("x", 1, "bridge", bytes(20), numbers),))
    assert "ttl_ms of 0" in find_unexecutable_act(
        market_view(1), Answer(1, (act,), b""), Kind.ROUTING
    )


async def test_a_policy_that_never_acts_is_reported() -> None:
    spec = PolicySpec("it", "policies.observer:Observer", budget_ms=5_000)
    report = await check_policy(spec, VIEWS[:2])
    assert (report.ok, report.warnings) == (True, (report.findings[-1].detail,))
    assert report.warnings[0].startswith(NO_ACTS)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("import unknown", f"No module named 'unknown' (it.py:5) in view 1; {IMPORT_RULE}"),
        ("open('notes.txt')", f"view 1: open 'notes.txt' mode 'r' (it.py:5); {RULE}"),
        ("return []", "(a list of decisions, state as bytes), not [] in view 1"),
        (
            "return [Act(b'', 0, 1, 1, '', 0, (PlanStep('', 1, 'fill', 'text'),))], state",
            "got `str` - at `$.steps[0].venue`",
        ),
    ],
)
async def test_a_mistake_is_located(tmp_path: Path, line: str, expected: str) -> None:
    (tmp_path / "it.py").write_text(
        "from policies.api import Act, PlanStep\n"
        "from policies.observer import Observer\n"
        "class It(Observer):\n"
        "    def decide(self, view, state):\n"
        f"        {line}\n"
    )
    report = await check_policy(PolicySpec("it", f"{tmp_path / 'it.py'}:It"), VIEWS[:2])
    assert report.findings[0].detail.endswith(expected)


async def test_numpy_may_be_used_and_prints_are_kept(tmp_path: Path) -> None:
    (tmp_path / "it.py").write_text(
        "import numpy\n"
        "from policies.observer import Observer\n"
        "class It(Observer):\n"
        "    def decide(self, view, state):\n"
        "        print('seen', float(numpy.mean([view.view])))\n"
        "        return super().decide(view, state)\n"
    )
    run = await _run_views(
        PolicySpec("it", f"{tmp_path / 'it.py'}:It"), VIEWS[:2], b"", lambda: None
    )
    assert run.prints == "seen 1.0\nseen 2.0\n"


async def test_the_routing_tutorial_acts_on_the_sample_views(tmp_path: Path) -> None:
    page = Path(__file__).parents[3] / "docs/tutorials/write-a-routing-policy.md"
    (tmp_path / "it.py").write_text(page.read_text().split("```python\n")[1].split("```")[0])
    spec = PolicySpec("it", f"{tmp_path / 'it.py'}:Restock", budget_ms=5_000)
    report = await check_policy(spec, crash_views(40))
    assert (report.ok, report.findings[-1].detail) == (True, "every act could be carried out")
