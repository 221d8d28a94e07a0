"""Static analysis of a policy's source, and trial runs that refuse what a node refuses."""

import sys
from importlib.util import spec_from_file_location
from pathlib import Path

import pytest

from policies.api import Fault, Kind
from policies.authoring import scaffold
from policies.authoring.check import nondeterministic_calls
from policies.backtest.parallel import Run
from policies.backtest.sweeps import runs as sweep_runs
from policies.backtest.sweeps.sources import SweepSource
from policies.backtest.worker import PolicyCaller
from policies.sandbox.audit import AuditHook
from policies.sandbox.discovery import describe, source_of, spec_of
from policies.sandbox.own_files import files_of
from policies.sandbox.process import MAX_DETAIL, PolicyFault, PolicySpec, _fault_of
from policies.sandbox.worker import import_class
from tests.support.policies.plugins import Bloating, Config, Crowding, Flooding, Honest
from tests.support.policies.views import market_view


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("from time import time\ntime() // 3600", "time.time in line 2"),
        ("import time as t\nt.monotonic_ns()", "time.monotonic_ns in line 2"),
        ("from datetime import datetime as dt\ndt.now()", "datetime.now in line 2"),
        ("from random import choice\nchoice([1])", "random.choice in line 2"),
        ("import numpy as np\nnp.random.random()", "random.random in line 2"),
        ("\ufeffimport random\nrandom.gauss(0, 1)", "random.gauss in line 2"),
    ],
)
def test_nondeterministic_calls_are_found_under_any_alias(text: str, name: str) -> None:
    assert nondeterministic_calls(text.encode()) == [name]


def test_deterministic_calls_are_not_flagged() -> None:
    text = "import random\nchance = random.Random(view.seed)\nchance.choice([1])\nview.now()\n"
    assert nondeterministic_calls(text) == []


def test_a_source_is_found_without_running_its_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    inner = tmp_path / "acme_unseen" / "deep"
    inner.mkdir(parents=True)
    for folder in (inner, inner.parent):
        (folder / "__init__.py").write_text("raise SystemExit('run')\n")
    (inner / "half.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    assert source_of("acme_unseen.deep.half:Half") == inner / "half.py"
    assert source_of("acme_unseen.deep:Half") == inner / "__init__.py"
    assert source_of("acme_unseen.deep.half.more:Half") is None
    assert source_of("acme_never:Half") is None


def test_a_sweep_restarts_if_the_code_has_changed(tmp_path: Path) -> None:
    record, policy, beside = (tmp_path / name for name in ("a.fkrec", "it.py", "beside.py"))
    for file in (record, policy, beside):
        file.write_text("1")
    run = Run(PolicySpec("it", f"{policy}:It"), record=str(record))
    source = SweepSource([(0, run)], print, "a day", (), None)
    digests = {sweep_runs._digest(source)}
    for file in (record, policy, beside):
        file.write_text("2")
        digests.add(sweep_runs._digest(source))
    assert len(digests) == 4


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Bloating, Crowding, Flooding])
def test_an_answer_too_large_for_a_node_ends_a_trial(kind: type[Honest]) -> None:
    answer = PolicyCaller(kind(Config()), AuditHook()).decide(market_view(1))
    assert isinstance(answer, Fault)
    assert answer.cause == "oversize"
    assert (
        len(PolicyCaller(Honest(Config()), AuditHook()).decide(market_view(1, accounts=500))) == 500
    )


def test_an_unknown_fault_cause_from_the_child_is_replaced() -> None:
    """The cause is used as a metric label, and a policy can forge frames."""
    known = _fault_of(Fault("memory", "all of it"), "protocol")
    assert (known.cause, known.detail) == ("memory", "all of it")
    forged = _fault_of(Fault("x" * 1_000_000, "y" * 1_000_000), "protocol")
    assert (forged.cause, len(forged.detail)) == ("protocol", MAX_DETAIL)


@pytest.mark.slow
def test_a_policy_file_imports_its_neighbours_relatively(tmp_path: Path) -> None:
    (tmp_path / "limits.py").write_text("from policies.closer import Closer")
    (tmp_path / "shared.py").write_text("from . import limits\nBase = limits.Closer")
    (tmp_path / "mine.py").write_text("from .shared import Base\nclass Mine(Base): pass")
    target = f"{tmp_path}/mine.py:Mine"
    assert describe(target)["kind"] == "liquidation"
    assert sorted(files_of(target)) == ["limits.py", "mine.py", "shared.py"]
    (tmp_path / "limits.py").write_text("from ..above import Closer")
    with pytest.raises(PolicyFault, match="install its package"):
        describe(target)


@pytest.mark.slow
def test_a_projects_folder_does_not_hide_its_installed_module(tmp_path, monkeypatch):
    scaffold.write(tmp_path, "squeeze", Kind.LIQUIDATION)
    file = tmp_path / "squeeze" / "squeeze.py"

    class EditableInstall:
        @staticmethod
        def find_spec(name, path=None, target=None):
            return spec_from_file_location(name, file) if name == "squeeze" else None

    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path, EditableInstall])
    assert source_of("squeeze:Squeeze") == file
    assert describe("squeeze:Squeeze")["kind"] == "liquidation"
    try:
        assert import_class("squeeze:Squeeze").manifest.kind is Kind.LIQUIDATION
    finally:
        del sys.modules["squeeze"]


def test_a_setting_with_two_values_is_refused():
    name = "closer@bid_share_ppm=100000"
    with pytest.raises(ValueError, match=r"bid_share_ppm has two values: 100000 .* 990000"):
        spec_of(name, {"bid_share_ppm": 990_000})
    agreeing = {"bid_share_ppm": 100_000, "min_profit": 1}
    assert spec_of(name, agreeing).config == agreeing
